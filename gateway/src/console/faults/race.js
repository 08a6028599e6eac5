// The race for the last seat: two buyers, Ann and Bob, change one key at the same moment, once a second.
//
// Each round takes a new key for each lane. A key without a value is a free seat.
//   1. Both buyers read the key.
//   2. Each buyer who saw a free seat writes their name, in the way of the lane.
//   3. A last read finds out which names the key holds. Then the key is deleted.
//
// The browser sends these requests to the node that serves the page. A buyer sends one batch for all lanes, because a
// browser opens only six connections to a host, and a write that waits for a connection would miss the race.

import { json } from "../http.js";
import { redraw } from "../screen.js";

/**
 * @typedef {object} Lane One way to sell a seat.
 * @property {string} level The level of the buyers' reads and writes.
 * @property {"put" | "context" | "cas"} write A plain put, a put with the context of the read, or a compare-and-set.
 * @property {boolean} [isControl] A control shows what a level does with a plain put, and has no column on the page.
 * @property {string} checkedAt The level of the last read. That read must see every write acknowledged at `level`.
 */
/** @typedef {"bought" | "taken" | "refused" | "unknown"} Answer What a buyer was told. */
/**
 * @typedef {object} Sale One round of one lane.
 * @property {Answer[]} answers In the order of `BUYERS`.
 * @property {string[] | null} holders The names that the key held afterwards, or null if the last read failed.
 */
/** @typedef {"lost" | "siblings" | "twice" | "once" | "unsold" | "unknown"} Outcome */
/** @typedef {Lane & { seats: number, soldTwice: number, lost: number, unknown: number, recent: Sale[] }} Tally */
/**
 * @typedef {{ status: number, siblings?: { value: string }[], context?: string, problem?: { outcome: string } }} Result
 */

export const BUYERS = ["Ann", "Bob"];
export const RECENT_MAX = 20;
const ROUND_MS = 1000;
/** Removes a key whose delete has failed. A round times out sooner, so no seat becomes free during its round. */
const TTL = "45s";

/** @type {Lane[]} */
const LANES = [
  { level: "one", write: "put", checkedAt: "all" },
  { level: "quorum", write: "context", checkedAt: "quorum" },
  { level: "linearizable", write: "cas", checkedAt: "linearizable" },
  { level: "quorum", write: "put", checkedAt: "quorum", isControl: true },
  { level: "linearizable", write: "put", checkedAt: "linearizable", isControl: true },
];

/** @returns {Tally[]} */
const emptyTallies = () => LANES.map((lane) => ({ ...lane, seats: 0, soldTwice: 0, lost: 0, unknown: 0, recent: [] }));

export const race = { tallies: emptyTallies() };

/**
 * Sells seats until `signal` aborts. A round that has begun runs to its end, so that its keys are deleted.
 * @param {string} prefix The beginning of the workload's keys, which gives the seats the same replicas.
 * @param {AbortSignal} signal
 */
export async function sellSeats(prefix, signal) {
  const tallies = (race.tallies = emptyTallies());
  for (let seat = 1; !signal.aborted; seat += 1) {
    const nextRound = new Promise((wake) => setTimeout(wake, ROUND_MS));
    const keys = LANES.map(({ level, write }) => `${prefix}seat:${seat}:${level}:${write}`);
    (await sell(keys)).forEach((sale, lane) => record(tallies[lane], sale));
    redraw();
    await batch(LANES.map(({ level }, lane) => ({ op: "delete", key: keys[lane], level })));
    await nextRound;
  }
}

/**
 * Judges a sale by what the buyers were told. A write of unknown outcome may still be applied after the last read, so
 * that read cannot settle such a sale.
 * @param {Sale} sale
 * @returns {Outcome}
 */
export function outcomeOf({ answers, holders }) {
  if (answers.includes("unknown")) return "unknown";
  const bought = answers.filter((answer) => answer === "bought").length;
  if (bought < 2) return bought === 1 ? "once" : "unsold";
  if (!holders?.length) return "twice";
  return holders.length === 1 ? "lost" : "siblings";
}

/**
 * @param {Tally} tally
 * @param {Sale} sale
 */
function record(tally, sale) {
  tally.seats += 1;
  tally.soldTwice += Number(sale.answers.every((answer) => answer === "bought"));
  tally.lost += Number(outcomeOf(sale) === "lost");
  tally.unknown += Number(outcomeOf(sale) === "unknown");
  tally.recent = [...tally.recent, sale].slice(-RECENT_MAX);
}

/**
 * @param {string[]} keys One for each lane.
 * @returns {Promise<Sale[]>}
 */
async function sell(keys) {
  const reads = LANES.map(({ level }, lane) => ({ op: "get", key: keys[lane], level }));
  const seen = await Promise.all(BUYERS.map(() => batch(reads)));
  const answers = await Promise.all(BUYERS.map((buyer, index) => buy(buyer, keys, seen[index])));
  const held = await batch(reads.map((read, lane) => ({ ...read, level: LANES[lane].checkedAt })));
  return LANES.map((_, lane) => ({ answers: answers.map((ofBuyer) => ofBuyer[lane]), holders: namesIn(held[lane]) }));
}

/**
 * Writes the buyer's name in each lane where the buyer saw a free seat.
 * @param {string} buyer
 * @param {string[]} keys
 * @param {Result[]} seen
 * @returns {Promise<Answer[]>}
 */
async function buy(buyer, keys, seen) {
  const free = [...LANES.keys()].filter((lane) => namesIn(seen[lane])?.length === 0);
  const results = await batch(free.map((lane) => {
    const { level, write } = LANES[lane];
    const options = { put: {}, context: { context: seen[lane].context }, cas: { if_none_match: "*" } }[write];
    return { op: "put", key: keys[lane], level, value: buyer, ttl: TTL, ...options };
  }));
  return seen.map((read, lane) => {
    if (free.includes(lane)) return answerOf(results[free.indexOf(lane)]);
    return namesIn(read) ? "taken" : "refused";
  });
}

/**
 * @param {Result} result The result of a write.
 * @returns {Answer}
 */
function answerOf({ status, problem }) {
  if (status === 204) return "bought";
  if (status === 412) return "taken";
  return problem?.outcome === "not_applied" ? "refused" : "unknown";
}

/**
 * The values that a read found, or null if the read failed.
 * @param {Result} result
 */
function namesIn({ siblings, problem }) {
  return problem ? null : (siblings ?? []).map(({ value }) => value).sort();
}

/**
 * Runs the operations side by side. If the whole request fails, the outcome of each operation is unknown.
 * @param {object[]} operations
 * @returns {Promise<Result[]>}
 */
async function batch(operations) {
  if (operations.length === 0) return [];
  const headers = { "Content-Type": "application/json" };
  try {
    return (await json("/v1/batch", { method: "POST", headers, body: JSON.stringify({ operations }) })).results;
  } catch {
    return operations.map(() => ({ status: 0, problem: { outcome: "unknown" } }));
  }
}
