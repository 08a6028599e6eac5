// The lanes: for each level, what its writer and each of its readers got. Each outcome has a colour and a shape.

import { LEVELS, legend, note } from "../parts.js";
import { picture } from "../screen.js";
import { compared, SLOW_MS, TICKS, TICK_MS, workload } from "./workload.js";

/** The fewest pixels in which the shapes of the signs differ. */
const STEP_MIN = 8;

const PROMISES = {
  one: "waits for a single replica",
  quorum: "waits for a majority",
  linearizable: "acts like a single copy",
  local_quorum: "waits for a majority in its own region",
  each_quorum: "waits for a majority in every region",
  "within:2s": "reads one replica, at most 2 s behind",
};

/** Words, and a path around the pen's position, `r` wide to each side. */
const bar = (r) => `m${-r} ${-1.5 * r}h${2 * r}v${3 * r}h${-2 * r}z`;
const SIGNS = {
  ok: ["fresh or written", bar],
  slow: [`over ${SLOW_MS} ms`, (r) => bar(r * 0.85)],
  stale: ["stale", (r) => `m0 ${-1.5 * r}l${1.25 * r} ${3 * r}h${-2.5 * r}z`],
  refused: ["refused", (r) => `m${-r} ${-r}l${2 * r} ${2 * r}m0 ${-2 * r}l${-2 * r} ${2 * r}`],
  unknown: ["outcome unknown", (r) => `m${-r} 0a${r} ${r} 0 1 0 0-.01z`],
};

export function lanes() {
  if (workload.lanes.length === 0) return introduction();
  const summary = workload.lanes.map((lane) => `${lane.level}, ${laneName(lane)}: ${latest(lane)}`).join("; ");
  return [
    picture("lanes", summary, chart),
    legend(Object.entries(SIGNS).map(([outcome, [words]]) => [signs(outcome, [[0, 0]], 4), words])),
  ];
}

function introduction() {
  return html("div", { class: "introduction" },
    note("Each level gets a key. One writer counts it up, and a reader on each replica reads it, five times a " +
      "second. A read is stale if it misses a write that was already acknowledged."),
    compared().map((it) => html("p", { class: "spread" }, levelName(it, LEVELS.indexOf(it)), PROMISES[it])),
  );
}

const laneName = ({ op, node }) => `${op} ${node}`;

function latest({ op, last }) {
  if (!last) return "waiting";
  if (last.outcome === "stale") return `stale, ${count(last.behind)} behind`;
  if (last.value === null) return last.outcome;
  return `${op === "write" ? "written" : "fresh"}, ${duration(last.micros * 1000)}`;
}

function signs(outcome, points, radius) {
  const shape = SIGNS[outcome][1](round(radius));
  return svg("path", { class: `sign ${outcome}`, d: points.map((point) => path([point]) + shape).join("") });
}

function chart(width, unit) {
  // A narrow screen has the words above each lane, so that the signs get the whole width.
  const isNarrow = width < unit * 14.5 + TICKS * STEP_MIN;
  const [left, row, top] = (isNarrow ? [1.2, 2.4, 1.4] : [5.6, 1.5, 1.4]).map((length) => Math.round(length * unit));
  const room = width - unit * (isNarrow ? 2.2 : 14.5);
  const shown = Math.max(Math.min(TICKS, Math.floor(room / STEP_MIN)), 1);
  // Whole pixels keep all signs alike.
  const step = Math.floor(room / shown);
  const right = left + step * shown;
  const x = linear([workload.now - shown, workload.now], [left, right]);
  const first = isNarrow ? 1.8 : 1.4;
  const block = Math.round(row * (workload.readers.length + first + (isNarrow ? 0.7 : 1.2)));
  const bottom = top + block * compared().length - row / 2;
  const promisePlace = isNarrow ? { x: left, dy: unit * 1.2 } : { dx: unit * 0.7 };
  const levels = compared().map((level, index) => svg("g", { transform: `translate(0 ${top + index * block})` },
    shapeAt(markOf(LEVELS.indexOf(level)), unit * 0.4, unit * 0.45, unit * 0.4),
    label(unit * 1.2, unit * 0.8, [
      svg("tspan", { class: "heading" }, level),
      svg("tspan", { class: "aside", ...promisePlace }, PROMISES[level]),
    ], { class: "halo" }),
    workload.lanes.filter((it) => it.level === level)
      .map((lane, at) => laneRow(lane, { x, y: Math.round(row * (at + first)), step, unit, isNarrow })),
  ));
  const seconds = linear([(shown * TICK_MS) / 1000, 0], [left, right]);
  const text = (ago) => (ago > 0 ? `−${ago} s` : workload.stream ? "now" : "end");
  const ticks = linearTicks(0, seconds.domain[0], isNarrow ? 3 : 5).reverse();
  const axis = axisBelow(seconds, { top: bottom, bottom, ticks, text, unit });
  return canvas(width, bottom + unit * 2.1, axis, svg("g", {}, eventLines(x, bottom, unit)), levels);
}

function laneRow(lane, { x, y, step, unit, isNarrow }) {
  const baseline = y + unit * (isNarrow ? -0.6 : 0.28);
  const [left, right] = x.range;
  const ticks = [...lane.ticks].filter(([tick]) => tick > x.domain[0]);
  const points = (outcome) => ticks.filter(([, it]) => it === outcome).map(([tick]) => [x(tick) - step / 2, y]);
  return svg("g", { id: `lane-${lane.level}-${lane.op}-${lane.node}` },
    lane.last?.detail && svg("title", {}, lane.last.detail),
    label(unit * 1.2, baseline, laneName(lane), { class: lane.op === "read" && "aside" }),
    line(left, y, right, y, { class: "grid" }),
    Object.keys(SIGNS).map((outcome) => signs(outcome, points(outcome), Math.min(step * 0.35, unit * 0.33))),
    label(isNarrow ? right : right + unit * 0.7, baseline, latest(lane), {
      class: `latest ${lane.last?.outcome ?? "ok"}`,
      "text-anchor": isNarrow ? "end" : "start",
    }),
  );
}

/** A line for each thing that the user did, with its words on a side that has room. */
function eventLines(x, bottom, unit) {
  let free = 0;
  return workload.events.filter(({ tick }) => tick > x.domain[0]).map(({ tick, words }, index, all) => {
    const at = x(Math.min(tick - 1, workload.now));
    const width = (words.length + 1) * unit * 0.52;
    const fitsRight = index === all.length - 1 || x(all[index + 1].tick) - x(tick) > width;
    const hasRoom = fitsRight || at - width > free;
    const side = fitsRight ? { dx: "0.4em" } : { dx: "-0.4em", "text-anchor": "end" };
    free = fitsRight ? at + width : at;
    return [
      line(at, 0, at, bottom, { class: "band-edge" }),
      hasRoom && label(at, unit * 0.8, words, { class: "band-label", ...side }),
    ];
  });
}
