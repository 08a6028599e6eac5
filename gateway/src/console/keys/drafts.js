// The forms that write a whole key: create, edit or merge, keep one sibling, and delete.
/* global html, plural */

import { live } from "../live.js";
import { note } from "../parts.js";
import { beginLog } from "./commands.js";
import { COLLECTION_TYPE, KINDS, areSame, netstrings, summary } from "./contents.js";
import { entryFields, typedEntry } from "./entries.js";
import { choiceField, lineField, textField, typedBytes } from "./form.js";
import { listOf } from "./list.js";
import { created } from "./opened.js";
import { content, facts } from "./replicas.js";
import { Changed, hasPath, pathOf, read, replace } from "./store.js";
import { inline, spelled } from "./text.js";

/**
 * @typedef {import("./contents.js").Value} Value
 * @typedef {import("./form.js").Draft} Draft
 * @typedef {import("./opened.js").Opened} Opened
 */

/** The read that the page shows at the moment of a write. @param {Opened} opened */
function shown({ seen }) {
  if (!seen) throw new Error("Read the key first.");
  return seen;
}

/**
 * @param {Draft} draft
 * @param {number[]} times The times of expiry that can be kept.
 */
function expiryFields(draft, times = []) {
  const kept = times.map((ms) => [`${ms}`, `as before, ${new Date(ms).toLocaleString()}`]);
  const ttl = { placeholder: "30s, 2h or 7d", required: true };
  return [
    choiceField(draft, "expiry", "Expires", [...kept, ["never", "never"], ["after", "after a time"]]),
    draft.typed.expiry === "after" && lineField(draft, "ttl", "Time to live", ttl),
  ];
}

/** @param {number | undefined} expires_ms */
function unlessPast(expires_ms) {
  const isPast = expires_ms && expires_ms <= /** @type {any} */ (live.cluster).at_ms;
  if (isPast) throw new Error("The time of expiry has passed. Nothing was written.");
  return expires_ms;
}

/** @param {Draft} draft */
function typedExpiry({ typed }) {
  if (typed.expiry === "after") return { ttl: typed.ttl.trim() };
  return { expires_ms: unlessPast(Number(typed.expiry) || undefined) };
}

/** @param {Draft} draft */
function typedContent(draft) {
  const { kind = "value", type } = draft.typed;
  if (kind === "value") return { bytes: typedBytes(draft, "value"), content_type: type.trim() || undefined };
  const { name, value } = typedEntry(draft, kind);
  const words = [...(KINDS[kind].name ? [name] : []), ...(KINDS[kind].value ? [value] : [])];
  return { bytes: netstrings(words), content_type: COLLECTION_TYPE + kind };
}

/**
 * Creates the open key, or a key that the form names.
 * @param {Opened} opened
 * @returns {Draft}
 */
export function creating(opened) {
  const isNamed = hasPath(opened.key);
  const kinds = Object.entries(KINDS).map(([kind, { title }]) => [kind, title]);
  return {
    opener: isNamed ? "create" : "new",
    title: isNamed ? "Create the key" : `New key in ${opened.bucket}`,
    verb: "Create",
    typed: { kind: "value", type: "text/plain; charset=utf-8", expiry: "never" },
    leaves: 1,
    get isLinearizable() {
      return this.typed.kind === "log";
    },
    view: (draft) => [
      !isNamed && lineField(draft, "key", "Name of the key", { required: true, "data-first": true }),
      choiceField(draft, "kind", "Kind", kinds),
      entryFields(draft, draft.typed.kind, isNamed),
      draft.typed.kind === "value" && lineField(draft, "type", "Content type"),
      draft.typed.kind !== "log" && expiryFields(draft),
    ],
    async write(place, draft) {
      const target = isNamed ? place : { ...place, key: typedBytes(draft, "key") };
      await create(target, draft).catch((error) => {
        if (isNamed || !(error instanceof Changed)) throw error;
        throw new Error("This key exists already, and stays as it is. Open the key to edit it.");
      });
      listOf(place.bucket).learn(target.key, true);
      if (!isNamed && location.hash === `#keys/${place.bucket}`) {
        created.add(pathOf(target));
        location.hash = `keys/${pathOf(target)}`;
      }
      return "Created.";
    },
  };
}

/**
 * @param {import("./store.js").Place} place
 * @param {Draft} draft
 */
async function create(place, draft) {
  if (!hasPath(place.key)) throw new Error("A browser cannot ask for the names . and .., so use the command line.");
  if (draft.typed.kind === "log") return beginLog(place, typedBytes(draft, "value"));
  const written = { ...typedContent(draft), ...typedExpiry(draft) };
  const before = await read(place);
  if (before.values.length > 0) throw new Changed();
  await replace(place, before, written);
}

/** The newest content type and the latest expiry of some values, as the fields of a form. @param {Value[]} values */
function settingsOf(values) {
  const type = values.findLast(({ kind, content_type }) => kind === "value" && content_type)?.content_type ?? "";
  const latest = Math.max(...values.map(({ expires_ms }) => expires_ms ?? Infinity));
  return { type, expiry: Number.isFinite(latest) ? `${latest}` : "never" };
}

/** What a write would replace, for a form that began with something else. @param {Value[]} values */
function changeNotice(values) {
  const words = values.length > 0 ? "Saving replaces what the key holds now:" : "The key is gone. Saving creates it.";
  return html("div", { id: "draft-now" },
    html("small", {}, words),
    values.map((value) => [content(value, true), facts(value)]),
  );
}

/**
 * Edits a value, or merges siblings. The form begins with the newest value. A later read is shown above the button that
 * saves, and its content type and expiry go into the fields that the user has not changed.
 * @param {Opened} opened
 * @returns {Draft}
 */
export function editing(opened) {
  const { values } = shown(opened);
  const { text, isEscaped } = spelled(values.findLast(({ kind }) => kind === "value")?.bytes ?? new Uint8Array());
  const times = new Set(values.flatMap(({ expires_ms }) => expires_ms ?? []));
  /** @type {Record<string, string>} */
  let settings = settingsOf(values);
  const isMerge = values.length > 1;
  return {
    opener: "edit",
    title: isMerge ? `Merge ${plural(values.length, "sibling")}` : "Edit the value",
    verb: isMerge ? "Replace the siblings" : "Save",
    typed: { value: text, ...settings },
    isEscaped,
    leaves: 1,
    view: (draft) => [
      isMerge && note("The form begins with one sibling. Add what you need of the others: this value replaces all."),
      textField(draft, "value", isMerge ? "Merged value" : "Value", { "data-first": true }),
      lineField(draft, "type", "Content type"),
      expiryFields(draft, [...times].sort((a, b) => b - a)),
      opened.seen && !areSame(opened.seen.values, values) && changeNotice(opened.seen.values),
    ],
    follow(now) {
      if (now.length === 0) return;
      for (const { expires_ms } of now) if (expires_ms) times.add(expires_ms);
      const before = settings;
      settings = settingsOf(now);
      for (const name in settings) if (this.typed[name] === before[name]) this.typed[name] = settings[name];
    },
    async write(place, draft) {
      await replace(place, shown(opened), { ...typedContent(draft), ...typedExpiry(draft) });
      return "Saved.";
    },
  };
}

/**
 * Keeps one sibling, with its content type and expiry.
 * @param {Opened} opened
 * @param {number} index
 * @returns {Draft}
 */
export function keeping(opened, index) {
  const seen = shown(opened);
  const { bytes, content_type, expires_ms, dot } = seen.values[index];
  return {
    opener: `keep-${index}`,
    title: `Keep sibling ${index + 1}, and delete the ${seen.values.length > 2 ? "others" : "other"}?`,
    verb: "Keep it",
    typed: {},
    isQuestion: true,
    leaves: 1,
    view: () => note(`The value with the dot ${dot} keeps its content type and its expiry.`),
    async write(place) {
      await replace(place, seen, { bytes, content_type, expires_ms: unlessPast(expires_ms) });
      return "One value has replaced the siblings that were read.";
    },
  };
}

/**
 * @param {Opened} opened
 * @returns {Draft}
 */
export function deleting(opened) {
  const seen = shown(opened);
  const [{ kind, log }] = seen.values;
  const only = `a ${kind === "value" ? "value of " : ""}${summary(seen.values[0])}`;
  const what = seen.values.length > 1 ? plural(seen.values.length, "sibling") : only;
  return {
    opener: "delete",
    title: ["Delete ", inline(opened.key, 120), "?"],
    verb: "Delete",
    typed: {},
    isQuestion: true,
    leaves: 0,
    view: () => html("p", { class: "note" },
      `The key holds ${what}. A delete cannot be undone.`,
      log?.hasChunks && " The log's older entries lie in keys of their own, which stay unless you trim the log first.",
    ),
    async write(place) {
      await replace(place, seen);
      return "Deleted.";
    },
  };
}
