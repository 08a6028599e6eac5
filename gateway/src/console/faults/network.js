// The active faults, and changing them. The API has a link for each direction; a click changes both.

import { json, request } from "../http.js";
import { live, nodeNames } from "../live.js";
import { markEvent } from "./workload.js";

/** As long as the time between two writes of the workload, so that a replica behind the link always misses one. */
export const DELAY_MS = 200;
export const PAUSE_MS = 5000;
const ENDINGS = { cut: "mend", slow: "speed up" };

let links = [];
/** When the pauses end that this page has asked for. */
const pausedUntil = new Map();
let lastCall = Promise.resolve();

export const isPaused = (node) => pausedUntil.get(node) > performance.now();
export const pairs = () => nodeNames().flatMap((node, index, all) => all.slice(index + 1).map((peer) => [node, peer]));

/** The link between two nodes, by its worse direction. It can be both `cut` and `slow`; its `state` is then cut. */
export function between(node, peer) {
  const both = links.filter(({ from, to }) => (from === node && to === peer) || (from === peer && to === node));
  const cuts = both.filter(({ cut }) => cut).length;
  const delayMs = Math.max(0, ...both.map((link) => link.delay_ms));
  const [cut, slow] = [cuts > 0, delayMs > 0];
  return { cut, slow, state: cut ? "cut" : slow ? "slow" : "working", isOneWay: cuts === 1, delayMs };
}

export const regionNames = () => [...new Set(live.cluster.nodes.flatMap(({ region }) => region ?? []))];
export const nodesIn = (region) => live.cluster.nodes.filter((it) => it.region === region).map(({ node }) => node);

/** The links between these nodes and all others. */
export const linksOut = (nodes) => pairs().filter(([node, peer]) => nodes.includes(node) !== nodes.includes(peer));

/** Whether there are links, and all have this fault: cut or slow. */
export const allAre = (chosen, fault) => chosen.length > 0 && chosen.every((pair) => between(...pair)[fault]);

export const allLinks = (node, fault) => allAre(linksOut([node]), fault);

/** Calls take turns, so that an old answer never replaces a new one, and each change builds on the one before. */
function inTurn(work) {
  lastCall = lastCall.then(work, work);
  return lastCall;
}

/** Gives the nodes that did not answer. */
async function call(options) {
  const { links: told, silent } = await json("/v1/faults", options);
  links = [...told, ...links.filter(({ from }) => silent.includes(from))];
  return silent;
}

async function change(words, options) {
  const silent = await call(options);
  markEvent(words);
  if (silent.length > 0) throw new Error(`${listed(silent)} did not answer. Links from there may not have changed.`);
}

/** Not during a pause: the call would wait for the paused node, and the user's next click behind it. */
export async function refresh() {
  if (live.cluster.faults_enabled && !nodeNames().some(isPaused)) await inTurn(() => call());
}

/**
 * Adds a fault to one link, or to all that leave a node or a region. Ends the fault if they all have it already.
 * Their other fault stays.
 */
export function toggle(fault, { node, peer, region }) {
  const chosen = peer ? [[node, peer]] : linksOut(region ? nodesIn(region) : [node]);
  return inTurn(() => {
    const ends = allAre(chosen, fault);
    const body = chosen.flatMap((pair) => [pair, pair.toReversed()]).map(([from, to]) => {
      const link = links.find((it) => it.from === from && it.to === to) ?? { from, to };
      return fault === "cut" ? { ...link, cut: !ends } : { ...link, delay_ms: ends ? 0 : link.delay_ms || DELAY_MS };
    });
    const options = { method: "PUT", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
    return change(`${ends ? ENDINGS[fault] : fault} ${peer ? `${node}–${peer}` : region ?? node}`, options);
  });
}

export function heal() {
  return inTurn(() => change("heal", { method: "DELETE" }));
}

export async function pause(node) {
  await request(`/v1/faults/pause?node=${node}&ms=${PAUSE_MS}`, { method: "POST" });
  pausedUntil.set(node, performance.now() + PAUSE_MS);
  markEvent(`pause ${node}`);
}
