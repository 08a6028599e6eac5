// What Overview and Ring say first: what is down, whether data is safe, and what to do next.
//
// The verdict and the figures are the node's own, in the words of `quorate status`. They cover all buckets.
/* global html, listed, plural */

import { are, prose } from "./parts.js";

/**
 * The parts of `/v1/cluster` that matter here.
 * @typedef {{ troubles: string[], unreached: string[] }} Report
 * @typedef {{ node: string, up: boolean, membership: string, report: Report | null }} Member
 * @typedef {{ name: string, available: Record<string, number> }} Bucket
 * @typedef {{ health: string, summary: string, failures_tolerated: number }} Safety
 * @typedef {{ node: string, nodes: Member[], buckets: Bucket[], partitions: number, safety: Safety }} Cluster
 */

const namesOf = (/** @type {Member[]} */ members) => members.map(({ node }) => node);

/**
 * "bucket logs", "buckets logs and carts"; a long list is counted.
 * @param {Bucket[]} buckets
 */
export function bucketWords(buckets) {
  if (buckets.length > 3) return plural(buckets.length, "bucket");
  return `${buckets.length === 1 ? "bucket" : "buckets"} ${listed(buckets.map(({ name }) => name))}`;
}

/**
 * A node cannot tell a dead peer from a cut link, so the console says only who cannot reach whom.
 * @param {Cluster} cluster
 */
export function cannotReach({ node, nodes }) {
  const unreached = namesOf(nodes.filter(({ up }) => !up));
  return unreached.length > 0 ? `${node} cannot reach ${listed(unreached)}` : null;
}

/** @param {Member} member */
export function troublesOf({ report }) {
  if (!report) return ["does not answer"];
  return report.troubles.concat(report.unreached.length > 0 ? `cannot reach ${listed(report.unreached)}` : []);
}

/**
 * A node that sends its heartbeats, but was late with one report, is no reason for advice.
 * @param {Cluster} cluster
 */
export function isAllWell({ safety, nodes }) {
  return safety.health === "healthy" && nodes.every((it) => it.up && (!it.report || troublesOf(it).length === 0));
}

/**
 * If only some buckets lack a majority, the headline names them.
 * @param {Cluster} cluster
 */
export function headline(cluster) {
  const { safety, buckets, partitions, nodes } = cluster;
  const failing = buckets.filter(({ available }) => available.quorum < partitions);
  const isPartial = safety.health === "unavailable" && failing.length > 0 && failing.length < buckets.length;
  const troubled = namesOf(nodes.filter((it) => troublesOf(it).length > 0));
  const down = cannotReach(cluster) ?? (troubled.length > 0 ? `${are(troubled)} in trouble` : "Every node is up");
  return `${safety.summary.split(". ")[0]}${isPartial ? `, in ${bucketWords(failing)}` : ""}. ${down}.`;
}

export const figures = (/** @type {Cluster} */ { safety }) => safety.summary.split(". ")[1];

/**
 * Nothing while all is well.
 * @param {Cluster} cluster
 */
export function advice(cluster) {
  if (isAllWell(cluster)) return null;
  const isUnavailable = cluster.safety.health === "unavailable";
  const data = isUnavailable
    ? "Keys without a majority fail at `quorum` and `linearizable`. No acknowledged write is lost if the missing " +
      "nodes come back with their disks."
    : "Every write that was acknowledged at `quorum` or above is still in reach.";
  return html("div", { id: "advice", class: isUnavailable ? "card broken" : "card doubt" },
    html("h2", {}, "Is the data safe?"),
    html("p", {}, prose(data)),
    html("h2", {}, "What to do"),
    html("ol", {}, steps(cluster).map((step) => html("li", {}, prose(step)))),
  );
}

/**
 * The most urgent first.
 * @param {Cluster} cluster
 */
function steps({ nodes, safety }) {
  const silent = nodes.filter(({ up, report }) => !up && !report);
  const down = namesOf(silent.filter(({ membership }) => membership !== "lost"));
  const lost = namesOf(silent.filter(({ membership }) => membership === "lost"));
  const cut = namesOf(nodes.filter(({ report }) => report?.unreached.some((it) => !namesOf(silent).includes(it))));
  const ill = nodes.flatMap(({ node, report }) => report?.troubles.map((trouble) => `${node}: ${trouble}`) ?? []);
  return [
    down.length > 0 &&
      `Start ${listed(down)}, or mend the network. A node that is back fetches the writes that it missed by itself.`,
    cut.length > 0 && `Mend the network: ${are(cut)} running, but cannot reach every running node.`,
    safety.health === "degraded" && safety.failures_tolerated === 0 &&
      "Stop no other node until every partition has all its copies again.",
    ...ill.map((trouble) => `Look at ${trouble}.`),
    lost.length > 0 && `${are(lost)} declared lost. Never start such a node with its old data directory.`,
    "Run `quorate status`. It says whether other nodes will replace missing copies, or why they cannot.",
    safety.health === "unavailable" && down.length > 0 &&
      "Only if the missing disks are gone for good, see `quorate node recover --help`. A recovery can lose " +
        "acknowledged writes.",
  ].filter((step) => step !== false);
}
