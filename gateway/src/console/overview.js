// Overview: what each level can do, the load, and the nodes.

import { bucketNames, live } from "./live.js";
import { load } from "./overview/load.js";
import { regions } from "./overview/regions.js";
import { LEVELS, age, are, badge, choice, masthead, size, table } from "./parts.js";

export const title = "Overview";

const MEMBERSHIPS = { drained: "drained", leaves: "is leaving", lost: "declared lost" };
let bucketName = "default";

export const actions = {
  bucket: (select) => (bucketName = select.value),
};

export function view() {
  const { name, node, nodes, buckets, partitions, epoch, safety } = live.cluster;
  const bucket = buckets.find((it) => it.name === bucketName) ?? buckets[0];
  const unreached = nodes.filter(({ up }) => !up).map((it) => it.node);
  const [verdict, figures] = safety.summary.split(". ");
  const lede = `${figures} Cluster \`${name}\` as ${node} sees it: ${plural(nodes.length, "node")}, ` +
    `${plural(bucket.replicas, "replica")} of each key, ring epoch ${epoch}.`;
  const heads = ["Node", "State", "Address", "Version", "Up for", "Records, about", "On disk", "In flight", "Hints"];
  const levels = LEVELS.filter((level) => level in bucket.available);
  return [
    masthead(`${verdict}. ${headline(unreached)}`, lede, choice("Bucket", "bucket", bucketNames(), bucket.name)),
    html("div", { class: levels.length > 4 ? "cards wide" : "cards" },
      levels.map((level) => health(level, bucket.available[level], partitions, unreached)),
    ),
    regions(live.cluster, bucket.copies),
    html("section", {}, html("h2", {}, "Nodes"), table(heads, nodes.map(nodeRow), 4)),
    html("section", {}, html("h2", {}, "Load in the last minute"), load(live.history)),
  ];
}

/** A node cannot tell a dead peer from a cut link, so the console says only who cannot reach whom. */
const cannotReach = (nodes) => `${live.cluster.node} cannot reach ${listed(nodes)}`;

function headline(unreached) {
  const troubled = live.cluster.nodes.filter((it) => troublesOf(it).length > 0).map(({ node }) => node);
  if (unreached.length > 0) return `${cannotReach(unreached)}.`;
  return troubled.length > 0 ? `${are(troubled)} in trouble.` : "Every node is up.";
}

function health(level, available, partitions, unreached) {
  const isFull = available === partitions;
  const reason = unreached.length > 0 ? `: ${cannotReach(unreached)}` : "";
  const state = isFull ? ["kept", "available"] : available > 0 ? ["doubt", "in part"] : ["broken", "unavailable"];
  return html("div", { class: "card", id: `health-${level}` },
    html("div", { class: "spread" }, levelName(level, LEVELS.indexOf(level)), badge(...state)),
    html("progress", { max: partitions, value: available, "aria-label": `Partitions available at ${level}` }),
    html("p", {}, isFull ? `All ${partitions} partitions.` : `${available} of ${partitions} partitions${reason}.`),
  );
}

function troublesOf({ report }) {
  if (!report) return ["does not answer"];
  return report.troubles.concat(report.unreached.length > 0 ? `cannot reach ${listed(report.unreached)}` : []);
}

function nodeRow(member) {
  const { node, up, http, address, region, zone, membership, report } = member;
  const remarks = troublesOf(member).concat(MEMBERSHIPS[membership] ?? []).map((text) => html("small", {}, text));
  const numbers = report && [
    report.version, age(report.uptime_seconds), count(report.records), size(report.disk_bytes),
    count(report.requests_in_flight), count(report.hints),
  ];
  return [
    http && node !== live.cluster.node ? html("a", { href: `http://${http}/` }, node) : node,
    [up ? badge("kept", "up") : badge("broken", cannotReach([node])), remarks],
    [address, region && html("small", {}, `region ${region}`), zone && html("small", {}, `zone ${zone}`)],
    ...(numbers ?? Array(6).fill(UNKNOWN)),
  ];
}
