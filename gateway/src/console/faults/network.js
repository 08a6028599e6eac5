// The active faults, and changing them. The API has a link for each direction; a click changes both.

import { json, request } from "../http.js";
import { live, nodeNames } from "../live.js";
import { markEvent } from "./workload.js";

/** As long as the time between two writes of the workload, so that a replica behind the link always misses one. */
export const DELAY_MS = 200;
export const PAUSE_MS = 5000;

let links = [];
/** When the pauses end that this page has asked for. */
const pausedUntil = new Map();
let lastCall = Promise.resolve();

export const isPaused = (node) => pausedUntil.get(node) > performance.now();
export const pairs = () => nodeNames().flatMap((node, index, all) => all.slice(index + 1).map((peer) => [node, peer]));

/** The link between two nodes. Its `state` is cut, slow or working: the worse of its two directions. */
export function between(node, peer) {
  const both = links.filter(({ from, to }) => (from === node && to === peer) || (from === peer && to === node));
  const cuts = both.filter(({ cut }) => cut).length;
  const delayMs = Math.max(0, ...both.map((link) => link.delay_ms));
  return { state: cuts > 0 ? "cut" : delayMs > 0 ? "slow" : "working", isOneWay: cuts === 1, delayMs };
}

export const regionNames = () => [...new Set(live.cluster.nodes.flatMap(({ region }) => region ?? []))];
export const nodesIn = (region) => live.cluster.nodes.filter((it) => it.region === region).map(({ node }) => node);

/** The links between these nodes and all others. */
export const linksOut = (nodes) => pairs().filter(([node, peer]) => nodes.includes(node) !== nodes.includes(peer));

/** Whether there are links, and all are in this state. */
export const allAre = (chosen, state) => chosen.length > 0 && chosen.every((pair) => between(...pair).state === state);

export const allLinks = (node, state) => allAre(linksOut([node]), state);

/** Calls take turns, so that an old answer never replaces a new one. Gives the nodes that did not answer. */
function call(options) {
  const send = async () => {
    const { links: told, silent } = await json("/v1/faults", options);
    links = [...told, ...links.filter(({ from }) => silent.includes(from))];
    return silent;
  };
  lastCall = lastCall.then(send, send);
  return lastCall;
}

async function change(words, options) {
  const silent = await call(options);
  markEvent(words);
  if (silent.length > 0) throw new Error(`${listed(silent)} did not answer. Links from there may not have changed.`);
}

/** Not during a pause: the call would wait for the paused node, and the user's next click behind it. */
export async function refresh() {
  if (live.cluster.faults_enabled && !nodeNames().some(isPaused)) await call();
}

/** Puts one link, or all that leave a node or a region, into a state. Mends them if they are in it already. */
export function toggle(state, { node, peer, region }) {
  const chosen = peer ? [[node, peer]] : linksOut(region ? nodesIn(region) : [node]);
  const mends = allAre(chosen, state);
  const body = chosen.flatMap((pair) => [pair, pair.toReversed()]).map(([from, to]) => {
    if (state === "slow") return { from, to, delay_ms: mends ? 0 : DELAY_MS };
    return { ...links.find((link) => link.from === from && link.to === to), from, to, cut: !mends };
  });
  const options = { method: "PUT", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  return change(`${mends ? "mend" : state} ${peer ? `${node}–${peer}` : region ?? node}`, options);
}

export function heal() {
  return change("heal", { method: "DELETE" });
}

export async function pause(node) {
  await request(`/v1/faults/pause?node=${node}&ms=${PAUSE_MS}`, { method: "POST" });
  pausedUntil.set(node, performance.now() + PAUSE_MS);
  markEvent(`pause ${node}`);
}
