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
export const peersOf = (node) => nodeNames().filter((peer) => peer !== node);
export const pairs = () => nodeNames().flatMap((node, index, all) => all.slice(index + 1).map((peer) => [node, peer]));

/** The link between two nodes. Its `state` is cut, slow or working: the worse of its two directions. */
export function between(node, peer) {
  const both = links.filter(({ from, to }) => (from === node && to === peer) || (from === peer && to === node));
  const cuts = both.filter(({ cut }) => cut).length;
  const delayMs = Math.max(0, ...both.map((link) => link.delay_ms));
  return { state: cuts > 0 ? "cut" : delayMs > 0 ? "slow" : "working", isOneWay: cuts === 1, delayMs };
}

/** Whether a node has links, and all are in this state. */
export function allLinks(node, state) {
  return peersOf(node).length > 0 && peersOf(node).every((peer) => between(node, peer).state === state);
}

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

/** Puts one link, or without `peer` all links of the node, into a state. Mends them if they are in it already. */
export function toggle(state, node, peer) {
  const mends = peer ? between(node, peer).state === state : allLinks(node, state);
  const body = (peer ? [peer] : peersOf(node)).flatMap((other) => [[node, other], [other, node]]).map(([from, to]) => {
    if (state === "slow") return { from, to, delay_ms: mends ? 0 : DELAY_MS };
    return { ...links.find((link) => link.from === from && link.to === to), from, to, cut: !mends };
  });
  const options = { method: "PUT", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  return change(`${mends ? "mend" : state} ${peer ? `${node}–${peer}` : node}`, options);
}

export function heal() {
  return change("heal", { method: "DELETE" });
}

export async function pause(node) {
  await request(`/v1/faults/pause?node=${node}&ms=${PAUSE_MS}`, { method: "POST" });
  pausedUntil.set(node, performance.now() + PAUSE_MS);
  markEvent(`pause ${node}`);
}
