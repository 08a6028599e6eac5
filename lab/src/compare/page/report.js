// The page: reads the report that stands in it, and puts the sections together.
"use strict";

/** What this page understands. */
const FORMAT = 1;

/** The sections that are folded away: id, title, note and content. */
const FOLDS = [
  [
    "ladder",
    "All levels in one picture",
    "An anomaly that a level did not show here may still be possible. ladder.svg has the same picture.",
    () =>
      html("div", { class: "scroll" }, document.getElementById("ladder-picture").content.firstChild.cloneNode(true)),
  ],
  [
    "verdicts",
    "Every anomaly, counted",
    "Each level is held to its own promise: a stale read is no failure at a level that allows it. A put failed to " +
      "replace if a read showed it beside a value that was acknowledged before the put began. Γ (gamma) is the " +
      "distance from linearizability: how much longer every operation would have to last for one order to fit.",
    keptTable,
  ],
  [
    "costs",
    "Latency, messages and disk syncs",
    "Latency counts from the moment at which an operation was due, and only answered operations have one. The " +
      `levels ran one after another, so a factor of up to ${NOISE_FACTOR} between two medians may be noise. At p99 ` +
      "and beyond, the noise is larger.",
    costs,
  ],
  [
    "regions",
    "What each region got",
    "Below each number is what round trips and cuts alone predict for the same operations. Latency is measured " +
      "between faults; the rest over the whole run.",
    regionTable,
  ],
  [
    "availability",
    "Availability over time",
    "Operations by the second in which they were due. All levels ran the same work under the same schedule of faults.",
    availability,
  ],
  [
    "latency",
    "The distribution of latency",
    "The share of operations that took longer, both axes logarithmic: further left is faster, and further " +
      "down is deeper in the tail. The marks are p50, p99 and p99.9.",
    latencies,
  ],
  [
    "staleness",
    "How soon reads were fresh",
    "How likely a read showed the newest acknowledged write of its key, by the time since that acknowledgement.",
    staleness,
  ],
  ["run", "The settings of the run", "The same seed gives the same operations and faults.", facts],
];

/** The letters of a mix such as `50r25w25c`. */
const MIX_WORDS = { r: "reads", w: "writes", c: "updates", m: "read-modify-writes" };

/** Those that the report has something for. */
function foldsOf({ levels }) {
  const has = {
    ladder: document.getElementById("ladder-picture").content.childElementCount > 0,
    regions: levels.some((level) => level.regions?.length > 0),
  };
  return FOLDS.filter(([id]) => has[id] ?? true);
}

/** The answer, in one sentence. */
function headline({ levels, verdict }) {
  const named = (verdict) => levels.filter((level) => level.verdict === verdict).map((level) => level.name);
  const broken = named("violation");
  if (broken.length > 0) return `${listed(broken)} broke ${broken.length === 1 ? "its" : "their"} own promise.`;
  const invalid = named("invalid");
  if (invalid.length > 0) return `No verdict: the run of ${listed(invalid)} did not go as planned.`;
  const undecided = named("undecided");
  if (verdict !== "kept")
    return `Nobody knows whether ${listed(undecided)} kept ${undecided.length === 1 ? "its" : "their"} own promise.`;
  return levels.length === 1
    ? `${levels[0].name} kept its own promise.`
    : `All ${levels.length} levels kept their own promise.`;
}

/** "50 % reads, 25 % writes and 25 % updates". */
function mixWords(mix) {
  const shares = [...mix.matchAll(/(\d+)([rwcm])/g)];
  return listed(shares.map(([, share, letter]) => `${share}\u00a0% ${MIX_WORDS[letter]}`)) || mix;
}

/** What was done, in two sentences. */
function lede({ run }) {
  const kinds = {
    kill: "a killed node",
    pause: "a paused node",
    partition: "a network partition",
    "one-way": "a link that loses messages in one direction",
    slow: "a slow node",
    skew: "a wrong clock",
    cut: "a region that is cut off",
  };
  const faults = [...new Set(run.faults.map((fault) => kinds[fault.kind] ?? fault.kind))];
  return html(
    "p",
    { class: "lede" },
    `At each level, ${plural(run.clients, "client")} used ${plural(run.keys, "key")} on ${plural(run.nodes, "node")} `,
    `for ${plural(run.seconds, "second")}, with ${mixWords(run.mix)}. `,
    faults.length === 0 ? "There were no faults." : `Each level met the same faults: ${listed(faults)}.`,
  );
}

/** @param {{name: string, version: ?string, addresses: ?string[]}} store */
function storeWords({ name, version, addresses }) {
  return [name, version, addresses && `at ${addresses.join(", ")}`].filter(Boolean).join(" ");
}

function facts({ run, version, levels, stores }) {
  const faults = run.faults.map((fault) => `${fault.kind} ${fault.target}`);
  const entries = [
    ["Seed", run.seed],
    ["Per level", `${threeDigits(run.seconds)} s`],
    ["Nodes", run.nodes === run.replicas ? count(run.nodes) : `${run.nodes}, ${run.replicas} per key`],
    ["Round trips", roundTrips(levels[0]?.regions ?? [])],
    ["Clients", count(run.clients)],
    ["Keys", count(run.keys)],
    ["Load", `${mixWords(run.mix)}, ${run.rate === null ? "closed loop" : `${count(run.rate)} a second`}`],
    ["Faults", faults.length === 0 ? "none" : listed(faults)],
    ["Stores", stores ? listed(stores.map(storeWords)) : null],
    ["Against", run.cluster],
    ["Started", run.started],
    ["Version", version],
  ].filter(([, text]) => text !== null);
  return html(
    "dl",
    { class: "facts" },
    entries.map(([name, text]) => html("div", {}, html("dt", {}, name), html("dd", {}, text))),
  );
}

/** What went wrong, by level: broken promises in words, and why a run does not count. */
function alarms({ levels }) {
  return levels
    .filter((level) => level.invalid.length + level.promise.words.length > 0)
    .map((level) => {
      const sentences = [...level.invalid, ...level.promise.words];
      return html(
        "div",
        { class: level.verdict === "violation" ? "alarm" : "alarm doubt", role: "note" },
        `${level.name}:`,
        html(
          "ul",
          {},
          sentences.map((sentence) => html("li", {}, sentence)),
        ),
      );
    });
}

function bar() {
  const names = { answers: "Answers", "counter-examples": "Counter-example", details: "All measurements" };
  const links = Object.entries(names).map(([id, name]) => html("a", { href: `#${id}` }, name));
  return html(
    "div",
    { class: "bar" },
    html(
      "div",
      { class: "sheet" },
      html("a", { href: "#top", class: "name" }, "quorate ", html("span", {}, "compare")),
      html("nav", { "aria-label": "Sections" }, links),
      themeSwitch(),
    ),
  );
}

function masthead(report) {
  const verdict = html("data", { value: JSON.stringify(report.verdict), "data-of": "verdict" }, headline(report));
  return html("header", { class: "masthead" }, html("h1", {}, verdict), lesson(report), alarms(report), lede(report));
}

function section(id, title, ...content) {
  return html("section", { id, "aria-labelledby": `${id}-title` }, html("h2", { id: `${id}-title` }, title), content);
}

/** The answers, one counter-example, and all the rest folded. */
function sections(report) {
  const folds = foldsOf(report).map(([id, title, note, content]) =>
    html(
      "details",
      { id, class: "fold" },
      html("summary", {}, html("h3", {}, title)),
      html("p", { class: "note" }, note),
      content(report),
    ),
  );
  const key =
    "A process is a client, and each write has a value of its own, such as c3.41. A filled bar is a write, and a " +
    "hollow bar a read. A notched bar is a compare-and-set, and a bar with an open end has an unknown outcome.";
  const hasExample = report.levels.some((level) => level.counter_examples.length > 0);
  return [
    html("section", { id: "answers", "aria-label": "Answers" }, answersTable(report), priceSentence(report)),
    section(
      "counter-examples",
      hasExample ? "A counter-example: answers that a single copy could not have given" : "No counter-example",
      hasExample && html("p", { class: "note" }, key),
      new Timeline(report.levels).element,
    ),
    section("details", "All measurements", folds),
  ];
}

/** Opens the folded sections that are this element or lie within it. `#details` thus opens all. */
function unfold(target) {
  for (const fold of document.querySelectorAll(".fold")) fold.open ||= target?.contains(fold) || fold.contains(target);
}

function histories({ levels }) {
  if (levels.every((level) => level.history === "")) {
    return null;
  }
  const links = levels.map((level, index) => [
    index > 0 && ", ",
    html("a", { href: encodeURIComponent(level.history) }, level.history),
  ]);
  return html(
    "footer",
    {},
    "All numbers are in ",
    html("a", { href: "report.json" }, "report.json"),
    "; the operations are in ",
    links,
    ", for ",
    html("code", {}, "quorate check"),
    ".",
  );
}

/** An error is told in the page too, where a reader sees it. */
function tellErrors() {
  const tell = (words) =>
    document.body.prepend(
      html("p", { class: "alarm", role: "alert", "data-error": true }, `This page could not be drawn whole: ${words}`),
    );
  window.addEventListener("error", (event) => tell(event.message));
  window.addEventListener("unhandledrejection", (event) => tell(String(event.reason)));
}

function draw(report) {
  if (report.format !== FORMAT)
    throw new Error(`this page reads format ${FORMAT} of report.json, not ${report.format}`);
  document.title = `${headline(report)} quorate compare`;
  const main = html("main", { class: "sheet", id: "top" }, masthead(report), sections(report), histories(report));
  document.getElementById("page").replaceChildren(bar(), main);
  const follow = () => unfold(document.getElementById(fragment()));
  window.addEventListener("hashchange", follow);
  window.addEventListener("beforeprint", () => unfold(main));
  follow();
  drawPictures();
  document.getElementById(fragment())?.scrollIntoView();
  window.dispatchEvent(new HashChangeEvent("hashchange"));
}

tellErrors();
draw(JSON.parse(document.getElementById("report").textContent));
