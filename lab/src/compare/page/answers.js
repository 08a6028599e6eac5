// The answer for each level in plain words, and what linearizability cost. This is what a reader sees first.
/* global html, shown, levelName, VERDICTS, count, duration, listed, percent, plural, threeDigits */
/* exported answersTable, lesson, priceSentence */
"use strict";

/**
 * The members of report.json that the answers need.
 * @typedef {{judged: number, count: number}} Rate
 * @typedef {{count: number, p50_ns: number, histogram: {from_ns: number, within_ns: number, count: number}[]}} Times
 * @typedef {object} LevelReport
 * @property {string} name
 * @property {string} verdict
 * @property {{promised: string[]}} promise
 * @property {{verdict: string}} linearizability
 * @property {{reads: Rate}} staleness
 * @property {{monotonic_reads: Rate}} sessions
 * @property {{made: number}} siblings
 * @property {Rate} conflicts
 * @property {Rate} lost_updates
 * @property {Rate} lost_writes
 * @property {Rate} failed_to_replace
 * @property {{all: {ok: number, refused: number, unknown: number}}} operations
 * @property {{all: Times}} latency
 * @typedef {{level: string, against: string, p50: ?number, messages: ?number}} Ratio
 * @typedef {{levels: LevelReport[], ratios: Ratio[], run: {replicas: number}}} Answers
 *
 * Shows the number at a place below the level, such as `siblings/made`.
 * @typedef {(place: string, text: (value: number) => string) => Node} Show
 *
 * A short answer, and what there is to add.
 * @typedef {[unknown, unknown]} Answer
 */

/** Levels run one after another, so a busy machine alone can make one median this many times another. */
const NOISE_FACTOR = 2;

/** @type {[string, (level: LevelReport, show: Show) => Answer][]} */
const QUESTIONS = [
  ["Did reads see the newest write?", freshAnswer],
  ["What became of competing writes?", writesAnswer],
  ["Did it act as a single copy (linearizable)?", singleCopyAnswer],
  ["Did it answer?", availableAnswer],
];

/** @type {(level: LevelReport, show: Show) => Answer} */
function freshAnswer({ staleness: { reads }, sessions, promise }, show) {
  if (reads.judged === 0) return ["Unknown.", "No read could be judged."];
  if (reads.count > 0) {
    const [share, age] = [show("staleness/reads/percent", percent), show("staleness/age_ns/max", duration)];
    return ["No.", [share, " were stale: they missed a write that was acknowledged up to ", age, " earlier."]];
  }
  const isPromised = promise.promised.some((name) => ["overlap", "linearizable"].includes(name));
  const wentBack = sessions.monotonic_reads.count > 0 && [
    " But ",
    show("sessions/monotonic_reads/percent", percent),
    " went back to an older value.",
  ];
  const all = ["None of ", show("staleness/reads/judged", count), " missed an acknowledged write.", wentBack];
  return isPromised ? ["Yes.", all] : ["In this run.", [all, " The level does not promise that."]];
}

/** @type {(level: LevelReport, show: Show) => Answer} */
function writesAnswer({ lost_writes, lost_updates, siblings, failed_to_replace, conflicts }, show) {
  const findings = [
    lost_writes.count > 0 && [
      "Some were lost.",
      ["Writes that were gone after they were acknowledged or read: ", show("lost_writes/count", count), ". "],
    ],
    lost_updates.count > 0 && [
      "Some were lost.",
      ["Updates that a client overwrote unseen: ", show("lost_updates/count", count), ". "],
    ],
    siblings.made > 0 && [
      "Both were kept.",
      ["Values left side by side (siblings), for a client to merge: ", show("siblings/made", count), ". "],
    ],
    failed_to_replace.count > 0 && [
      "Both were kept.",
      ["Puts that did not replace an earlier value: ", show("failed_to_replace/count", count), ". "],
    ],
    conflicts.count > 0 && [
      "One won.",
      ["Compare-and-sets that were told of a newer value: ", show("conflicts/count", count), ". "],
    ],
  ].filter((finding) => finding !== false);
  if (findings.length === 0) return ["No conflict showed.", "The checker found no lost write, and no siblings."];
  return [findings[0][0], findings.map(([, words]) => words)];
}

/** @type {(level: LevelReport) => Answer} */
function singleCopyAnswer({ linearizability: { verdict }, promise }) {
  const isPromised = promise.promised.includes("linearizable");
  if (verdict === "violation") return ["No.", isPromised ? "It promises to." : "It does not promise to."];
  if (!isPromised) return ["Not promised.", "This run happened to show no counter-example."];
  if (verdict === "linearizable") return ["Yes.", "One order of all operations explains every answer."];
  return ["Undecided.", "The checker could neither prove nor refute it."];
}

/** @type {(level: LevelReport, show: Show) => Answer} */
function availableAnswer({ operations: { all } }, show) {
  if (all.ok === 0) return ["Never.", null];
  if (all.refused + all.unknown === 0) return ["Always.", `All of ${plural(all.ok, "operation")}.`];
  return [
    "Not always.",
    [
      ["It answered ", show("operations/all/ok_percent", percent), ". "],
      all.refused > 0 && ["It refused ", show("operations/all/refused_percent", percent), ". "],
      all.unknown > 0 && ["The outcome of ", show("operations/all/unknown_percent", percent), " is unknown."],
    ],
  ];
}

/**
 * What a level waits for; null for a name that is not one of Quorate's plain levels.
 * @param {string} name
 * @param {number} replicas
 */
function meaningOf(name, replicas) {
  const counts = /^r(\d+)w(\d+)$/.exec(name);
  if (counts) {
    const kind = Number(counts[1]) + Number(counts[2]) > replicas ? "The textbook's quorum" : "No quorum";
    return `${kind}: reads wait for ${counts[1]} of ${replicas} replicas, writes for ${counts[2]}.`;
  }
  const majority = `${Math.floor(replicas / 2) + 1} of ${replicas} replicas`;
  const meanings = new Map([
    ["one", `Waits for 1 of ${replicas} replicas.`],
    ["local_quorum", "Waits for a majority in the client's region."],
    ["quorum", `Waits for ${majority}. A read repairs them before it answers.`],
    ["each_quorum", "Waits for a majority in each region."],
    ["all", `Waits for ${replicas} of ${replicas} replicas.`],
    ["linearizable", `${majority} agree on one order, by Paxos.`],
  ]);
  return meanings.get(name) ?? null;
}

/**
 * What sets the levels apart, in sentences that fit the first screen of a phone. An invalid run teaches nothing.
 * @param {Answers} report
 */
function lesson(report) {
  const levels = report.levels.filter((level) => level.verdict !== "invalid");
  const names = (/** @type {LevelReport[]} */ some) => listed(some.map((level) => `\`${level.name}\``));
  /** @type {(words: string, hasMet: (level: LevelReport) => boolean) => string | false} */
  const sentence = (words, hasMet) => {
    const met = levels.filter(hasMet);
    if (met.length === 0) return false;
    if (met.length === levels.length) return `${words} at ${met.length > 1 ? "every level" : names(met)}.`;
    return `${words} only at ${names(met)}.`;
  };
  const singleCopies = levels.filter((level) => singleCopyAnswer(level)[0] === "Yes.");
  const sentences = [
    sentence("Reads were stale", (it) => it.staleness.reads.count > 0),
    sentence("Writes were lost", (it) => it.lost_writes.count + it.lost_updates.count > 0),
    sentence("Competing writes stayed side by side", (it) => it.siblings.made + it.failed_to_replace.count > 0),
    singleCopies.length > 0 && `At ${names(singleCopies)}, the store acted as a single copy.`,
    sentence("Some requests failed", (it) => it.operations.all.refused + it.operations.all.unknown > 0),
  ].filter(Boolean);
  const text = sentences.join(" ") || "This run showed no stale read, no lost write and no failed request.";
  const parts = text.split("`").map((part, index) => (index % 2 ? html("code", {}, part) : part));
  return levels.length > 0 && html("p", { id: "lesson" }, parts);
}

/** @param {Answers} report */
function answersTable(report) {
  const rows = report.levels.map((level, index) => {
    /** @type {Show} */
    const show = (place, text) => shown(report, `levels/${index}/${place}`, text);
    const cells = QUESTIONS.map(([question, answer]) => {
      const [short, more] = answer(level, show);
      return html("td", { "data-label": question }, html("strong", {}, short), " ", html("span", {}, more));
    });
    const [look, word] = new Map(Object.entries(VERDICTS)).get(level.verdict) ?? ["doubt", level.verdict];
    const chip = html("span", { class: `verdict ${look}` }, level.verdict === "invalid" ? word : `promise ${word}`);
    const meaning = html("small", {}, meaningOf(level.name, report.run.replicas));
    return html("tr", {}, html("th", { scope: "row" }, levelName(level.name, index), " ", chip, meaning), cells);
  });
  const heads = ["Level", ...QUESTIONS.map(([question]) => question)].map((it) => html("th", { scope: "col" }, it));
  const table = html("table", {}, html("thead", {}, html("tr", {}, heads)), html("tbody", {}, rows));
  return html("div", { class: "answers stacked" }, table);
}

/**
 * The bucket of the histogram that a share of the operations did not exceed.
 * @param {Times} times
 * @param {number} share
 */
function bucketAt({ count, histogram }, share) {
  let sum = 0;
  return histogram.find((bucket) => (sum += bucket.count) >= share * count) ?? { from_ns: 0, within_ns: Infinity };
}

/**
 * Whether the medians differ by more than noise, and the middle halves of the two distributions do not overlap.
 * @param {Times} slow
 * @param {Times} fast
 */
function isClearlySlower(slow, fast) {
  return slow.p50_ns >= NOISE_FACTOR * fast.p50_ns && bucketAt(slow, 0.25).from_ns >= bucketAt(fast, 0.75).within_ns;
}

/**
 * What `linearizable` cost beside the first level; null if the report has no valid runs of both.
 * @param {Answers} report
 */
function priceSentence({ levels, ratios }) {
  const price = ratios.find((ratio) => ratio.level === "linearizable");
  const [strong, weak] = [price?.level, price?.against].map((name) => levels.find((level) => level.name === name));
  if (!price || price.p50 === null || !strong || !weak) return null;
  if (strong.verdict === "invalid" || weak.verdict === "invalid") return null;
  const name = (/** @type {LevelReport} */ level) => html("code", {}, level.name);
  const took = (/** @type {LevelReport} */ level) => [`${duration(level.latency.all.p50_ns)} at `, name(level)];
  const noise = "The levels ran one after another, and other load on the machine can explain the difference.";
  const time = isClearlySlower(strong.latency.all, weak.latency.all)
    ? ["A typical operation took ", took(strong), ", and ", took(weak), "."]
    : ["This run does not show whether ", name(strong), " is slower than ", name(weak), `. ${noise}`];
  const messages = price.messages !== null && [
    " Per operation, ",
    name(strong),
    ` sent ${threeDigits(price.messages)} times as many messages.`,
  ];
  return html("p", { id: "price" }, html("strong", {}, "The price. "), time, messages);
}
