// Keys: find a key by its prefix. The address `#keys/BUCKET/KEY` opens one.

import { json } from "./http.js";
import { bytesOf, decoded, encoded, readable, utf8 } from "./keys/bytes.js";
import * as replicas from "./keys/replicas.js";
import { bucketNames } from "./live.js";
import { button, choice, empty, masthead, note } from "./parts.js";

export { refresh } from "./keys/replicas.js";
export const title = "Keys";

const KEYS_PER_PAGE = 50;
const KEY_BYTES_SHOWN_MAX = 120;
/** `bucket` and `key` are encoded as in an address. */
const state = { bucket: "default", key: "", prefix: "", page: null, scans: 0 };

export const actions = {
  ...replicas.actions,
  bucket: (select) => (location.hash = `keys/${select.value}`),
  next: () => scan(state.page.next),
  find(form, { submitter }) {
    state.prefix = form.elements.prefix.value;
    if (submitter?.name === "open") location.hash = `keys/${state.bucket}/${encoded(utf8(state.prefix))}`;
    return scan();
  },
};

export async function enter(bucketPart, ...keyParts) {
  const [bucket, key] = [bucketPart || state.bucket, keyParts.join("/")].map((part) => encoded(decoded(part)));
  Object.assign(state, { bucket, key, page: bucket === state.bucket ? state.page : null });
  replicas.open(bucket, key);
  if (!key || !state.page) await scan();
}

/** At `one`, so that the list works on the small side of a cut, and compares no replicas. */
async function scan(after) {
  const number = ++state.scans;
  const range = `prefix=${encoded(utf8(state.prefix))}${after ? `&after=${after}` : ""}`;
  const page = await json(`/v1/kv/${state.bucket}?level=one&values=false&limit=${KEYS_PER_PAGE}&${range}`);
  if (number === state.scans) state.page = page;
}

export function view() {
  const lede = "See what each replica holds right now. Looking repairs nothing.";
  const input = { id: "prefix", value: state.prefix, autocomplete: "off", spellcheck: "false" };
  return [
    masthead("Keys", lede, choice("Bucket", "bucket", bucketNames(), state.bucket)),
    html("div", { class: "sidebar" },
      html("div", { class: "card" },
        html("form", { "data-submit": "find" },
          html("label", { for: "prefix" }, "Key or prefix"),
          html("input", input),
          html("button", { class: "primary" }, "Find"),
          html("button", { name: "open" }, "Open this key"),
        ),
        state.page && found(state.page),
      ),
      html("div", {}, state.key ? replicas.view() : empty("Choose a key to see its replicas.")),
    ),
  ];
}

function found({ items, next }) {
  const entry = (key) => {
    const link = { href: `#keys/${state.bucket}/${encoded(key)}`, "aria-current": String(encoded(key) === state.key) };
    return html("li", {}, html("a", link, readable(key, KEY_BYTES_SHOWN_MAX).trim() || encoded(key)));
  };
  return [
    html("ul", { id: "found", class: "value" }, items.map((item) => entry(bytesOf(item, "key")))),
    note(`${plural(items.length, "key")}, listed at \`one\`.`),
    next && button("Next keys", "next"),
  ];
}
