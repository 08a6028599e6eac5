// The workload runs on the node as long as this page reads its events. Each reader and writer has a lane.
//
// Time is counted in ticks. A lane keeps the worst outcome of each tick, so that one stale read is not hidden.

import { events } from "../http.js";
import { live } from "../live.js";
import { redraw } from "../screen.js";
import { sellSeats } from "./race.js";

export const TICK_MS = 500;
export const TICKS = 50;
export const SLOW_MS = 200;
const BEST_FIRST = ["ok", "slow", "stale", "unknown", "refused"];

/** The levels that a workload compares. With regions there are two more, and one with a change feed. */
export function compared() {
  if (workload.lanes.length > 0) return [...new Set(workload.lanes.map(({ level }) => level))];
  const { copies, available } = live.cluster.buckets.find(({ name }) => name === "default");
  const regional = Object.keys(copies).length > 0 ? ["local_quorum", "each_quorum"] : [];
  return ["one", "quorum", "linearizable", ...regional, ...("within:2s" in available ? ["within:2s"] : [])];
}

/** `stream` is set while it runs. `ending` says why it ended, unless the user stopped it. */
export const workload = { stream: null, writer: null, readers: [], lanes: [], events: [], now: 0, ending: "" };

const tickOf = (agoMs = 0) => Math.floor((performance.now() - agoMs) / TICK_MS);

export async function start(writer) {
  stop();
  const stream = new AbortController();
  const clock = setInterval(redraw, TICK_MS);
  let ending = "The workload has ended.";
  Object.assign(workload, { stream, writer, readers: [], lanes: [], events: [], ending: "" });
  try {
    const options = { method: "POST", signal: stream.signal };
    for await (const [name, data] of events(`/v1/faults/workload?writer=${writer}`, options)) {
      if (name === "start") begin(data, stream.signal);
      else record(data);
    }
  } catch (error) {
    ending = error.status ? error.message : "The workload ended when the connection was lost.";
  }
  clearInterval(clock);
  // The node may have ended the stream. The race for the seat ends with it.
  stream.abort();
  if (workload.stream === stream) Object.assign(workload, { stream: null, ending });
  redraw();
}

export function stop() {
  workload.stream?.abort();
  workload.stream = null;
}

/** Notes on the time axis what the user has done. */
export function markEvent(words) {
  if (workload.stream) workload.events = [...workload.events.slice(-TICKS), { tick: tickOf(), words }];
}

function begin({ levels, writer, readers, prefix }, signal) {
  const clients = [{ op: "write", node: writer }, ...readers.map((node) => ({ op: "read", node }))];
  workload.readers = readers;
  workload.lanes = levels.flatMap((level) => clients.map((client) => ({ level, ...client, ticks: new Map() })));
  sellSeats(prefix, signal);
}

function record(probe) {
  const lane = workload.lanes.find((it) => it.level === probe.level && it.op === probe.op && it.node === probe.node);
  const tookMs = probe.micros / 1000;
  const outcome = probe.outcome === "ok" && tookMs > SLOW_MS ? "slow" : probe.outcome;
  workload.now = tickOf();
  for (let tick = tickOf(tookMs); tick <= workload.now; tick += 1) {
    if (BEST_FIRST.indexOf(outcome) > BEST_FIRST.indexOf(lane.ticks.get(tick))) lane.ticks.set(tick, outcome);
  }
  for (const tick of lane.ticks.keys()) {
    if (tick <= workload.now - TICKS) lane.ticks.delete(tick);
  }
  // The sentence must not flicker: it tells what happened twice in a row, and any failure.
  if (outcome === lane.last?.outcome || probe.detail) lane.steady = outcome;
  lane.last = { ...probe, outcome };
}

// A hidden tab gives its connection back, and starts again when it is seen.
let isSuspended = false;
addEventListener("visibilitychange", () => {
  if (!document.hidden && isSuspended) start(workload.writer);
  isSuspended = document.hidden && workload.stream !== null;
  if (isSuspended) stop();
});
