// What is happening, in words. The effect is what the workload has measured, never what a level should do.

import { live, nodeNames } from "../live.js";
import { are } from "../parts.js";
import { allAre, allLinks, between, isPaused, linksOut, nodesIn, pairs, regionNames } from "./network.js";
import { compared, workload } from "./workload.js";

/** For each outcome: the verb for one level, and for several. */
const VERBS = {
  stale: ["still answers, but with stale", "still answer, but with stale"],
  refused: ["refuses", "refuse"],
  unknown: ["cannot confirm", "cannot confirm"],
  slow: ["has slow", "have slow"],
};

const INVITATION = "Start the workload to see two writers race at each level. Then cut off a node to see stale reads.";

export function cause() {
  const silent = live.cluster.nodes.filter(({ node, report }) => !report && !isPaused(node)).map(({ node }) => node);
  const clauses = [
    ...linkClauses("cut", "cut off"),
    ...linkClauses("slow", "behind slow links"),
    nodeClause(nodeNames().filter(isPaused), "paused"),
    nodeClause(silent, "not answering"),
  ].filter(Boolean);
  if (clauses.length === 0) return "Nothing is broken.";
  return `${clauses.join("; ").replace(/^the/, "The").replace(/^region/, "Region")}.`;
}

const nodeClause = (nodes, words) => nodes.length > 0 && `${are(nodes)} ${words}`;

function linkClauses(fault, words) {
  const regions = regionNames().filter((region) => allAre(linksOut(nodesIn(region)), fault));
  const isNamedByRegion = (node) => regions.some((region) => nodesIn(region).join() === node);
  const nodes = nodeNames().filter((node) => allLinks(node, fault) && !isNamedByRegion(node));
  const named = [...regions.map(nodesIn), ...nodes.map((node) => [node])].flatMap(linksOut).map(String);
  const rest = pairs().filter((pair) => between(...pair)[fault] && !named.includes(String(pair)));
  const subject = rest.length === 1 ? `the link between ${listed(rest[0])} is` : `${rest.length} links are`;
  return [
    regions.length > 0 && `${regions.length === 1 ? "region" : "regions"} ${nodeClause(regions, words)}`,
    nodeClause(nodes, words),
    rest.length > 0 && `${subject} ${fault}`,
  ];
}

export function effect() {
  if (!workload.stream) return `${workload.ending} ${INVITATION}`;
  if (!workload.lanes.some(({ steady }) => steady)) return "The workload is starting.";
  const groups = [...Map.groupBy(compared(), (level) => behaviour(level, 0)).values()];
  const homes = workload.readers.length < nodeNames().length ? ` The keys live on ${listed(workload.readers)}.` : "";
  if (groups.length === 1) return `With one writer, every level ${behaviour(compared()[0], 0)}.${homes}`;
  const names = (levels) => listed(levels.map((it) => `\`${it}\``));
  const clause = (levels) => `${names(levels)} ${behaviour(levels[0], levels.length > 1 ? 1 : 0)}`;
  return `${groups.map(clause).join("; ")}.`;
}

/** `form` is 0 for a verb in the singular, 1 for the plural. */
function behaviour(level, form) {
  const clauses = Object.entries(VERBS).flatMap(([outcome, verbs]) => {
    const lanes = workload.lanes.filter((lane) => lane.level === level && lane.steady === outcome);
    const readers = lanes.filter(({ op }) => op === "read").map(({ node }) => node);
    const what = [lanes.length > readers.length && "writes", readers.length > 0 && `reads on ${listed(readers)}`];
    return lanes.length > 0 ? `${verbs[form]} ${listed(what.filter(Boolean))}` : [];
  });
  return clauses.join(", and ") || ["takes writes and reads fresh values", "take writes and read fresh values"][form];
}
