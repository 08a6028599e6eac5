// Ring: partitions and their replicas, with hints, comparisons and moves.

import { json } from "./http.js";
import { bucketNames, live, nodeNames } from "./live.js";
import { age, badge, choice, masthead, note, table, total } from "./parts.js";
import { partitionAt, wheel } from "./ring/wheel.js";
import { advice, figures, headline, isAllWell } from "./safety.js";

export const title = "Ring";

const MOVES_SHOWN_MAX = 8;
const REPAIR_HEADS = ["Hints", "Records repaired", "Last in step"];
const state = { bucket: "default", chosen: 0, ring: null, copies: [] };

export const actions = {
  bucket: (select) => (state.bucket = select.value),
  choose: (input) => (state.chosen = input.valueAsNumber),
  point: (drawing, event) => (state.chosen = partitionAt(drawing, event, state.ring.partitions.length)),
};

export async function refresh() {
  if (!bucketNames().includes(state.bucket)) state.bucket = "default";
  const ring = await json(`/v1/ring?bucket=${encodeURIComponent(state.bucket)}`);
  const { nodes } = await json("/v1/repair");
  const copies = Object.entries(nodes).flatMap(([node, all]) => all.map((copy) => ({ node, ...copy })));
  Object.assign(state, { ring, copies });
}

export function view() {
  const { cluster } = live;
  if (!state.ring) {
    return [masthead(isAllWell(cluster) ? "Ring" : headline(cluster), "Asking the nodes."), advice(cluster)];
  }
  const { partitions } = state.ring;
  const moves = partitions.filter(({ aim, moving, refilling }) => aim || moving || refilling.length > 0);
  const hinted = new Set(state.copies.filter(({ hints }) => hints > 0).map(({ partition }) => partition));
  const lede = "Each key belongs to one partition. A node's track is filled where that node is a replica.";
  const pending = pendingWork(moves, hinted);
  // Missing nodes and copies matter more than moves and hints.
  const words = isAllWell(cluster)
    ? [pending ?? "Every partition is in its place.", lede]
    : [headline(cluster), `${figures(cluster)} ${pending ?? ""} ${lede}`];
  return [
    masthead(...words, choice("Bucket", "bucket", bucketNames(), state.bucket)),
    advice(cluster),
    html("div", { class: "halves" },
      wheel({ partitions, moves, hinted, chosen: state.chosen }),
      html("div", {}, details(partitions[state.chosen] ?? partitions[0]), moves.length > 0 && progress(moves), nodes()),
    ),
  ];
}

function pendingWork(moves, hinted) {
  const waiting = new Set(state.copies.filter((copy) => copy.waits_for.length > 0).map((copy) => copy.partition));
  if (moves.length > 0) return `${plural(moves.length, "partition")} must still move.`;
  if (hinted.size > 0) return `Hints wait for handoff in ${plural(hinted.size, "partition")}.`;
  if (waiting.size > 0) return `A replica is out of reach in ${plural(waiting.size, "partition")}.`;
  return null;
}

/** The cells under REPAIR_HEADS, for these copies together. */
function repairCells(copies) {
  if (copies.length === 0) return REPAIR_HEADS.map(() => UNKNOWN);
  const all = (field) => copies.map((copy) => copy[field]);
  const inStep = all("compared_ms").includes(null) ? "not yet" : `${age(Math.max(...all("compared_ms")) / 1000)} ago`;
  return [count(total(all("hints"))), count(total(all("pulled"))), inStep];
}

function details({ partition, first_slot, last_slot, homes, aim, refilling }) {
  const row = (node) => {
    const copies = state.copies.filter((copy) => copy.node === node && copy.partition === partition);
    return [node, stateOf(node, copies[0]), ...repairCells(copies)];
  };
  const stateOf = (node, copy) => {
    if (!homes.includes(node)) return badge("datum", "will be a replica");
    if (refilling.includes(node)) return badge("doubt", "refilling");
    if (!copy) return badge("broken", "no answer");
    return copy.waits_for.length > 0 ? badge("doubt", `waits for ${listed(copy.waits_for)}`) : badge("kept", "up");
  };
  const slider = { type: "range", max: state.ring.partitions.length - 1, value: state.chosen, "data-input": "choose" };
  return html("div", { class: "card", id: "partition" },
    html("div", { class: "spread" },
      html("h2", {}, `Partition ${partition}`),
      html("input", { ...slider, "aria-label": "Partition" }),
    ),
    note(`Slots ${first_slot} to ${last_slot}. Click on the ring to see another partition.`),
    table(["Replica", "State", ...REPAIR_HEADS], [...new Set([...homes, ...(aim ?? [])])].map(row), 2),
  );
}

function progress(moves) {
  const all = state.ring.partitions.length;
  const placed = all - moves.length;
  const row = ({ partition, homes, aim, moving, refilling }) => [
    partition, homes.join(" "), (aim ?? homes).join(" "),
    refilling.length > 0 ? `refills ${listed(refilling)}` : moving ? "moves" : "waits",
  ];
  const first = moves.toSorted((a, b) => b.moving - a.moving).slice(0, MOVES_SHOWN_MAX);
  return html("section", { id: "moves" },
    html("h2", {}, state.ring.paused ? "Moves are paused" : "Moves"),
    html("progress", { max: all, value: placed, "aria-label": "Partitions in their place" }),
    note(`${placed} of ${all} partitions are in their place.`),
    table(["Partition", "From", "To", "State"], first.map(row)),
  );
}

function nodes() {
  const row = (node) => [
    node,
    count(state.ring.partitions.filter(({ homes }) => homes.includes(node)).length),
    ...repairCells(state.copies.filter((copy) => copy.node === node)),
  ];
  return html("section", {},
    html("h2", {}, "Nodes"),
    note("A hint is a write kept for another replica. A record is repaired when a comparison finds a difference." +
      (live.cluster.buckets.length > 1 ? " Both are counted over all buckets." : "")),
    table(["Node", "Partitions", ...REPAIR_HEADS], nodeNames().map(row), 1),
  );
}
