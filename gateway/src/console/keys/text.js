// Shows bytes as text that a person can read and edit, and turns such text into the same bytes again.
//
// Text of any script stays as it is. Bytes get escapes, as in `\r`, `\xff` or `\u{202e}`, if they are no UTF-8, or if
// they have a character that is invisible, turns the direction of text, or would be changed by a field of a form.
/* global html */

import { fromLatin1, hex, latin1, utf8 } from "./bytes.js";

/** @typedef {{ text: string, isEscaped: boolean }} Spelled */

const INVISIBLE = String.raw`[[\p{Cc}\p{Default_Ignorable_Code_Point}\p{Zl}\p{Zp}\uFFF9-\uFFFB]--[\n\t]]`;
/** Invisible characters that belong to the spelling of a word or an emoji. In a Latin word they only disguise it. */
const SPELLING = [
  String.raw`(?<=[^\p{ASCII}\p{sc=Latin}\p{sc=Greek}\p{sc=Cyrillic}\p{Z}${INVISIBLE}])` +
    String.raw`(?:\p{Variation_Selector}\u200D?|\u200C|\u200D|\u180E)`,
  String.raw`\uFE0F\u20E3`,
  String.raw`\u{1F3F4}[\u{E0061}-\u{E007A}]{4,6}\u{E007F}`,
].join("|");
const HIDDEN = new RegExp(`(${SPELLING})|${INVISIBLE}`, "gv");
/** What a single line cannot show. */
const BEYOND_LINE = /[\n\t]|^ | $/g;

/** @type {Record<string, string>} */
const SHORT = { "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t" };
const OF_SHORT = Object.fromEntries(Object.entries(SHORT).map(([character, escape]) => [escape, character]));

/** @param {string} character */
const byteEscape = (character) => SHORT[character] ?? `\\x${hex(character.charCodeAt(0))}`;
/** @param {string} character */
const escape = (character) =>
  (character < "\x80" ? byteEscape(character) : `\\u{${hex(character.codePointAt(0) ?? 0)}}`);

/**
 * @param {Uint8Array} bytes
 * @param {{ isLine?: boolean, bytesMax?: number }} [options]
 * @returns {Spelled}
 */
export function spelled(bytes, { isLine = false, bytesMax = Infinity } = {}) {
  const [head, isCut] = [bytes.subarray(0, bytesMax), bytes.length > bytesMax];
  const end = isCut ? "…" : "";
  const fitted = (/** @type {string} */ text) => (isLine ? text.replace(BEYOND_LINE, escape) : text);
  let plain;
  try {
    plain = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(head, { stream: isCut });
  } catch {
    return { text: fitted(latin1(head).replace(/[^ -~]|\\/g, byteEscape)) + end, isEscaped: true };
  }
  const doubled = plain.replaceAll("\\", "\\\\");
  const text = fitted(doubled.replace(HIDDEN, (found, spelling) => spelling ?? escape(found)));
  return text === doubled ? { text: plain + end, isEscaped: false } : { text: text + end, isEscaped: true };
}

/** The bytes of typed text. @param {Spelled} typed */
export function unspelled({ text, isEscaped }) {
  if (!isEscaped) return utf8(text);
  const bytes = (/** @type {string} */ found, /** @type {string} */ byte, /** @type {string} */ point) => {
    if (byte) return String.fromCharCode(parseInt(byte, 16));
    const character = point && parseInt(point, 16) <= 0x10ffff ? String.fromCodePoint(parseInt(point, 16)) : "";
    if (character && character.isWellFormed()) return latin1(utf8(character));
    if (found in OF_SHORT) return OF_SHORT[found];
    throw new Error(`${found} is no escape. Write \\\\ for a backslash, or \\n, \\r, \\t, \\xff or \\u{feff}.`);
  };
  return fromLatin1(latin1(utf8(text)).replace(/\\(?:x(\p{AHex}{2})|u\{(\p{AHex}{1,6})\}|[ -~]?)/gu, bytes));
}

/** A key or a name within a line. Its direction does not reach its neighbours. @param {Uint8Array} bytes */
export function inline(bytes, bytesMax = Infinity) {
  const { text, isEscaped } = spelled(bytes, { isLine: true, bytesMax });
  if (!text) return html("i", { class: "none" }, "empty");
  return html("bdi", { class: `value${isEscaped ? " escaped" : ""}` }, text);
}

/** A value may have 1 MiB, and the page is drawn every second. @type {WeakMap<Uint8Array, Spelled>} */
const spelledBefore = new WeakMap();

/** A whole value. A long one scrolls. @param {Uint8Array} bytes */
export function block(bytes) {
  const whole = spelledBefore.get(bytes) ?? spelled(bytes);
  spelledBefore.set(bytes, whole);
  const mayScroll = whole.text.length > 40 || whole.text.includes("\n");
  return html("pre", { class: `value${whole.isEscaped ? " escaped" : ""}`, tabindex: mayScroll && 0 }, whole.text);
}
