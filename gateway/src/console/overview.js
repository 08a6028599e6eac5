// Overview: what each level can do, the load, and the nodes.

import { bucketNames, live } from "./live.js";
import { load } from "./overview/load.js";
import { regions } from "./overview/regions.js";
import { LEVELS, age, badge, choice, consoleOf, masthead, size, table } from "./parts.js";
import { advice, bucketWords, cannotReach, figures, headline, troublesOf } from "./safety.js";

export const title = "Overview";

const MEMBERSHIPS = { drained: "drained", leaves: "is leaving", lost: "declared lost" };
let bucketName = "default";

export const actions = {
  bucket: (select) => (bucketName = select.value),
};

export function view() {
  const { name, node, nodes, buckets, epoch } = live.cluster;
  const bucket = buckets.find((it) => it.name === bucketName) ?? buckets[0];
  const copies = [...new Set(buckets.map(({ replicas }) => replicas))].sort();
  const replicas = copies.length > 1 ? `${copies[0]} to ${copies.at(-1)} replicas` : plural(copies[0], "replica");
  const lede = `${figures(live.cluster)} Cluster \`${name}\` as ${node} sees it: ${plural(nodes.length, "node")}, ` +
    `${replicas} of each key, ring epoch ${epoch}.`;
  const heads = ["Node", "State", "Address", "Version", "Up for", "Records, about", "On disk", "In flight", "Hints"];
  const levels = LEVELS.filter((level) => buckets.some(({ available }) => level in available));
  return [
    masthead(headline(live.cluster), lede),
    advice(live.cluster),
    html("div", { class: levels.length > 4 ? "cards wide" : "cards" }, levels.map(health)),
    regions(live.cluster, bucket.copies, choice("Copies of bucket", "bucket", bucketNames(), bucket.name)),
    html("section", {}, html("h2", {}, "Nodes"), table(heads, nodes.map(nodeRow), 4)),
    html("section", {}, html("h2", {}, "Load in the last minute"), load(live.history)),
  ];
}

/** Like the headline, a card covers all buckets. Where they differ, it names them, the worst first. */
function health(level) {
  const { buckets, partitions } = live.cluster;
  const groups = Map.groupBy(buckets.filter((it) => level in it.available), (it) => it.available[level]);
  const counts = [...groups.keys()].sort((a, b) => a - b);
  const [worst, best] = [counts[0], counts.at(-1)];
  const isFull = worst === partitions;
  const state = isFull ? ["kept", "available"] : best > 0 ? ["doubt", "in part"] : ["broken", "unavailable"];
  const words = (available) => {
    const where = groups.get(available).length < buckets.length ? ` in ${bucketWords(groups.get(available))}` : "";
    if (available === partitions) return `All ${partitions} partitions${where}.`;
    const reason = cannotReach(live.cluster);
    return `Serves ${available} of ${partitions} partitions${where}${reason ? `: ${reason}` : ""}.`;
  };
  return html("div", { class: "card", id: `health-${level}` },
    html("div", { class: "spread" }, levelName(level, LEVELS.indexOf(level)), badge(...state)),
    html("progress", { max: partitions, value: worst, "aria-label": `Partitions available at ${level}` }),
    counts.map((available) => html("p", {}, words(available))),
  );
}

function nodeRow(member) {
  const { node, up, http, address, region, zone, membership, report } = member;
  const remarks = troublesOf(member).concat(MEMBERSHIPS[membership] ?? []).map((text) => html("small", {}, text));
  const numbers = report && [
    report.version, age(report.uptime_seconds), count(report.records), size(report.disk_bytes),
    count(report.requests_in_flight), count(report.hints),
  ];
  return [
    http && node !== live.cluster.node ? html("a", { href: consoleOf(http) }, node) : node,
    [up ? badge("kept", "up") : badge("broken", `${live.cluster.node} cannot reach ${node}`), remarks],
    [address, region && html("small", {}, `region ${region}`), zone && html("small", {}, `zone ${zone}`)],
    ...(numbers ?? Array(6).fill(UNKNOWN)),
  ];
}
