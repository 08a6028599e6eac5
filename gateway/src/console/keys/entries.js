// The entries of a collection or a log: their pages, their table, and the forms that add, edit and remove one.
/* global count, html */

import { Failure, json } from "../http.js";
import { button, note } from "../parts.js";
import { bytesOf, latin1, utf8 } from "./bytes.js";
import { add, change, remove } from "./commands.js";
import { KINDS } from "./contents.js";
import { lineField, textField, typedBytes } from "./form.js";
import { Pager, ROWS_PER_PAGE } from "./pager.js";
import { pathOf } from "./store.js";
import { block, inline, spelled } from "./text.js";

/**
 * @typedef {import("./commands.js").Entry} Entry
 * @typedef {import("./form.js").Draft} Draft
 * @typedef {import("./opened.js").Opened} Opened
 * @typedef {{ kind: string, pager: Pager<Entry>, value: import("./contents.js").Value, isStream: boolean }} Entries
 */

/** A Redis stream is stored as a hash that has this field. An edit of its fields would break the stream. */
const STREAM_FIELD = "\0quorate stream";
const MOVED = "Your entry has moved or changed. Copy your text, cancel, and edit it anew. This index now holds";
const GONE = "Your entry is no longer on this page. If it was removed, copy your text, cancel, and add it anew.";

/**
 * The entries of what was read, at the same page as before. Plain values and siblings have none.
 * @param {Opened} opened
 * @param {import("./contents.js").Value[]} values
 * @returns {Entries | null}
 */
export function entriesOf(opened, [value, ...others]) {
  if (!value || others.length > 0 || value.kind === "value") return null;
  if (opened.entries?.kind === value.kind) return Object.assign(opened.entries, { value });
  const fetchPage = value.kind === "log" ? logPage : collectionPage;
  /** @type {Pager<Entry>} */
  const pager = new Pager((cursor) => fetchPage(opened, entries, cursor));
  const entries = { kind: value.kind, value, pager, isStream: false };
  return entries;
}

/** A list's cursor is `list..INDEX.ANCHOR`. The anchor finds the place again after pushes and pops. */
const LIST_CURSOR = /^(list\.\.(\d+))(\..+)?$/;

/**
 * @param {Opened} opened
 * @param {Entries} entries
 * @param {string} cursor
 * @returns {Promise<{ rows: Entry[], next?: string }>}
 */
async function collectionPage(opened, entries, cursor) {
  const query = `level=${opened.level}&limit=${ROWS_PER_PAGE}${cursor && `&cursor=${cursor}`}`;
  let page;
  try {
    page = await json(`/v1/entries/${pathOf(opened)}?${query}`);
  } catch (error) {
    // If the entries of the anchor are gone, the same index is the nearest place.
    const [, byIndex, , anchor] = cursor.match(LIST_CURSOR) ?? [];
    if (anchor && error instanceof Failure && error.status === 409) return collectionPage(opened, entries, byIndex);
    throw error;
  }
  const first = Number(page.next?.match(LIST_CURSOR)?.[2] ?? page.count) - page.entries.length;
  /** @type {Entry[]} */
  const rows = page.entries.map((/** @type {any} */ entry, /** @type {number} */ at) => (
    { name: bytesOf(entry, "name"), value: bytesOf(entry, "score" in entry ? "score" : "value"), index: first + at }
  ));
  if (!cursor) entries.isStream = rows.some(({ name }) => latin1(name) === STREAM_FIELD);
  return { rows, next: page.next };
}

/**
 * A log's cursor is a position. One answer ends with the chunk that it comes from, so a page may take two.
 * @param {Opened} opened
 * @param {Entries} entries
 * @param {string} cursor
 */
async function logPage(opened, { value: { log, count: length = 0 } }, cursor) {
  const first = log?.first ?? 0;
  const from = Math.max(Number(cursor), first);
  const end = Math.min(from + ROWS_PER_PAGE, first + length);
  /** @type {Entry[]} */
  const rows = [];
  while (from + rows.length < end) {
    const { entries } = await json(`/v1/log/${pathOf(opened)}?level=${opened.level}&from=${from + rows.length}`);
    if (entries.length === 0) break;
    for (const entry of entries.slice(0, end - from - rows.length)) {
      rows.push({ name: new Uint8Array(), value: bytesOf(entry, "value"), index: from + rows.length });
    }
  }
  return { rows, next: end < first + length ? `${from + rows.length}` : undefined };
}

/**
 * @param {Entries} entries
 * @param {boolean} disabled
 */
export function entryTable({ kind, pager, isStream }, disabled) {
  const { name, value } = KINDS[kind];
  const tool = (/** @type {string} */ text, /** @type {string} */ action, /** @type {number} */ at) =>
    button(text, action, { id: `${action}-${at}`, value: at, disabled, "aria-describedby": `entry-${at}` });
  const row = (/** @type {Entry} */ entry, /** @type {number} */ at) => html("tr", {},
    html("th", { id: `entry-${at}`, scope: "row" }, name ? inline(entry.name) : count(entry.index)),
    value && html("td", {}, block(entry.value)),
    !isStream && html("td", { class: "tools" },
      value && kind !== "log" && tool("Edit", "editEntry", at),
      tool(kind === "log" ? "Trim" : "Remove", "removeEntry", at),
    ),
  );
  const actions = !isStream && html("span", { class: "unseen" }, "Actions");
  const heads = [name ?? (kind === "log" ? "Position" : "Index"), value, actions];
  return [
    isStream && note("This hash holds a Redis stream. Change it with `XADD` and `XDEL`."),
    pager.controls("entries", "turnEntries"),
    html("table", { id: "entries", class: kind },
      html("thead", {}, html("tr", {}, heads.filter(Boolean).map((head) => html("th", {}, head)))),
      html("tbody", {}, pager.page?.rows.map(row)),
    ),
  ];
}

/**
 * The fields for the name and the value of an entry, as far as its kind has them.
 * @param {Draft} draft
 * @param {string} kind
 */
export function entryFields(draft, kind, takesFocus = true) {
  const { name } = KINDS[kind];
  const nameField = name && lineField(draft, "name", name, { "data-first": takesFocus });
  return [nameField, valueField(draft, kind, takesFocus && !name)];
}

/**
 * @param {Draft} draft
 * @param {string} kind
 * @param {boolean} takesFocus
 */
function valueField(draft, kind, takesFocus) {
  if (kind === "zset") return lineField(draft, "score", "Score", { required: true, "data-first": takesFocus });
  return kind !== "set" && textField(draft, "value", "Value", { "data-first": takesFocus });
}

/**
 * @param {Draft} draft
 * @param {string} kind
 */
export function typedEntry(draft, kind) {
  const value = kind === "zset" ? utf8(draft.typed.score.trim()) : typedBytes(draft, "value");
  return { name: typedBytes(draft, "name"), value };
}

/**
 * @param {string} kind
 * @param {Entry} entry
 */
const nameOf = (kind, { name, index }) => (KINDS[kind].name ? inline(name, 120) : `entry ${count(index)}`);

/**
 * @param {Entries} entries
 * @returns {Draft}
 */
export function adding({ kind }) {
  return {
    opener: "add",
    title: KINDS[kind].name ? "Add an entry" : "Add an entry at the end",
    verb: "Add",
    typed: {},
    isLinearizable: !["set", "list"].includes(kind),
    view: (draft) => entryFields(draft, kind),
    write: (place, draft) => add(place, kind, typedEntry(draft, kind)).then(() => "Added."),
  };
}

/**
 * @param {Opened} opened
 * @param {number} at The row on the page.
 * @returns {Draft}
 */
export function editingEntry(opened, at) {
  const { kind, pager } = /** @type {Entries} */ (opened.entries);
  const entry = /** @type {Entry} */ (pager.page?.rows[at]);
  const isIt = (/** @type {Entry} */ { name, index }) =>
    (kind === "list" ? index === entry.index : latin1(name) === latin1(entry.name));
  // A later read may find another value here. The form shows that value, because a write then replaces it. But in a
  // list that may be another entry, which has moved to this index, so a write never replaces it.
  const found = () => (opened.entries?.kind === kind ? opened.entries.pager.page?.rows.find(isIt) : undefined);
  const shown = () => found() ?? entry;
  const hasChanged = () => latin1(shown().value) !== latin1(entry.value);
  const replaced = () => (kind === "list" ? entry : shown());
  const now = kind === "list" ? MOVED : "The entry now holds";
  const { text, isEscaped } = spelled(entry.value);
  return {
    opener: `editEntry-${at}`,
    title: ["Edit ", nameOf(kind, entry)],
    verb: "Save",
    typed: { value: text, score: text },
    isEscaped,
    isLinearizable: true,
    view: (draft) => [
      !found() && html("div", { id: "draft-now" }, html("small", {}, GONE)),
      hasChanged() && html("div", { id: "draft-now" }, html("small", {}, now), block(shown().value)),
      valueField(draft, kind, true),
    ],
    write: (place, draft) => change(place, kind, replaced(), typedEntry(draft, kind).value).then(() => "Saved."),
  };
}

/**
 * @param {Entries} entries
 * @param {number} at The row on the page.
 * @returns {Draft}
 */
export function removingEntry({ kind, pager }, at) {
  const entry = /** @type {Entry} */ (pager.page?.rows[at]);
  const isLog = kind === "log";
  return {
    opener: `removeEntry-${at}`,
    title: ["Remove ", nameOf(kind, entry), isLog ? " and all entries before it?" : "?"],
    verb: isLog ? "Trim the log" : "Remove the entry",
    typed: {},
    isQuestion: true,
    isLinearizable: kind !== "set",
    view: () => kind !== "set" && block(entry.value),
    write: (place) => remove(place, kind, entry).then(() => (isLog ? "Trimmed." : "Removed.")),
  };
}
