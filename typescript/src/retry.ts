// Retries and failover. An operation ends NotApplied only if no attempt can have had an effect.
//
// - Upon silence, a broken connection, or a failure that time may fix: back off, and ask the next node.
// - Upon the caller's signal: abort the attempt, and make no further one.
// - Only the answer to the last attempt counts: an attempt is aborted before the next one is sent.
import type { Settled, Unsettled } from "./api.js";
import { duration } from "./arguments.js";
import { Attempts } from "./attempts.js";
import { Deliveries } from "./delivery.js";
import { NotApplied, OutcomeUnknown } from "./errors.js";
import { OperationIds } from "./ids.js";
import { type Answer, type Nodes, type Request, isUnreachable } from "./nodes.js";
import { Outcomes } from "./outcomes.js";
import { Queue } from "./queue.js";
import { aborted, backoffMs, sleep, unlessAborted } from "./waiting.js";

export const TIMEOUT_MS = 10_000;

/** How long the client goes by a node's word that the commands of a bucket merge. */
const MERGES_MS = 10_000;

/** An operation ends early after so many rounds in which every node was unavailable. */
const ROUNDS_MAX = 3;

/**
 * A `write` may be eventual. A `change` is linearizable. A `merge` is an eventual command, and has one attempt.
 * A `setting` changes a bucket, and does no harm twice.
 */
export type Kind = "read" | "write" | "change" | "commit" | "merge" | "setting";

export interface Call extends Request {
  kind: Kind;
  /** Of a `change` or a `commit`: the path of each key. */
  keys?: string[];
  /** The keys by which an unknown outcome is settled. */
  names?: () => Unsettled["keys"];
  timeoutMs?: number;
  operation?: string;
  /** Of a `write` or a `change`: the caller's text, which takes the place of an operation id. */
  idempotencyKey?: string;
  /** Of a `change` that names no level: it is a `merge` if the commands of this bucket merge. */
  mayMergeIn?: string;
  /**
   * Of a `write` of many keys: gets the answer, the id of its attempt, and whether no other attempt or copy can have
   * had an effect. Returns whether the outcome of each key is known.
   */
  isSettledBy?: (answer: Answer, operation: string, isOnlyCopy: boolean) => boolean;
}

export class Retries {
  readonly #ids = { write: new OperationIds(), change: new OperationIds(), commit: new OperationIds() };
  readonly #outcomes = new Outcomes((call) => this.#attempt(call, call.timeoutMs));
  readonly #queue: Queue;
  readonly #deliveries: Deliveries;
  /** By bucket, until when its commands are taken to merge. */
  readonly #merging = new Map<string, number>();

  constructor(
    readonly nodes: Nodes,
    concurrency = 64,
  ) {
    this.#queue = new Queue(concurrency);
    this.#deliveries = new Deliveries(nodes);
  }

  async send(given: Call): Promise<Answer> {
    const call = this.#decided(given);
    try {
      return await this.#queued(call);
    } catch (error) {
      if (error instanceof NotApplied && error.problem?.merges && call.mayMergeIn !== undefined) {
        this.#merging.set(call.mayMergeIn, performance.now() + MERGES_MS);
        return this.send({ ...call, kind: "merge", mayMergeIn: undefined });
      }
      if (error instanceof OutcomeUnknown && call.names && call.kind !== "merge" && !call.idempotencyKey) {
        error.settlesBy((timeoutMs) => this.settle({ ...call, signal: undefined }, error.operation, timeoutMs));
      }
      throw error;
    }
  }

  /** Whether a call was applied under an operation id. If not, it never will be. */
  async settle(call: Omit<Call, "path">, operation: string, timeoutMs = TIMEOUT_MS): Promise<boolean> {
    const { signal } = call;
    const noted = await unlessAborted(this.#outcomes.settle(operation, duration("timeoutMs", timeoutMs)), signal);
    if (noted !== undefined) return noted;
    const unsettled: Unsettled = { operation, keys: call.names?.() ?? [], transaction: call.kind === "commit" };
    const ofWrite = { "quorate-level": call.headers?.["quorate-level"], "quorate-attempt": "2" };
    const request = { path: "/v1/settle", signal, headers: call.kind === "write" ? ofWrite : {} };
    const body = JSON.stringify(unsettled);
    return (await this.#attempt({ kind: "read", method: "POST", ...request, body }, timeoutMs)).json<Settled>().applied;
  }

  /** Decides whether a command merges. If it could not reach its addressee, it runs by consensus. */
  #decided(call: Call): Call {
    const isKnown = call.mayMergeIn !== undefined && performance.now() < (this.#merging.get(call.mayMergeIn) ?? 0);
    if (call.kind !== "merge" && call.mayMergeIn === undefined) return call;
    if (this.#deliveries.hides(this.nodes.current)) return { ...call, kind: "change", mayMergeIn: undefined };
    return isKnown ? { ...call, kind: "merge", mayMergeIn: undefined } : call;
  }

  async #queued(call: Call): Promise<Answer> {
    const timeoutMs = duration("timeoutMs", call.timeoutMs ?? this.nodes.stretched(TIMEOUT_MS));
    // The queue's refusal would say "not applied" of an operation that may have been.
    if (call.operation !== undefined) return this.#begin(call, timeoutMs);
    const { signal } = call;
    if (call.timeoutMs === undefined) {
      return this.#queue.run(() => this.#begin(call, timeoutMs), timeoutMs, true, signal);
    }
    const end = performance.now() + timeoutMs;
    const waitMs = timeoutMs - Math.min(this.nodes.attemptTimeoutMs, timeoutMs / 2);
    return this.#queue.run(() => this.#begin(call, Math.max(end - performance.now(), 1)), waitMs, false, signal);
  }

  #begin(call: Call, timeoutMs: number): Promise<Answer> {
    const isOrdered = call.kind === "change" || call.kind === "commit";
    return isOrdered ? this.#outcomes.send({ ...call, timeoutMs }) : this.#attempt(call, timeoutMs);
  }

  async #attempt(call: Call, timeoutMs: number): Promise<Answer> {
    const { nodes } = this;
    const end = performance.now() + timeoutMs;
    // One silent node leaves time for another.
    const attemptMs = Math.min(nodes.attemptTimeoutMs, timeoutMs / Math.min(nodes.urls.length, 2));
    const { kind, signal } = call;
    const ids = kind === "read" || kind === "setting" ? undefined : this.#ids[kind === "merge" ? "write" : kind];
    const attempts = new Attempts(nodes, this.#deliveries, call, ids);
    let answered: NotApplied | undefined;
    for (let failures = 0, unavailable = 0; ; failures++) {
      if (signal?.aborted) throw attempts.error(aborted(signal));
      const [url, round] = [nodes.current, Math.floor(failures / nodes.urls.length)];
      const result = await attempts.next(url, Math.min(attemptMs * (round + 1), end - performance.now()));
      if (!(result instanceof NotApplied)) return result;
      if (signal?.aborted && !result.problem) throw attempts.error(aborted(signal));
      const status = result.problem?.status;
      if (status === 503) answered = result;
      if (call.kind === "merge" && attempts.unknown) {
        nodes.failed(url);
        throw attempts.error(result);
      }
      if (!result.retryable || (status === 429 && !attempts.unknown)) throw attempts.error(result);
      if (status !== 409 && status !== 429) nodes.failed(url);
      unavailable = !attempts.unknown && (status === 503 || isUnreachable(result)) ? unavailable + 1 : 0;
      const pauseMs = result.problem?.retry_after_ms ?? backoffMs(failures);
      // An attempt that the deadline cuts short would leave its outcome unknown.
      const isLate = end - performance.now() - pauseMs < attemptMs / 2;
      // A node that has answered says more than one that is down.
      const cause = isUnreachable(result) ? (answered ?? result) : result;
      if (isLate || unavailable >= ROUNDS_MAX * nodes.urls.length) throw attempts.error(cause);
      await sleep(pauseMs, signal);
    }
  }
}
