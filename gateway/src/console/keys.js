// Keys: find, read, write and delete values and collections. The address `#keys/BUCKET/KEY` opens a key.
//
// This module hands the user's actions to the list of keys (`keys/list.js`) and to the open key (`keys/opened.js`).
/* global html */

import { decoded, encoded } from "./keys/bytes.js";
import { creating, deleting, editing, keeping } from "./keys/drafts.js";
import { adding, editingEntry, removingEntry } from "./keys/entries.js";
import { type } from "./keys/form.js";
import { listOf, moveInList } from "./keys/list.js";
import { Opened, levels } from "./keys/opened.js";
import { panel } from "./keys/panel.js";
import { unspelled } from "./keys/text.js";
import { bucketNames, live } from "./live.js";
import { LEVELS, button, choice, masthead } from "./parts.js";
import { redraw } from "./screen.js";

export const title = "Keys";

/** How many keys keep their state after the user has left them. A key with an open form always does. */
const VISITED_MAX = 10;
/** By their addresses, the latest last. Each key has its own state, so a late answer never lands on another key. */
const visited = new Map();
let opened = visit("default", "");
const list = () => listOf(opened.bucket);

// The browser then asks before a reload throws typed text away.
addEventListener("beforeunload", (event) => {
  if (visited.values().some(({ draft }) => draft?.isTouched)) event.preventDefault();
});

export const actions = {
  bucket: (select) => (location.hash = `keys/${select.value}`),
  level: (select) => levels.set(opened.bucket, select.value),
  new() {
    location.hash = `keys/${opened.bucket}`;
    opened = visit(opened.bucket, "");
    opened.begin(creating(opened));
  },

  typePrefix: ({ elements }) => (list().typed = { text: elements.prefix.value, isEscaped: elements.escapes.checked }),
  find(form, { submitter }) {
    if (submitter?.name !== "open") return list().find();
    location.hash = `keys/${opened.bucket}/${encoded(unspelled(list().typed))}`;
    reveal();
  },
  turnKeys: ({ value }) => list().attempt(() => list().pager.turn(value)),
  moveInList,
  // The address stays the same if the key is open already.
  reveal,

  read: () => opened.read(),
  unfold: ({ value }) => opened.unfolded.delete(value) || opened.unfolded.add(value),
  turnEntries: ({ value }) => opened.turn(value),
  create: () => opened.begin(creating(opened)),
  edit: () => opened.begin(editing(opened)),
  keep: ({ value }) => opened.begin(keeping(opened, Number(value))),
  delete: () => opened.begin(deleting(opened)),
  add: () => opened.begin(adding(opened.entries)),
  editEntry: ({ value }) => opened.begin(editingEntry(opened, Number(value))),
  removeEntry: ({ value }) => opened.begin(removingEntry(opened.entries, Number(value))),

  type: (form, { target }) => opened.draft && type(opened.draft, target),
  submit: () => opened.draft && opened.submit(opened.draft),
  cancel: () => opened.cancel(),
  dismiss: (form, { key }) => key === "Escape" && opened.cancel(),
};

/** `bucket` and `key` are encoded as in an address. */
function visit(bucket, key) {
  const address = `${bucket}/${key}`;
  const state = visited.get(address) ?? new Opened(bucket, decoded(key));
  visited.delete(address);
  visited.set(address, state);
  for (const [old, { draft }] of [...visited].slice(0, -VISITED_MAX)) {
    if (!draft) visited.delete(old);
  }
  state.revisit();
  return state;
}

export async function enter(bucketPart, ...keyParts) {
  const [bucket, key] = [bucketPart || opened.bucket, keyParts.join("/")].map((part) => encoded(decoded(part)));
  opened = visit(bucket, key);
  if (key) reveal();
  // The frame's refresh may still wait for the replicas of the key before.
  await Promise.all([live.cluster && opened.look().then(redraw), (!key || !list().pager.page) && list().attempt()]);
  // The list of keys may have grown above the key.
  if (key) reveal();
}

/** On a narrow screen the open key lies below the list. */
function reveal() {
  requestAnimationFrame(() => {
    const heading = document.getElementById("key-title");
    if (heading?.getBoundingClientRect().top > innerHeight / 2) heading.scrollIntoView();
  });
}

export const refresh = () => opened.look();

export function view() {
  const { available = {} } = live.cluster.buckets.find(({ name }) => name === opened.bucket) ?? {};
  const offered = new Set([...LEVELS.filter((level) => level in available), opened.level]);
  return [
    masthead("Keys", "Find, read and change your data. A write replaces only what you have seen.",
      html("div", { class: "controls" },
        choice("Bucket", "bucket", [...new Set([...bucketNames(), opened.bucket])], opened.bucket),
        choice("Level", "level", [...offered], opened.level),
        button("New key", "new", { id: "new" }),
      ),
    ),
    html("div", { class: "sidebar" }, list().view(opened.key), panel(opened)),
  ];
}
