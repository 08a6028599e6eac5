// The list of a bucket's keys that begin with a prefix. Each bucket keeps its prefix and its page.
/* global html, plural */

import { json } from "../http.js";
import { note } from "../parts.js";
import { bytesOf, decoded, encoded, latin1 } from "./bytes.js";
import { Pager, ROWS_PER_PAGE } from "./pager.js";
import { inline, unspelled } from "./text.js";

const KEY_BYTES_SHOWN_MAX = 120;

/** @type {Map<string, KeyList>} */
const lists = new Map();

/** @param {string} bucket */
export function listOf(bucket) {
  const list = lists.get(bucket) ?? new KeyList(bucket);
  lists.set(bucket, list);
  return list;
}

class KeyList {
  /** What stands in the form. */
  typed = { text: "", isEscaped: false };
  /** The prefix of the keys that are listed. */
  prefix = new Uint8Array();
  pager = new Pager((after) => this.#scan(after));
  trouble = "";

  /** @param {string} bucket */
  constructor(bucket) {
    this.bucket = bucket;
  }

  /** At `one`, so that the list works on the small side of a cut, and compares no replicas. @param {string} after */
  async #scan(after) {
    const range = `prefix=${encoded(this.prefix)}${after && `&after=${after}`}`;
    // One key more than a page tells whether there is a next page.
    const { items } = await json(`/v1/kv/${this.bucket}?level=one&values=false&limit=${ROWS_PER_PAGE + 1}&${range}`);
    /** @type {Uint8Array[]} */
    const rows = items.slice(0, ROWS_PER_PAGE).map((/** @type {object} */ item) => bytesOf(item, "key"));
    return { rows, next: items.length > rows.length ? encoded(rows[rows.length - 1]) : undefined };
  }

  /** Shows a failure beside the list, because a user may have the right to read a key but not to list all. */
  async attempt(work = () => this.pager.load()) {
    this.trouble = await work().then(() => "", (error) => error.message);
  }

  find() {
    return this.attempt(async () => {
      this.prefix = unspelled(this.typed);
      this.pager = new Pager((after) => this.#scan(after));
      await this.pager.load();
    });
  }

  /**
   * Takes in what a read has shown of a key. A new scan at `one` might not show a write yet.
   * @param {Uint8Array} key
   * @param {boolean} exists
   */
  learn(key, exists) {
    const { page, cursors } = this.pager;
    const [name, after, last] = [key, decoded(cursors.at(-1) ?? ""), decoded(page?.next ?? "")].map(latin1);
    if (!page || !name.startsWith(latin1(this.prefix)) || name <= after || (last && name > last)) return;
    const [below, above] = [page.rows.filter((it) => latin1(it) < name), page.rows.filter((it) => latin1(it) > name)];
    page.rows = [...below, ...(exists ? [key] : []), ...above];
  }

  /** @param {Uint8Array} openKey */
  view(openKey) {
    const { text, isEscaped } = this.typed;
    const input = { id: "prefix", value: text, dir: "auto", autocomplete: "off", spellcheck: "false" };
    return html("div", { class: "card", id: `bucket-${this.bucket}` },
      html("form", { "data-submit": "find", "data-input": "typePrefix" },
        html("label", { for: "prefix" }, "Key or prefix"),
        html("label", { class: "tick", title: "Read \\xff as a byte, and \\\\ as a backslash" },
          html("input", { type: "checkbox", name: "escapes", checked: isEscaped }),
          "Escapes",
        ),
        html("input", input),
        html("button", { class: "primary" }, "Find"),
        html("button", { name: "open" }, "Open this key"),
      ),
      html("div", { id: "list-status", role: "status" }, this.trouble && html("p", { class: "alarm" }, this.trouble)),
      this.pager.page && this.#links(this.pager.page.rows, encoded(openKey)),
      this.pager.controls("keys", "turnKeys"),
    );
  }

  /**
   * The list is one stop for Tab, and the arrow keys move within it.
   * @param {Uint8Array[]} keys
   * @param {string} open
   */
  #links(keys, open) {
    const parts = keys.map(encoded);
    const stop = Math.max(parts.indexOf(open), 0);
    const link = (/** @type {string} */ part, /** @type {number} */ at) => html("a",
      { href: `#keys/${this.bucket}/${part}`, "aria-current": `${part === open}`, tabindex: at === stop ? 0 : -1 },
      inline(keys[at], KEY_BYTES_SHOWN_MAX),
    );
    const items = parts.map((part, at) => html("li", { id: `listed-${part}` }, link(part, at)));
    // The id makes each page a new element, which is scrolled to its top.
    return html("div", { id: `keys-after-${this.pager.cursors.at(-1)}` },
      html("ul", { id: "found", "data-keydown": "moveInList", "data-click": "reveal" }, items),
      note(`${plural(keys.length, "key")} on this page, listed at \`one\`.`),
    );
  }
}

/**
 * @param {HTMLElement} list
 * @param {KeyboardEvent} event
 */
export function moveInList(list, event) {
  const links = [...list.querySelectorAll("a")];
  const at = links.findIndex((link) => link === event.target);
  const to = { ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: links.length - 1 }[event.key];
  if (to === undefined) return;
  event.preventDefault();
  links[to]?.focus();
}
