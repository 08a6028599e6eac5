// The state of the cluster, from one stream of events that all pages share.
//
// A browser opens six connections to a host, for all its tabs together. So a hidden tab closes its stream.

import { events } from "./http.js";
import { redraw } from "./screen.js";

/** An event is due every second. A node that stands still keeps its connection open, so silence counts as loss. */
const SILENCE_MS_MAX = 5000;
const RETRY_MS = 1000;
export const HISTORY_MS = 60_000;

/** `history` holds the states of the last minute, oldest first; `cluster` is the newest. */
export const live = { cluster: null, history: [], lost: false };

/** Keeps `live` up to date for ever, and calls `changed` after each event. */
export async function follow(changed) {
  for (;;) {
    if (document.hidden) await new Promise((wake) => addEventListener("visibilitychange", wake, { once: true }));
    await listen(changed);
    if (document.hidden) continue;
    live.lost = true;
    redraw();
    await new Promise((wake) => setTimeout(wake, RETRY_MS));
  }
}

async function listen(changed) {
  const stream = new AbortController();
  const close = () => stream.abort();
  let silence = setTimeout(close, SILENCE_MS_MAX);
  addEventListener("visibilitychange", close, { signal: stream.signal });
  try {
    for await (const [, cluster] of events("/v1/cluster/events", { signal: stream.signal })) {
      clearTimeout(silence);
      silence = setTimeout(close, SILENCE_MS_MAX);
      const recent = live.history.filter(({ at_ms }) => at_ms < cluster.at_ms && at_ms > cluster.at_ms - HISTORY_MS);
      Object.assign(live, { cluster, history: [...recent, cluster], lost: false });
      redraw();
      changed();
    }
  } catch {
    // The caller connects again, whatever has ended the stream.
  }
  close();
}

export function nodeNames() {
  return live.cluster.nodes.map(({ node }) => node);
}

export function bucketNames() {
  return live.cluster.buckets.map(({ name }) => name);
}
