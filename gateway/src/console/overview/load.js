// Load and latency of each level. Nodes report counters since their start; the charts show how these grow.

import { HISTORY_MS } from "../live.js";
import { LEVELS, empty, note, table, total } from "../parts.js";
import { picture } from "../screen.js";

const OUTCOMES = { ok: "Done", conflict: "Conflict", not_applied: "Not applied", unknown: "Outcome unknown" };

export function load(history) {
  const reported = history.flatMap(({ nodes }) => nodes.flatMap(({ report }) => Object.keys(report?.load ?? {})));
  // Load is counted for all bounds together.
  const series = [...new Set([...LEVELS.map((level) => level.replace(/:.*/, "")), ...reported.sort()])]
    .map((level, index) => ({ level, index, steps: stepsOf(history, level) }))
    .filter(({ steps }) => steps.some(({ rate }) => rate > 0));
  if (series.length === 0) return empty("No requests seen yet. Send some, or start the workload on the Faults page.");
  const panel = (id, name, text) => html("div", { class: "panel" },
    html("h3", {}, name),
    picture(id, `${name}. The table below has the numbers.`, (width, unit) => chart(series, id, text, width, unit)),
  );
  return [
    note("All nodes and all buckets, while this console is open."),
    html("div", { class: "panels two" },
      panel("rate", "Requests a second", decimal),
      panel("p99", "Latency: p99 at most", duration),
    ),
    table(["Level", "Requests a second", "p50", "p99", ...Object.values(OUTCOMES)], series.map(row), 1),
  ];
}

/** What happened between each two states. A node counts if it answered both times and did not restart. */
function stepsOf(history, level) {
  return history.slice(1).map((state, index) => {
    const before = history[index];
    const grown = (field) => added(state.nodes.flatMap(({ node, report }) => {
      const old = before.nodes.find((it) => it.node === node)?.report;
      if (!old || !report?.load[level] || report.uptime_seconds < old.uptime_seconds) return [];
      const since = ([name, number]) => [name, Math.max(number - (old.load[level]?.[field][name] ?? 0), 0)];
      return Object.entries(report.load[level][field]).map(since);
    }));
    const [outcomes, within] = [grown("outcomes"), grown("within")];
    const rate = (total(Object.values(outcomes)) * 1000) / (state.at_ms - before.at_ms);
    return { seconds: (state.at_ms - history.at(-1).at_ms) / 1000, outcomes, within, rate, p99: bound(within, 0.99) };
  });
}

function added(entries) {
  const sums = {};
  for (const [name, number] of entries) sums[name] = (sums[name] ?? 0) + number;
  return sums;
}

/** The lowest bound of the histogram, in nanoseconds, that this share of the requests kept; null if there is none. */
function bound({ "+Inf": all, ...within }, share) {
  const kept = Object.keys(within).filter((seconds) => within[seconds] >= all * share);
  return all > 0 && kept.length > 0 ? Math.round(Math.min(...kept) * 1e9) : null;
}

function row({ level, index, steps }) {
  const all = (field) => added(steps.flatMap((step) => Object.entries(step[field])));
  const bounds = [0.5, 0.99].map((share) => bound(all("within"), share));
  return [
    levelName(level, index),
    decimal(steps.at(-1).rate),
    ...bounds.map((ns) => (ns === null ? "off the scale" : `≤ ${duration(ns)}`)),
    ...Object.keys(OUTCOMES).map((outcome) => count(all("outcomes")[outcome] ?? 0)),
  ];
}

function chart(series, field, text, width, unit) {
  const [left, right, top, bottom] = [unit * 4, width - unit, unit * 0.8, unit * 9.5];
  const values = series.flatMap(({ steps }) => steps.map((step) => step[field]));
  const x = linear([-HISTORY_MS / 1000, 0], [left, right]);
  const y = field === "rate"
    ? linear([0, roundUp(Math.max(...values))], [bottom, top])
    : logarithmic(logarithmicAround([1e6, 1e7, ...values]), [bottom, top]);
  const lines = series.map(({ index, steps }) => {
    const mark = markOf(index);
    const points = steps.map((step) => (step[field] === null ? null : [x(step.seconds), y(step[field])]));
    const last = points.findLast(Boolean);
    const stroke = { class: "series", stroke: mark.colour, "stroke-dasharray": mark.dash };
    return [svg("path", { d: path(points), ...stroke }), last && shapeAt(mark, ...last, unit * 0.35)];
  });
  return canvas(width, bottom + unit * 2.8,
    axisLeft(y, { left, right, ticks: y.ticks(4), text, unit }),
    axisBelow(x, { top, bottom, ticks: x.ticks(6), text: (seconds) => (seconds ? `−${-seconds} s` : "now"), unit }),
    lines,
  );
}
