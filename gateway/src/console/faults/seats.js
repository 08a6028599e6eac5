// The race for the last seat, drawn: a headline, and a column for each level. Every result comes from `race.js`,
// which has observed it. Nothing here knows what a level should do.
/* global UNKNOWN, count, html, levelName, listed, plural */

import { LEVELS, badge, note, prose } from "../parts.js";
import { BUYERS, RECENT_MAX, outcomeOf, race } from "./race.js";

/** @typedef {import("./race.js").Tally} Tally */
/** @typedef {import("./race.js").Sale} Sale */

/** For each outcome: the kind of its badge, the words on the badge, and the words in the headline. */
const OUTCOMES = {
  lost: ["broken", "Sold twice: lost update", "sold the seat twice"],
  siblings: ["broken", "Sold twice: siblings", "sold the seat twice"],
  twice: ["broken", "Sold twice", "sold the seat twice"],
  once: ["kept", "One winner", "sold the seat once"],
  unsold: ["datum", "Refused: not sold", "refused to sell the seat"],
  unknown: ["doubt", "Outcome unknown", "may have sold the seat"],
};
const ANSWERS = { bought: "“It is yours”", taken: "“Sold out”", refused: "refused", unknown: "no clear answer" };
const WRITES = { put: "a plain put", context: "a put with context", cas: "compare-and-set" };
const GLOSSARY = "A put with context replaces only what the buyer has read, so both names stay, as siblings. That " +
  "works at `one` too. Compare-and-set writes only if the seat is still free, and needs `linearizable`.";

/** @param {string} node The node that serves this page. */
export function seats(node) {
  const shown = race.tallies.filter(({ isControl }) => !isControl);
  const controls = race.tallies.filter(({ isControl }) => isControl);
  return html("div", { id: "seats" },
    html("h2", { "aria-live": "polite", "aria-atomic": "true" }, prose(headline(shown))),
    note(`Each second, Ann and Bob both ask ${node} whether a concert's last seat is free. Then both try to buy it.`),
    html("div", { class: "sales" }, shown.map(column)),
    html("p", { class: "note", id: "seat-control" }, prose(`${GLOSSARY} ${controlSentence(controls)}`)),
  );
}

/**
 * Tells the latest round. Levels with the same result share a clause.
 * @param {Tally[]} tallies
 */
function headline(tallies) {
  if (tallies[0].seats === 0) return "Which level sells the seat only once?";
  const results = tallies.map(({ recent }) => OUTCOMES[outcomeOf(recent[recent.length - 1])][2]);
  const names = tallies.map(({ level }) => `\`${level}\``);
  const clauses = [...new Set(results)].map((it) => `${listed(names.filter((_, lane) => results[lane] === it))} ${it}`);
  return `${clauses.join("; ")}.`;
}

/** @param {Tally} tally */
function column(tally) {
  const { level, write, recent } = tally;
  const sale = recent.at(-1);
  const [kind, words] = sale ? OUTCOMES[outcomeOf(sale)] : ["datum", "No sale yet"];
  const row = (/** @type {string[]} */ [term, text]) => [html("dt", {}, term), html("dd", {}, text)];
  const answers = BUYERS.map((buyer, index) => [buyer, sale ? ANSWERS[sale.answers[index]] : UNKNOWN]);
  return html("div", { class: `sale ${kind}`, id: `seat-${level}` },
    html("h3", {}, levelName(level, LEVELS.indexOf(level)), html("small", {}, `read, then ${WRITES[write]}`)),
    badge(kind, words),
    html("dl", {}, [...answers, ["Stored", sale ? stored(sale) : UNKNOWN]].map(row)),
    history(recent),
    html("p", { class: "tally" }, tally.seats > 0 && score(tally)),
  );
}

/** @param {Sale} sale */
function stored(sale) {
  const { holders } = sale;
  if (!holders) return "could not be checked";
  if (outcomeOf(sale) !== "lost") return listed(holders) || "nobody";
  return `${holders[0]}; ${BUYERS.find((buyer) => buyer !== holders[0])} is lost`;
}

/**
 * A sign for each of the last rounds, oldest first. The score below the signs has the same in words.
 * @param {Sale[]} recent
 */
function history(recent) {
  const sign = (/** @type {Sale | undefined} */ sale) =>
    html("i", sale && { class: outcomeOf(sale), title: OUTCOMES[outcomeOf(sale)][1] });
  const signs = Array.from({ length: RECENT_MAX }, (_, round) => sign(recent[round]));
  return html("div", { class: "history", "aria-hidden": "true" }, signs);
}

/** @param {Tally} tally */
function score({ seats, soldTwice, unknown }) {
  const twice = `${count(soldTwice)} of ${plural(seats, "seat")} sold twice`;
  return unknown > 0 ? `${twice}, ${count(unknown)} unknown` : twice;
}

/**
 * The columns differ in their writes as well as in their levels. The controls tell the two causes apart.
 * @param {Tally[]} controls
 */
function controlSentence(controls) {
  const losses = controls.map(({ level, lost, seats }) => `${count(lost)} of ${count(seats)} at \`${level}\``);
  return controls[0].seats > 0 ? `Lost updates with a plain put: ${listed(losses)}.` : "";
}
