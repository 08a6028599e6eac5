// The frame of the console: it chooses the page by the address, draws it, and hands it the user's actions.
//
// A page is a module with these exports; only the first two are needed.
//   title
//   view()           its elements, made from its state alone
//   enter(...parts)  upon a new address, with the parts of `#page/part/part`
//   refresh()        fetches what it shows, about once a second
//   actions          `data-click="x"` calls `actions.x(element, event)`; so do data-input, -keydown and -submit

import * as activity from "./activity.js";
import * as api from "./api.js";
import * as faults from "./faults.js";
import * as keys from "./keys.js";
import { follow, live } from "./live.js";
import * as overview from "./overview.js";
import { consoleOf } from "./parts.js";
import * as ring from "./ring.js";
import { drawWith, patch, redraw } from "./screen.js";

const PAGES = new Map(Object.entries({ overview, ring, keys, activity, faults, api }));
const byId = (id) => document.getElementById(id);

let page = null;
/** Why the last action and the last refresh failed, if they did. */
let failures = {};
/** The pages whose refresh is under way. */
const refreshing = new Set();

function draw() {
  const link = ([name, it]) => html("a", { href: `#${name}`, "aria-current": it === page && "page" }, it.title);
  const failure = failures.action ?? failures.refresh;
  patch(byId("pages"), [...PAGES].map(link));
  patch(byId("connection"), connection());
  patch(byId("alarms"), live.lost ? lostAlarm() : failure && html("p", { class: "alarm" }, failure));
  patch(byId("page"), live.cluster ? html("div", { id: `page-${page.title}` }, page.view()) : null);
  byId("page").classList.toggle("outdated", live.lost);
}

function connection() {
  if (live.lost) return html("span", { class: "verdict broken" }, "not connected");
  if (!live.cluster) return html("span", { class: "verdict datum" }, "connecting");
  return html("span", { class: "verdict kept" }, `live from ${live.cluster.node}`);
}

function lostAlarm() {
  if (!live.cluster) return html("p", { class: "alarm" }, "The node does not answer. The console keeps trying.");
  const { node, nodes, at_ms } = live.cluster;
  const others = nodes.filter((other) => other.node !== node && other.http);
  return html("p", { class: "alarm" },
    `${node} does not answer. This page shows the state of ${new Date(at_ms).toLocaleTimeString()}. `,
    "The console keeps trying.",
    others.length > 0 && " Other consoles:",
    others.map((other) => [" ", html("a", { href: consoleOf(other.http) + location.hash }, other.node)]),
  );
}

/** Draws what `work` changes at once, and again when it ends. */
async function attempt(kind, work) {
  const ofThisPage = failures;
  redraw();
  try {
    await work();
    delete ofThisPage[kind];
  } catch (error) {
    ofThisPage[kind] = error.message;
  }
  redraw();
}

async function refresh() {
  const asked = page;
  if (!live.cluster || refreshing.has(asked)) return;
  refreshing.add(asked);
  await attempt("refresh", () => asked.refresh?.());
  refreshing.delete(asked);
}

function route() {
  const [name, ...parts] = location.hash.slice(1).split("/");
  page = PAGES.get(name) ?? overview;
  failures = {};
  document.title = `${page.title} · quorate console`;
  attempt("action", () => page.enter?.(...parts));
  refresh();
}

function act(event) {
  const element = event.target.closest(`[data-${event.type}]`);
  if (!element) return;
  if (event.type === "submit") event.preventDefault();
  attempt("action", () => page.actions[element.dataset[event.type]](element, event));
}

for (const type of ["click", "input", "keydown", "submit"]) byId("page").addEventListener(type, act);
addEventListener("hashchange", route);
byId("bar").append(themeSwitch());
drawWith(draw);
route();
follow(refresh);
