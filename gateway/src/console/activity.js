// Activity: the slow log, the disks and the top keys of the whole cluster.
/* global UNKNOWN, duration, html, threeDigits */

import { json } from "./http.js";
import { badge, empty, masthead, note, size, table } from "./parts.js";

/** @typedef {{ bucket: string, key: string | null, key_base64?: string }} Key */
/** @typedef {Key & { figure: number }} TopKey */
/**
 * @typedef {Key & Record<"node" | "request" | "level" | "outcome" | "phases", string>
 *   & { at_ms: number, micros: number, user: string | null }} Slow
 */
/**
 * @typedef {{ node: string, error: string | null, sync_micros: number | null, read_micros: number,
 *   slow_after_micros: number, slow_disk: boolean }} Member
 */
/**
 * @typedef {Record<"bucket" | "level", string> & Record<"fresh" | "stale" | "unverified", number>
 *   & { behind_micros: number | null }} StaleReads
 */

export const title = "Activity";

/**
 * @type {Record<"hot" | "contended" | "large" | "siblings", TopKey[]>
 *   & { slow: Slow[], stale: StaleReads[], nodes: Member[] } | null}
 */
let activity = null;

export async function refresh() {
  activity = await json("/v1/activity?limit=8");
}

export function view() {
  if (!activity) return masthead("Slow requests and top keys", "Asking the nodes.");
  const { slow, nodes, hot, contended, large, siblings, stale } = activity;
  return [
    masthead("Slow requests and top keys", "`quorate slow` and `quorate top` show the same."),
    html("section", { id: "slow" },
      html("h2", {}, "The slowest requests of the last hour"),
      slow.length > 0
        ? table(["Request", "Where the time went", "Took"], slow.map(slowRow), 2)
        : empty("No request took longer than `monitor.slow_after`."),
    ),
    html("div", { class: "halves" },
      ranking("Hottest keys", "Requests/s", hot, threeDigits),
      ranking("Most contended keys", "Conflicts/s", contended, threeDigits),
      ranking("Largest keys", "Size", large, size),
      ranking("Most siblings", "Siblings", siblings, String),
    ),
    html("section", { id: "stale" },
      html("h2", {}, "Stale reads"),
      note("A sample of the reads at `one` and `rXwY` since the nodes started. A read is unverified if some replica " +
        "did not answer."),
      stale.length > 0
        ? table(["Bucket", "Level", "Sampled", "Stale", "Unverified", "Behind, mean"], stale.map(staleRow), 2)
        : empty("No such read was sampled yet."),
    ),
    html("section", { id: "disks" },
      html("h2", {}, "Disks"),
      note("Mean times of the last seconds. A dash means that the disk had nothing to do."),
      table(["Node", "State", "Write and sync", "Read"], nodes.map(diskRow), 2),
    ),
  ];
}

/** @param {number | null} micros */
const time = (micros) => (micros ? duration(micros * 1e3) : UNKNOWN);

/** @param {Key} key */
function name({ bucket, key, key_base64 }) {
  const shown = key ?? (key_base64 ? `base64:${key_base64}` : "(hidden)");
  return html("code", {}, bucket === "default" ? shown : `${bucket}/${shown}`);
}

/** @param {Slow} it */
function slowRow(it) {
  const about = [new Date(it.at_ms).toLocaleTimeString(), it.node, it.level, it.user, it.outcome].filter(Boolean);
  return [[it.request, " ", name(it), html("small", {}, about.join(" · "))], it.phases, time(it.micros)];
}

/** @param {StaleReads} it */
function staleRow(it) {
  const sampled = it.fresh + it.stale + it.unverified;
  const shares = [it.stale, it.unverified].map((reads) => `${((100 * reads) / sampled).toFixed(1)}%`);
  return [it.bucket, it.level, String(sampled), ...shares, time(it.behind_micros)];
}

/** @param {Member} it */
function diskRow(it) {
  const state = it.slow_disk ? badge("doubt", "slower than the others") : badge("kept", "like the others");
  return [it.node, it.error ? badge("broken", "no answer") : state, time(it.sync_micros), time(it.read_micros)];
}

/**
 * @param {string} heading
 * @param {string} unit
 * @param {TopKey[]} keys
 * @param {(figure: number) => string} shown
 */
function ranking(heading, unit, keys, shown) {
  const rows = keys.map((it) => [name(it), shown(it.figure)]);
  return html("section", { id: heading.toLowerCase().replaceAll(" ", "-") },
    html("h2", {}, heading),
    rows.length > 0 ? table(["Key", unit], rows, 1) : empty("None lately."),
  );
}
