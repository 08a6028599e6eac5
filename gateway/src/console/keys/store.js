// Reads, writes and deletes one key. A write names the read that it is based on, so it replaces nothing else.
//
// Below `linearizable` the write has the read's context, and a value that came later stays as a sibling. At
// `linearizable` it has the read's version as a condition, and is refused if the key has changed.

import { Failure, json } from "../http.js";
import { base64, encoded } from "./bytes.js";
import { areSame, valueOf } from "./contents.js";

/**
 * @typedef {import("./contents.js").Value} Value
 * @typedef {{ bucket: string, key: Uint8Array, level: string }} Place A key, and the level at which to ask for it.
 * @typedef {{ values: Value[], context: string, token?: string, level: string }} Read
 * @typedef {{ bytes: Uint8Array, content_type?: string, expires_ms?: number, ttl?: string }} Written
 */

/** Nothing was written, because the key is no longer as the user has seen it. */
export class Changed extends Error {}

/** @param {unknown} error */
export const isUnmet = (error) => error instanceof Failure && error.status === 412;

/** A browser resolves these names in a path, even if they are encoded. @param {Uint8Array} key */
export const hasPath = (key) => !["", ".", ".."].includes(encoded(key));

/** @param {Place} place */
export const pathOf = ({ bucket, key }) => `${bucket}/${encoded(key)}`;

/**
 * @param {string} address
 * @param {unknown} body
 */
export function post(address, body, { onlyReads = false } = {}) {
  const headers = { "Content-Type": "application/json" };
  return json(address, { method: "POST", headers, body: JSON.stringify(body), onlyReads });
}

/**
 * Runs a batch of one operation. Unlike `/v1/kv`, a batch answers in one form for no value, one value and siblings.
 * @param {Place} place
 * @param {{ op: string } & Record<string, unknown>} fields
 */
async function run({ bucket, key, level }, fields) {
  const operations = [{ bucket, key_base64: base64(key), level, ...fields }];
  const [result] = (await post("/v1/batch", { operations }, { onlyReads: fields.op === "get" })).results;
  if (result.problem) throw new Failure(result.problem);
  return result;
}

/**
 * @param {Place} place
 * @returns {Promise<Read>}
 */
export async function read(place) {
  const { siblings, context, token } = await run(place, { op: "get" });
  const values = siblings.map((/** @type {unknown} */ stored) => valueOf(stored, place.key));
  return { values, context, token, level: place.level };
}

/**
 * Replaces the values of the read `seen`. Without `written`, deletes them.
 * @param {Place} place
 * @param {Read} seen
 * @param {Written} [written]
 */
export async function replace(place, seen, written) {
  const { bytes, ...options } = written ?? {};
  const change = bytes ? { op: "put", value_base64: base64(bytes), ...options } : { op: "delete" };
  const basis = place.level === "linearizable" ? { if_match: await versionOf(place, seen) } : { context: seen.context };
  await run(place, { ...change, ...basis }).catch((error) => {
    throw isUnmet(error) ? new Changed() : error;
  });
}

/**
 * A read at a lower level has no version. The current version will do, if the key still has the same values.
 * @param {Place} place
 * @param {Read} seen
 */
async function versionOf(place, seen) {
  if (seen.token) return seen.token;
  const now = await read(place);
  if (!areSame(now.values, seen.values)) throw new Changed();
  return now.token;
}
