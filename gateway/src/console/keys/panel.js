// Draws the open key: its name, the buttons, the form, what was read, and the replicas.
/* global html */

import { badge, button, empty, note } from "../parts.js";
import { encoded } from "./bytes.js";
import { entryTable } from "./entries.js";
import { form } from "./form.js";
import { agree, agreement, content, facts, replicas } from "./replicas.js";
import { hasPath, pathOf } from "./store.js";
import { inline } from "./text.js";

/** @typedef {import("./opened.js").Opened} Opened */

/** @param {Opened} opened */
export function panel(opened) {
  const parts = hasPath(opened.key) ? ofKey(opened) : ofNoKey(opened);
  // With this id, no field and no scroll position passes from one key to the next.
  return html("div", { id: `panel-${pathOf(opened)}`, class: "panel" }, parts);
}

/** @param {Opened} opened */
function ofNoKey(opened) {
  if (encoded(opened.key)) return empty("A browser cannot ask for the names `.` and `..`. Use the command line.");
  return [status(opened), form(opened) ?? empty("Choose a key to see its value and its replicas.")];
}

/** @param {Opened} opened */
function ofKey(opened) {
  return [
    html("div", { class: "spread", id: "key-title" },
      html("h2", {}, inline(opened.key)),
      opened.held && agreement(opened.held),
    ),
    tools(opened),
    status(opened),
    form(opened),
    html("div", { id: "seen" }, seenPart(opened)),
    replicas(opened),
  ];
}

/** While a form is open, no other can be opened: that would throw typed text away. @param {Opened} opened */
const isOccupied = ({ draft, isBusy }) => Boolean(draft) || isBusy;

/** @param {Opened} opened */
function tools(opened) {
  const { seen, entries, isBusy, isOutdated } = opened;
  const disabled = isOccupied(opened);
  const tool = (/** @type {string} */ text, /** @type {string} */ id) => button(text, id, { id, disabled });
  const length = seen?.values.length;
  return html("div", { class: "controls", id: "key-tools" },
    button(seen ? "Read again" : "Read the key", "read", { id: "read", "aria-disabled": `${isBusy}` }),
    length === 0 && tool("Create the key", "create"),
    Boolean(length) && [
      entries && !entries.isStream && tool("Add an entry", "add"),
      !entries && tool(length === 1 ? "Edit the value" : "Merge the siblings", "edit"),
      tool("Delete the key", "delete"),
    ],
    seen && isOutdated && badge("doubt", "changed since it was read"),
  );
}

/** @param {Opened} opened */
function status({ status }) {
  const [kind, text] = status ?? [];
  return html("div", { id: "key-status", role: "status" }, text && html("p", { class: `alarm ${kind}` }, text));
}

/** @param {Opened} opened */
function seenPart(opened) {
  const { seen, held, entries } = opened;
  if (!seen) return held && !agree(held) && empty("Not read yet, because a read may repair the replicas below.");
  const { values, level } = seen;
  const cards = values.map((value, at) => html("div", { class: "card" },
    values.length > 1 && html("h3", {}, `Sibling ${at + 1}`),
    !entries && content(value, true),
    facts(value),
    entries && entryTable(entries, isOccupied(opened)),
    // Of a large collection the read has only an outline, which cannot be written.
    values.length > 1 && (value.kind === "value" || value.rows) &&
      button("Keep this value", "keep", { id: `keep-${at}`, value: at, disabled: isOccupied(opened) }),
  ));
  const why = values.length > 1 ? " Siblings come from writes that had not seen each other." : "";
  return [
    values.length > 0 ? html("div", { class: "cards" }, cards) : empty("The key has no value."),
    note(`Read at \`${level}\`.${why}`),
  ];
}
