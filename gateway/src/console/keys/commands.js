// Changes single entries of a collection or a log.
//
// A command has no context, so a merging `HSET` would replace a value that the user has not seen. Therefore whatever
// replaces an entry is linearizable: it compares the entry with the one that was shown, and then runs as a transaction
// on that version of the key. A change that can replace nothing runs at the chosen level.

import { base64, bytesOf, latin1 } from "./bytes.js";
import { Changed, isUnmet, post } from "./store.js";

/**
 * @typedef {import("./store.js").Place} Place
 * @typedef {{ name: Uint8Array, value: Uint8Array }} Words A sorted set has its score as `value`.
 * @typedef {Words & { index: number }} Entry The index counts only in a list or a log.
 * @typedef {[string, ...(string | number | Uint8Array)[]]} Command Its name and its arguments, without the key.
 */

/** How often a change begins again because other entries of the key have changed. */
const TRIES_MAX = 5;
/** The most entries that a transaction can push onto a list. */
const MOVED_MAX = 10_000;

/**
 * @param {Place} place
 * @param {Command} command
 */
function wordsOf({ key }, [name, ...rest]) {
  return [name, key, ...rest].map((word) => (word instanceof Uint8Array ? { base64: base64(word) } : word));
}

/** @param {any} said A text in the answer to a command. */
const bytesSaid = (said) => bytesOf(said.base64 ? { word_base64: said.base64 } : { word: String(said) }, "word");

/**
 * @param {Place} place
 * @param {Command} command
 */
async function run(place, command, door = "command") {
  return (await post(`/v1/${door}?bucket=${place.bucket}&level=${place.level}`, wordsOf(place, command))).result;
}

/**
 * Answers a reading command, with the key's version as `token`.
 * @param {Place} place
 * @param {Command} command
 */
function preview(place, command) {
  return post(`/v1/preview?bucket=${place.bucket}`, { command: wordsOf(place, command) }, { onlyReads: true });
}

/**
 * @param {Place} place
 * @param {object[]} steps
 */
function transaction({ bucket, key }, steps) {
  const operations = steps.map((step) => ({ key_base64: base64(key), ...step }));
  return post(`/v1/transaction?bucket=${bucket}`, { operations });
}

/**
 * Runs the commands that `plan` gives, if the entry is still as it was shown.
 * @param {Place} place
 * @param {string} kind
 * @param {Entry} entry
 * @param {() => Command[] | Promise<Command[]>} plan
 */
async function ifUnchanged(place, kind, { name, value, index }, plan) {
  /** @type {Command} */
  const look = kind === "list" ? ["LINDEX", index] : [kind === "hash" ? "HGET" : "ZSCORE", name];
  for (let tries = 0; tries < TRIES_MAX; tries++) {
    const { result, token } = await preview(place, look);
    if (result === null || latin1(bytesSaid(result)) !== latin1(value)) throw new Changed();
    const steps = (await plan()).map((command) => ({ op: "command", command: wordsOf(place, command) }));
    try {
      return await transaction(place, [{ op: "check", if_match: token }, ...steps]);
    } catch (error) {
      if (!isUnmet(error)) throw error;
    }
  }
  throw new Error("Others keep changing the key. Nothing was written.");
}

/**
 * Adds an entry, unless its name is taken.
 * @param {Place} place
 * @param {string} kind
 * @param {Words} entry
 */
export async function add(place, kind, { name, value }) {
  if (kind === "log") return run(place, ["push", value], "change");
  /** @type {Record<string, Command>} */
  const commands = {
    hash: ["HSETNX", name, value],
    set: ["SADD", name],
    zset: ["ZADD", "NX", value, name],
    list: ["RPUSH", value],
  };
  if ((await run(place, commands[kind])) === 0) throw new Error("This entry exists already, and stays as it is.");
}

/**
 * @param {Place} place
 * @param {string} kind
 * @param {Entry} entry
 * @param {Uint8Array} value
 */
export function change(place, kind, entry, value) {
  const { name, index } = entry;
  /** @type {Record<string, Command>} */
  const commands = { hash: ["HSET", name, value], zset: ["ZADD", value, name], list: ["LSET", index, value] };
  return ifUnchanged(place, kind, entry, () => [commands[kind]]);
}

/**
 * Removes an entry. Of a log, also all entries before it.
 * @param {Place} place
 * @param {string} kind
 * @param {Entry} entry
 */
export function remove(place, kind, entry) {
  if (kind === "log") return run(place, ["trim", entry.index + 1], "change");
  if (kind === "set") return run(place, ["SREM", entry.name]);
  if (kind === "list") return ifUnchanged(place, kind, entry, () => cutOut(place, entry.index));
  return ifUnchanged(place, kind, entry, () => [[kind === "hash" ? "HDEL" : "ZREM", entry.name]]);
}

/**
 * No command removes by index, and `LREM` may hit an equal value elsewhere. So these commands cut the list from its
 * nearer end through the entry, and push the other entries back.
 * @param {Place} place
 * @param {number} index
 * @returns {Promise<Command[]>}
 */
async function cutOut(place, index) {
  const behind = (await preview(place, ["LLEN"])).result - index - 1;
  const [isFront, moved] = [index <= behind, Math.min(index, behind)];
  if (moved >= MOVED_MAX) throw new Error("This entry is too far from both ends of the list. Remove it with LREM.");
  /** @type {Command} */
  const cut = isFront ? ["LTRIM", index + 1, -1] : ["LTRIM", 0, index - 1];
  if (moved <= 0) return [cut];
  const others = (await preview(place, isFront ? ["LRANGE", 0, index - 1] : ["LRANGE", index + 1, -1])).result;
  return [cut, isFront ? ["LPUSH", ...others.map(bytesSaid).reverse()] : ["RPUSH", ...others.map(bytesSaid)]];
}

/**
 * Begins a log, if the key has no value.
 * @param {Place} place
 * @param {Uint8Array} value
 */
export async function beginLog(place, value) {
  await transaction(place, [{ op: "push", value_base64: base64(value), if_none_match: "*" }]).catch((error) => {
    throw isUnmet(error) ? new Changed() : error;
  });
}
