// Tells what a stored value is: a plain value, a collection or a log. The API shows each of them as bytes.
/* global count */

import { size } from "../parts.js";
import { bytesOf, fromLatin1, latin1 } from "./bytes.js";

/**
 * @typedef {object} Value One of a key's siblings.
 * @property {string} kind A name in `KINDS`.
 * @property {Uint8Array} bytes
 * @property {string} dot
 * @property {string} [content_type]
 * @property {number} [written_ms]
 * @property {number} [expires_ms]
 * @property {number} size In bytes.
 * @property {number} [count] How many entries a collection or a log has.
 * @property {Uint8Array[][]} [rows] The entries of a collection, unless it is too large for one value.
 * @property {{ first: number, hasChunks: boolean }} [log] The first position, and whether other keys hold entries.
 */

/** For each kind: its name for people, and the labels of an entry's name and value. */
export const KINDS = /** @type {Record<string, { title: string, name?: string, value?: string }>} */ ({
  value: { title: "value", value: "Value" },
  hash: { title: "hash", name: "Field", value: "Value" },
  set: { title: "set", name: "Member" },
  zset: { title: "sorted set", name: "Member", value: "Score" },
  list: { title: "list", value: "Value" },
  log: { title: "log", value: "Value" },
});

export const COLLECTION_TYPE = "application/vnd.quorate.";
const LOG_MAGIC = "\0quorate-log\0";
/** A key in which a log keeps older entries. Its value begins like that of a log. */
const LOG_CHUNK = /\/log\/[\d.]+\/\d+$/;

/**
 * @param {any} stored A sibling, as the API gives it.
 * @param {Uint8Array} key
 * @returns {Value}
 */
export function valueOf(stored, key) {
  const { dot, content_type, written_ms, expires_ms } = stored;
  const bytes = bytesOf(stored, "value");
  const plain = { kind: "value", bytes, size: bytes.length, dot, content_type, written_ms, expires_ms };
  const kind = content_type?.startsWith(COLLECTION_TYPE) && content_type.slice(COLLECTION_TYPE.length);
  if (kind === "outline+json") {
    const outline = JSON.parse(stored.value);
    return { ...plain, kind: outline.type, count: outline.entries, size: outline.bytes };
  }
  if (["hash", "set", "zset", "list"].includes(kind)) {
    const rows = rowsOf(bytes, KINDS[kind].name && KINDS[kind].value ? 2 : 1);
    return { ...plain, kind, count: rows.length, rows };
  }
  const isLog = latin1(bytes.subarray(0, LOG_MAGIC.length)) === LOG_MAGIC && !LOG_CHUNK.test(latin1(key));
  return isLog ? { ...plain, ...logOf(bytes) } : plain;
}

/**
 * Splits netstrings, as in `4:milk,1:3,`, into entries of `width` words.
 * @param {Uint8Array} bytes
 * @param {number} width
 */
function rowsOf(bytes, width) {
  const [text, rows] = [latin1(bytes), /** @type {Uint8Array[][]} */ ([])];
  for (let at = 0, words = 0, colon; (colon = text.indexOf(":", at)) > 0; words++) {
    const end = colon + 1 + Math.abs(Number(text.slice(at, colon)));
    if (!(end < text.length)) break;
    if (words % width === 0) rows.push([]);
    rows.at(-1)?.push(bytes.subarray(colon + 1, end));
    at = end + 1;
  }
  return rows;
}

/** @param {Uint8Array[]} words */
export const netstrings = (words) => fromLatin1(words.map((word) => `${word.length}:${latin1(word)},`).join(""));

/** Reads the varints that begin a `Tail` of protocol/src/transaction/log.rs. @param {Uint8Array} bytes */
function logOf(bytes) {
  const varints = latin1(bytes.subarray(LOG_MAGIC.length, 128)).match(/[\x80-\xff]*[^\x80-\xff]/g) ?? [];
  const numbers = varints.map((it) => fromLatin1(it).reduceRight((sum, byte) => sum * 128 + (byte & 127), 0));
  // The first five numbers are the log's id.
  const [, first, start, held] = numbers.slice(5);
  if (held === undefined) return {};
  return { kind: "log", count: start + held - first, log: { first, hasChunks: first < start } };
}

/** As in "hash of 2 entries, 16 B". @param {Value} value */
export function summary({ kind, count: entries, size: bytes }) {
  if (entries === undefined) return size(bytes);
  const words = `${KINDS[kind].title} of ${count(entries)} ${entries === 1 ? "entry" : "entries"}`;
  return kind === "log" ? words : `${words}, ${size(bytes)}`;
}

/**
 * Whether two lists of siblings look the same to a reader.
 * @param {Value[]} these
 * @param {Value[]} those
 */
export function areSame(these, those) {
  /** @param {Value} a @param {Value} b */
  const isSame = (a, b) => a.content_type === b.content_type && a.expires_ms === b.expires_ms &&
    a.bytes.length === b.bytes.length && a.bytes.every((byte, at) => byte === b.bytes[at]);
  return these.length === those.length && these.every((value, at) => isSame(value, those[at]));
}
