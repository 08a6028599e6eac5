// Shows what each replica of a key holds, side by side.
/* global count, html */

import { badge, button, empty, note } from "../parts.js";
import { areSame, summary, valueOf } from "./contents.js";
import { block, inline, spelled } from "./text.js";

/**
 * @typedef {import("./contents.js").Value} Value
 * @typedef {{ node: string, values?: Value[], trouble?: string }} Replica It has no values if it did not answer.
 * @typedef {{ partition: number, replicas: Replica[] }} Held
 */

const BYTES_FOLDED_MAX = 2000;
const ROWS_FOLDED_MAX = 5;
/** Each replica is drawn every second. The table of a read has all entries. */
const ROWS_MAX = 500;

/**
 * @param {{ partition: number, replicas: { node: string, siblings?: unknown[], trouble?: string }[] }} answer
 * @param {Uint8Array} key
 * @returns {Held}
 */
export function heldOf({ partition, replicas }, key) {
  const sorted = replicas.toSorted((a, b) => a.node.localeCompare(b.node, "en", { numeric: true }));
  const parsed = sorted.map(({ siblings, ...rest }) => ({ ...rest, values: siblings?.map((it) => valueOf(it, key)) }));
  return { partition, replicas: parsed };
}

/** @param {Held} held */
const answersOf = ({ replicas }) => replicas.flatMap(({ values }) => (values ? [values] : []));

/** @param {Value[][]} answers */
function differ([first, ...others]) {
  const dots = (/** @type {Value[]} */ values) => values.map(({ dot }) => dot).sort().join();
  return others.some((values) => dots(values) !== dots(first) || !areSame(values, first));
}

/** Whether all replicas have answered, and hold the same. @param {Held} held */
export const agree = (held) => answersOf(held).length === held.replicas.length && !differ(answersOf(held));

/**
 * Whether all the replicas that have answered hold something else.
 * @param {Held} held
 * @param {Value[]} values
 */
export function noneHolds(held, values) {
  return answersOf(held).length > 0 && !answersOf(held).some((it) => areSame(it, values));
}

/** @param {Held} held */
export function agreement(held) {
  const answers = answersOf(held);
  if (differ(answers)) return badge("doubt", "replicas differ");
  if (!agree(held)) return badge("doubt", `${answers.length} of ${held.replicas.length} answered`);
  return answers[0].length > 1 ? badge("doubt", `${answers[0].length} siblings`) : badge("kept", "replicas agree");
}

/** The lines of small print below a value. @param {Value} value */
export function facts(value) {
  const time = (/** @type {string} */ word, ms = 0) => ms && `${word} ${new Date(ms).toLocaleString()}`;
  const small = (/** @type {unknown[]} */ ...all) => html("small", {}, all.filter(Boolean).join(" · "));
  return [
    small(summary(value), value.kind === "value" && value.content_type, `dot ${value.dot}`),
    small(time("written", value.written_ms), time("expires", value.expires_ms)),
  ];
}

/**
 * A value as text, or a collection with one entry in each line.
 * @param {Value} value
 * @param {boolean} isWhole
 */
export function content(value, isWhole) {
  if (value.kind === "value" && isWhole) return block(value.bytes);
  const bytesMax = isWhole ? Infinity : BYTES_FOLDED_MAX;
  const pre = (/** @type {unknown} */ text, isEscaped = false) =>
    html("pre", { class: `value${isEscaped ? " escaped" : ""}`, tabindex: 0 }, text);
  if (value.kind === "value") {
    const { text, isEscaped } = spelled(value.bytes, { bytesMax });
    return pre(text, isEscaped);
  }
  if (!value.rows) return pre(summary(value));
  const rows = value.rows.slice(0, isWhole ? ROWS_MAX : ROWS_FOLDED_MAX);
  const lines = rows.map((words, row) => [
    row > 0 && "\n",
    words.map((word, at) => [at > 0 && ": ", inline(word, bytesMax)]),
  ]);
  const more = value.rows.length - rows.length;
  return pre([lines, more > 0 && `\nand ${count(more)} more`]);
}

/** @param {Value} value */
function isLong({ kind, bytes, rows }) {
  return kind !== "log" && (bytes.length > BYTES_FOLDED_MAX || (rows?.length ?? 0) > ROWS_FOLDED_MAX);
}

/** @param {import("./opened.js").Opened} opened */
export function replicas({ held, lookTrouble, unfolded }) {
  const dots = [...new Set(held ? answersOf(held).flat().map(({ dot }) => dot) : [])];
  const card = (/** @type {Value} */ value) => html("div", { class: "card" },
    content(value, unfolded.has(value.dot)),
    facts(value),
    isLong(value) && button(unfolded.has(value.dot) ? "Show less" : "Show more", "unfold", { value: value.dot }),
  );
  // A value has the same column in the row of each replica.
  const row = (/** @type {Replica} */ { node, values = [], trouble }) => {
    const column = (/** @type {string} */ dot) =>
      values.filter((it) => it.dot === dot).map(card)[0] ?? empty(`Does not hold ${dot}.`);
    return html("div", { class: "copy", id: `copy-${node}` },
      html("h3", {}, node),
      html("div", { class: "cards" }, values.length > 0 ? dots.map(column) : empty(trouble ?? "No value.")),
    );
  };
  return (held || lookTrouble) && html("section", { id: "replicas" },
    html("h2", {}, "On each replica"),
    lookTrouble && html("p", { class: "alarm" }, lookTrouble),
    held && [note(`Partition ${held.partition}, as it is right now. Looking repairs nothing.`), held.replicas.map(row)],
  );
}
