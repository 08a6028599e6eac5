// What Overview and Ring say first: what is down, whether data is safe, and what to do next.
//
// The verdict and the figures are the node's own, in the words of `quorate status`. They cover all buckets.

import { live } from "./live.js";
import { are, prose } from "./parts.js";

const namesOf = (members) => members.map(({ node }) => node);

/** "bucket logs", "buckets logs and carts"; a long list is counted. */
export function bucketWords(buckets) {
  if (buckets.length > 3) return plural(buckets.length, "bucket");
  return `${buckets.length === 1 ? "bucket" : "buckets"} ${listed(buckets.map(({ name }) => name))}`;
}

export const unreached = () => namesOf(live.cluster.nodes.filter(({ up }) => !up));

/** A node cannot tell a dead peer from a cut link, so the console says only who cannot reach whom. */
export const cannotReach = (nodes) => `${live.cluster.node} cannot reach ${listed(nodes)}`;

export function troublesOf({ report }) {
  if (!report) return ["does not answer"];
  return report.troubles.concat(report.unreached.length > 0 ? `cannot reach ${listed(report.unreached)}` : []);
}

const troubled = () => namesOf(live.cluster.nodes.filter((it) => troublesOf(it).length > 0));

/** A node that sends its heartbeats, but was late with one report, is no reason for advice. */
export function isAllWell() {
  const { safety, nodes } = live.cluster;
  return safety.health === "healthy" && nodes.every((it) => it.up && (!it.report || troublesOf(it).length === 0));
}

/** If only some buckets lack a majority, the headline names them. */
export function headline() {
  const { safety, buckets, partitions } = live.cluster;
  const failing = buckets.filter(({ available }) => available.quorum < partitions);
  const isPartial = safety.health === "unavailable" && failing.length > 0 && failing.length < buckets.length;
  return `${safety.summary.split(". ")[0]}${isPartial ? `, in ${bucketWords(failing)}` : ""}. ${whatIsDown()}.`;
}

export const figures = () => live.cluster.safety.summary.split(". ")[1];

function whatIsDown() {
  if (unreached().length > 0) return cannotReach(unreached());
  return troubled().length > 0 ? `${are(troubled())} in trouble` : "Every node is up";
}

/** Nothing while all is well. */
export function advice() {
  if (isAllWell()) return null;
  const isUnavailable = live.cluster.safety.health === "unavailable";
  const data = isUnavailable
    ? "Keys without a majority fail at `quorum` and `linearizable`. No acknowledged write is lost if the missing " +
      "nodes come back with their disks."
    : "Every write that was acknowledged at `quorum` or above is still in reach.";
  return html("div", { id: "advice", class: isUnavailable ? "card broken" : "card doubt" },
    html("h2", {}, "Is the data safe?"),
    html("p", {}, prose(data)),
    html("h2", {}, "What to do"),
    html("ol", {}, steps().map((step) => html("li", {}, prose(step)))),
  );
}

/** The most urgent first. */
function steps() {
  const { nodes, safety } = live.cluster;
  const silent = nodes.filter(({ up, report }) => !up && !report);
  const down = namesOf(silent.filter(({ membership }) => membership !== "lost"));
  const lost = namesOf(silent.filter(({ membership }) => membership === "lost"));
  const isCut = ({ report }) => report?.unreached.some((peer) => !namesOf(silent).includes(peer));
  const cut = namesOf(nodes.filter(isCut));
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
  ].filter(Boolean);
}
