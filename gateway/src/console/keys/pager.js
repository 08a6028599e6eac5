// Paging forwards and back, for keys and for entries. The API's cursors lead only forwards, so a pager remembers the
// cursor of each page up to the one that it shows. A request that fails changes neither the page nor the place.
/* global html */

import { button } from "../parts.js";

export const ROWS_PER_PAGE = 50;

/** @template Row */
export class Pager {
  /** The first page has the empty cursor. */
  cursors = [""];
  /** @type {{ rows: Row[], next?: string } | null} */
  page = null;
  #requests = 0;

  /** @param {(cursor: string) => Promise<{ rows: Row[], next?: string }>} fetchPage */
  constructor(fetchPage) {
    this.fetchPage = fetchPage;
  }

  /** Fetches the page again. If its rows are gone, goes back to the last page that has some. */
  async load(cursors = this.cursors) {
    const number = ++this.#requests;
    for (let kept = cursors; number === this.#requests; kept = kept.slice(0, -1)) {
      const page = await this.fetchPage(kept.at(-1) ?? "");
      if (page.rows.length === 0 && kept.length > 1) continue;
      if (number === this.#requests) Object.assign(this, { cursors: kept, page });
      return;
    }
  }

  /** @param {string} direction `next` or `previous`. */
  async turn(direction) {
    if (direction === "next" && this.page?.next) await this.load([...this.cursors, this.page.next]);
    if (direction === "previous" && this.cursors.length > 1) await this.load(this.cursors.slice(0, -1));
  }

  /**
   * The buttons, if there are several pages. They are never `disabled`, because that would take the focus away.
   * @param {string} noun
   * @param {string} action
   */
  controls(noun, action) {
    const [hasPrevious, hasNext] = [this.cursors.length > 1, Boolean(this.page?.next)];
    const turn = (/** @type {string} */ text, /** @type {boolean} */ isThere) => button(text, action,
      { value: text.toLowerCase(), "aria-label": `${text} ${noun}`, "aria-disabled": `${!isThere}` },
    );
    return (hasPrevious || hasNext) && html("div", { class: "spread pager", id: `${noun}-pager` },
      turn("Previous", hasPrevious),
      html("span", { "aria-live": "polite" }, `Page ${this.cursors.length}`),
      turn("Next", hasNext),
    );
  }
}
