// The one form of the open key: an editor, or the question before a delete. What is typed goes into a *draft* at once,
// so the text outlasts a failed write and a visit to another key.
/* global html */

import { button, prose } from "../parts.js";
import { redraw } from "../screen.js";
import { unspelled } from "./text.js";

/**
 * @typedef {object} Draft
 * @property {string} opener The id of the button that opened the form. It gets the focus back.
 * @property {unknown} title
 * @property {string} verb The text of the button that submits.
 * @property {(draft: Draft) => unknown} view The fields.
 * @property {(place: import("./store.js").Place, draft: Draft) => Promise<string>} write Returns what was done.
 * @property {(values: import("./contents.js").Value[]) => void} [follow] Takes a later read into the fields.
 * @property {Record<string, string>} typed The text of each field.
 * @property {boolean} [isEscaped] Whether a backslash in a key, a name or a value begins an escape.
 * @property {boolean} [isTouched] Whether the user has changed a field.
 * @property {boolean} [isQuestion] Whether the form only asks for consent.
 * @property {boolean} [isLinearizable] Whether the write ignores the chosen level.
 * @property {number} [leaves] How many values the key has afterwards, unless somebody else has written.
 */

/**
 * After the next drawing, moves the focus to the first of these that exists. A slow write may end while the user is
 * typing a prefix, and then the focus stays.
 * @param {string[]} selectors
 */
export function focusOn(...selectors) {
  redraw();
  requestAnimationFrame(() => {
    const found = selectors.map((selector) => document.querySelector(selector)).find(Boolean);
    if (found instanceof HTMLElement && document.activeElement?.id !== "prefix") found.focus();
  });
}

/**
 * @param {Draft} draft
 * @param {HTMLInputElement} field
 */
export function type(draft, { name, value, checked }) {
  if (name === "escapes") draft.isEscaped = checked;
  else draft.typed[name] = value;
  draft.isTouched = true;
}

/**
 * @param {Draft} draft
 * @param {string} name
 */
export const typedBytes = ({ typed, isEscaped = false }, name) => unspelled({ text: typed[name] ?? "", isEscaped });

/**
 * @param {string} tag
 * @param {string} name
 * @param {string} label
 * @param {object} attributes
 * @param {unknown} [content]
 */
function field(tag, name, label, attributes, content) {
  const id = `draft-${name}`;
  return html("div", { class: `entry ${tag}`, id: `${id}-field` },
    html("label", { for: id }, label),
    html(tag, { id, name, autocomplete: "off", spellcheck: "false", ...attributes }, content),
  );
}

/** @typedef {(draft: Draft, name: string, label: string, attributes?: object) => HTMLElement} Field */

/** @type {Field} */
export const lineField = ({ typed }, name, label, attributes) =>
  field("input", name, label, { value: typed[name] ?? "", dir: "auto", ...attributes });

/** @type {Field} */
export const textField = ({ typed }, name, label, attributes) =>
  field("textarea", name, label, { class: "value", rows: 5, ...attributes }, typed[name] ?? "");

/**
 * @param {Draft} draft
 * @param {string} name
 * @param {string} label
 * @param {string[][]} options Pairs of a value and its text.
 */
export function choiceField({ typed }, name, label, options) {
  const all = options.map(([value, text]) => html("option", { value, selected: value === typed[name] }, text));
  return field("select", name, label, {}, all);
}

/** @param {import("./opened.js").Opened} opened */
export function form({ draft, level, isBusy }) {
  if (!draft) return null;
  const { isQuestion, isEscaped, isLinearizable } = draft;
  const kind = isQuestion ? "card question" : "card";
  const events = { "data-submit": "submit", "data-input": "type", "data-keydown": isQuestion && "dismiss" };
  return html("form", { id: "draft", class: kind, "aria-labelledby": "draft-title", ...events },
    html("h3", { id: "draft-title" }, draft.title),
    draft.view(draft),
    !isQuestion && html("label", { class: "tick" },
      html("input", { type: "checkbox", name: "escapes", checked: isEscaped }),
      html("span", {}, prose("Read escapes: `\\xff`, `\\r`, `\\u{feff}`, and `\\\\` for a backslash")),
    ),
    html("div", { class: "controls" },
      html("button", { class: isQuestion ? "danger" : "primary", "aria-disabled": `${isBusy}` }, draft.verb),
      button("Cancel", "cancel", { "data-first": isQuestion, "aria-describedby": isQuestion && "draft-title" }),
      html("small", {}, prose(`at \`${isLinearizable ? "linearizable" : level}\``)),
    ),
  );
}
