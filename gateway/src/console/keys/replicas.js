// One key: what each replica holds, and resolving its siblings.
//
// Resolving has two steps. A read gives siblings and their context; live updates leave these alone. Then a write with
// that context replaces exactly the values that the user has seen.

import { json, request } from "../http.js";
import { live } from "../live.js";
import { LEVELS, badge, button, choice, empty, note, size } from "../parts.js";
import { bytesOf, decoded, readable } from "./bytes.js";

const VALUE_BYTES_SHOWN_MAX = 2000;

/** Replaced for each key, so that a late answer never lands on another key. */
let opened = null;
let level = "quorum";

const levels = () => LEVELS.filter((it) => it !== "linearizable" && it in live.cluster.buckets[0].available);

export function open(bucket, key) {
  const hasAddress = ![bucket, key].some((part) => ["", ".", ".."].includes(part));
  opened = { key, place: hasAddress && `${bucket}/${key}`, held: null, read: null, result: "" };
}

export async function refresh(target = opened) {
  if (target.place) target.held = await json(`/v1/replicas/${target.place}`);
}

export const actions = {
  level: (select) => (level = select.value),
  read: () => read(opened),
  merge: (form) => resolve(opened, { value: form.elements.merged.value }),
  keep: (element) => resolve(opened, opened.read.siblings[element.value]),
};

async function read(target) {
  const response = await request(`/v1/kv/${target.place}?level=${level}&siblings=true`).catch((error) => {
    if (error.status !== 404) throw error;
  });
  const body = await response?.text();
  target.read = response?.status === 300 ? JSON.parse(body) : null;
  target.result = `The read found ${plural(target.read?.siblings.length ?? (response ? 1 : 0), "value")}.`;
}

async function resolve(target, value) {
  const headers = {
    "Quorate-Context": target.read.context,
    "Content-Type": value.content_type ?? "application/octet-stream",
  };
  const ttl = value.expires_ms ? `&ttl=${Math.max(value.expires_ms - live.cluster.at_ms, 1)}ms` : "";
  const body = bytesOf(value, "value");
  // At once: a second click would write a new sibling.
  Object.assign(target, { read: null, result: "" });
  document.getElementById("read").focus();
  await request(`/v1/kv/${target.place}?level=${level}${ttl}`, { method: "PUT", headers, body });
  target.result = "Resolved: one value has replaced the siblings that were read.";
  await refresh(target);
}

export function view() {
  const { key, place, held } = opened;
  if (!place) return empty("A browser cannot ask for the names `.` and `..`. Use the command line.");
  return [
    html("div", { class: "spread" }, html("h2", {}, html("code", {}, readable(decoded(key)))), held && agreement(held)),
    held && [
      note(`Partition ${held.partition}`),
      html("div", { id: "replicas" }, held.replicas.map((it) => replica(it, dotsOf(held)))),
      resolver(opened),
    ],
  ];
}

function agreement({ replicas }) {
  const answers = replicas.map(({ siblings }) => siblings).filter(Boolean);
  const versions = new Set(answers.map((siblings) => siblings.map(({ dot }) => dot).sort().join()));
  if (versions.size > 1) return badge("doubt", "replicas differ");
  if (answers.length < replicas.length) return badge("doubt", `${answers.length} of ${replicas.length} answered`);
  return answers[0].length > 1 ? badge("doubt", `${answers[0].length} siblings`) : badge("kept", "replicas agree");
}

const dotsOf = ({ replicas }) => [...new Set(replicas.flatMap(({ siblings }) => siblings ?? []).map(({ dot }) => dot))];

/** A value has the same column in the row of each replica. */
function replica({ node, siblings, trouble }, dots) {
  const column = (dot) => {
    const sibling = siblings.find((it) => it.dot === dot);
    return sibling ? valueCard(sibling) : empty(`Does not hold ${dot}.`);
  };
  const values = siblings?.length > 0 ? dots.map(column) : empty(trouble ?? "No value.");
  return html("div", { class: "copy", id: `copy-${node}` },
    html("h3", {}, node),
    html("div", { class: "cards" }, values),
  );
}

/**
 * In words, a collection that is too large for a value.
 * @param {{ type: string, entries: number, bytes: number }} outline
 */
function outlineText({ type, entries, bytes }) {
  return `${type} of ${entries} ${entries === 1 ? "entry" : "entries"}, ${size(bytes)}`;
}

function valueCard(sibling, control) {
  const { dot, content_type, written_ms, expires_ms } = sibling;
  const bytes = bytesOf(sibling, "value");
  const outline = content_type === "application/vnd.quorate.outline+json" && outlineText(JSON.parse(sibling.value));
  const time = (word, ms) => ms && `${word} ${new Date(ms).toLocaleString()}`;
  const facts = (...all) => html("small", {}, all.filter(Boolean).join(" · "));
  return html("div", { class: "card" },
    html("pre", { class: "value", tabindex: 0 }, outline || readable(bytes, VALUE_BYTES_SHOWN_MAX)),
    facts(...(outline ? ["read it with quorate entries"] : [size(bytes.length), content_type]), `dot ${dot}`),
    facts(time("written", written_ms), time("expires", expires_ms)),
    outline ? undefined : control,
  );
}

function resolver({ read, result }) {
  const candidate = (sibling, value) => valueCard(sibling, button("Keep this value", "keep", { value }));
  return html("section", { id: "resolve" },
    html("h2", {}, "Resolve siblings"),
    note("Read the key, then choose its value. Unlike looking, this read may repair replicas."),
    html("div", { class: "controls" },
      choice("Level", "level", levels(), level),
      button("Read the key", "read", { id: "read" }),
      html("span", { role: "status" }, result),
    ),
    read && [
      html("div", { class: "cards" }, read.siblings.map(candidate)),
      html("form", { "data-submit": "merge" },
        html("label", { for: "merged" }, "Or write a merged value"),
        html("textarea", { id: "merged", class: "value", rows: 2, required: true }),
        html("button", {}, "Replace the siblings"),
      ),
    ],
  );
}
