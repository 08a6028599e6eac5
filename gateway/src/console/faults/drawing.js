// The nodes on a circle, with a link between each two. Nodes, links and regions are buttons.

import { live, nodeNames } from "../live.js";
import { onCircle } from "../parts.js";
import { allAre, allLinks, between, isPaused, linksOut, nodesIn, pairs, regionNames } from "./network.js";
import { workload } from "./workload.js";

const RADIUS = 152;
const BUTTON = { role: "button", tabindex: 0, "data-click": "apply", "data-keydown": "key" };
const SIGNS = { working: "M-5 0l3.5 4l6.5-8", cut: "M-4.5-4.5l9 9m0-9l-9 9", slow: "M0-7V0l5 3" };

/** With more nodes, the buttons of the links would cover each other. Then only the links of one node have buttons. */
export const isCrowded = () => nodeNames().length > 5;

export function drawing(linksOf) {
  const names = [...new Set([...regionNames().flatMap(nodesIn), ...nodeNames()])];
  const points = names.map((_, index) => onCircle(index / names.length, names.length > 1 ? RADIUS : 0));
  const middle = (points[0][1] + Math.max(...points.map(([, y]) => y))) / 2;
  const place = (node) => points[names.indexOf(node)];
  const hasButton = (pair) => !isCrowded() || pair.includes(linksOf);
  const wire = (pair, kind) => line(...pair.flatMap(place), { class: `wire ${between(...pair).state} ${kind}` });
  const viewBox = regionNames().length > 0 ? "-250 -252 500 504" : `-200 ${middle - 210} 400 420`;
  const turns = (region) => nodesIn(region).map((node) => names.indexOf(node) / names.length);
  return svg("svg", { id: "network", viewBox, role: "group", "aria-label": "Network" },
    names.length > 1 && regionNames().map((region) => regionArea(region, turns(region))),
    pairs().filter((pair) => !hasButton(pair)).map((pair) => wire(pair, "far")),
    pairs().filter(hasButton).map((pair) => linkButton(pair, pair.map(place), wire(pair, "near"))),
    live.cluster.nodes.map((member) => nodeButton(member, place(member.node))),
  );
}

/** A band behind the region's nodes, which are at these shares of a turn, and its name as a button beside it. */
function regionArea(region, turns) {
  const [first, last] = [turns[0], turns.at(-1)];
  const state = ["cut", "slow"].find((it) => allAre(linksOut(nodesIn(region)), it)) ?? "working";
  const arc = `A${RADIUS} ${RADIUS} 0 ${Number(last - first > 0.5)} 1 ${onCircle(last, RADIUS)}`;
  const width = 26 + 11 * region.length;
  const [x, y] = onCircle((first + last) / 2, RADIUS + 76);
  const transform = `translate(${Math.sign(x) * Math.min(Math.abs(x), 243 - width / 2)} ${y})`;
  const pill = (kind, margin) => svg("rect", {
    class: kind, x: -width / 2 - margin, y: -17 - margin, width: width + 2 * margin, height: 34 + 2 * margin, rx: 9,
  });
  const name = `Region ${region}: ${{ cut: "cut off", slow: "slow", working: "connected" }[state]}`;
  return svg("g", { class: `region ${state}` },
    svg("path", { class: isCrowded() ? "area" : "area wide", d: `M${onCircle(first, RADIUS)}l0 0${arc}` }),
    svg("g", { ...BUTTON, id: `region-${region}`, "data-region": region, "aria-label": name, transform },
      pill("focus", 5),
      pill("disc", 0),
      label(0, 6, region, { "font-size": 19, "font-weight": 650 }),
    ),
  );
}

function linkButton([node, peer], [from, to], wire) {
  const { state, isOneWay, delayMs } = between(node, peer);
  // The two diagonals of a square have the same middle.
  const share = nodeNames().length === 4 && Math.hypot(from[0] + to[0], from[1] + to[1]) < 1 ? 0.34 : 0.5;
  const centre = from.map((start, axis) => round(start + (to[axis] - start) * share));
  const identity = { id: `link-${node}-${peer}`, "data-node": node, "data-peer": peer };
  const remark = [isOneWay && "one way", delayMs > 0 && `+${delayMs} ms`].filter(Boolean).join(", ");
  const name = `Link ${node} to ${peer}: ${state}${remark ? `, ${remark}` : ""}`;
  return svg("g", { ...BUTTON, ...identity, class: state, "aria-label": name },
    line(...from, ...to, { class: "target" }),
    wire,
    svg("g", { transform: `translate(${centre})` },
      disc(isCrowded() ? 11 : 13),
      svg("path", { d: SIGNS[state] }),
      remark && !isCrowded() && label(0, 31, remark, { class: "remark" }),
    ),
  );
}

function nodeButton(member, [x, y]) {
  const { node } = member;
  const [kind, words] = stateOf(member);
  const radius = isCrowded() ? 22 : 32;
  const identity = { id: `node-${node}`, "data-node": node, "aria-label": `Node ${node}: ${words || "up"}` };
  return svg("g", { ...BUTTON, ...identity, class: `node ${kind}`, transform: `translate(${x} ${y})` },
    disc(radius),
    label(0, radius * 0.21, node, { "font-size": radius * 0.62, "font-weight": 650 }),
    label(0, y < 0 ? -radius - 10 : radius + 20, ` ${words}`, { class: "remark" }),
  );
}

const disc = (r) => [svg("circle", { class: "focus", r: r + 5 }), svg("circle", { class: "disc", r })];

function stateOf({ node, report }) {
  if (isPaused(node)) return ["slow", allLinks(node, "cut") ? "paused, cut off" : "paused"];
  if (!report) return ["cut", "no answer"];
  if (allLinks(node, "cut")) return ["cut", "cut off"];
  if (!workload.stream) return ["working", ""];
  if (node === workload.writer) return ["working", "writer"];
  return workload.readers.includes(node) ? ["working", "reader"] : ["unused", ""];
}
