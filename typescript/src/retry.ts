// Retries and failover. An operation ends NotApplied only if no attempt can have had an effect.
//
// - Upon silence, a broken connection, or a failure that time may fix: back off, and ask the next node.
// - Once an attempt may have been applied, all further ones have its operation id. Until then each gets a new one.
// - A refusal says nothing about earlier attempts, unless the key has recorded it under that id.
// - A write tells its node a deadline. An eventual one is sent again only after it: a copy that began later would
//   replace newer writes.
// - Only the answer to the last attempt counts: an attempt is aborted before the next one is sent.
import type { Settled, Unsettled } from "./api.js";
import { NotApplied, OutcomeUnknown } from "./errors.js";
import { type OperationId, OperationIds } from "./ids.js";
import { type Answer, type Nodes, type Request, duration, failure, headersOf } from "./nodes.js";
import { Outcomes } from "./outcomes.js";
import { Queue } from "./queue.js";

export const TIMEOUT_MS = 10_000;

/** The node's share of the time of an attempt. The rest is for its answer. */
const NODE_SHARE = 0.8;

/** An operation ends early after so many rounds in which every node was unavailable. */
const ROUNDS_MAX = 3;

/** A `write` may be eventual. A `change` is linearizable. A `merge` is an eventual command, and is sent once. */
export type Kind = "read" | "write" | "change" | "commit" | "merge";

export interface Call extends Request {
  kind: Kind;
  /** Of a `change` or a `commit`: the path of each key. */
  keys?: string[];
  /** The keys by which an unknown outcome is settled. */
  names?: () => Unsettled["keys"];
  timeoutMs?: number;
  operation?: string;
}

export class Retries {
  readonly #ids = { write: new OperationIds(), change: new OperationIds(), commit: new OperationIds() };
  readonly #outcomes = new Outcomes((call) => this.#attempt(call, call.timeoutMs));
  readonly #queue: Queue;

  constructor(
    readonly nodes: Nodes,
    concurrency = 64,
  ) {
    this.#queue = new Queue(concurrency);
  }

  async send(call: Call): Promise<Answer> {
    try {
      return await this.#queued(call);
    } catch (error) {
      if (error instanceof OutcomeUnknown && call.kind !== "merge") {
        error.settlesBy((timeoutMs) => this.settle(call, error.operation, timeoutMs));
      }
      throw error;
    }
  }

  /** Whether a call was applied under an operation id. If not, it never will be. */
  async settle(call: Omit<Call, "path">, operation: string, timeoutMs = TIMEOUT_MS): Promise<boolean> {
    const noted = await this.#outcomes.settle(operation, duration("timeoutMs", timeoutMs));
    if (noted !== undefined) return noted;
    const unsettled: Unsettled = { operation, keys: call.names?.() ?? [], transaction: call.kind === "commit" };
    const ofWrite = { "quorate-level": call.headers?.["quorate-level"], "quorate-attempt": "2" };
    const request = { path: "/v1/settle", headers: call.kind === "write" ? ofWrite : {} };
    const body = JSON.stringify(unsettled);
    return (await this.#attempt({ kind: "read", method: "POST", ...request, body }, timeoutMs)).json<Settled>().applied;
  }

  async #queued(call: Call): Promise<Answer> {
    const timeoutMs = duration("timeoutMs", call.timeoutMs ?? TIMEOUT_MS);
    // The queue's refusal would say "not applied" of an operation that may have been.
    if (call.operation !== undefined) return this.#begin(call, timeoutMs);
    if (call.timeoutMs === undefined) return this.#queue.run(() => this.#begin(call, timeoutMs), timeoutMs, true);
    const end = performance.now() + timeoutMs;
    const waitMs = timeoutMs - Math.min(this.nodes.attemptTimeoutMs, timeoutMs / 2);
    return this.#queue.run(() => this.#begin(call, Math.max(end - performance.now(), 1)), waitMs, false);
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
    const ids = call.kind === "read" ? undefined : this.#ids[call.kind === "merge" ? "write" : call.kind];
    const attempts = new Attempts(nodes, call, ids);
    for (let failures = 0, unavailable = 0; ; failures++) {
      const [url, round] = [nodes.current, Math.floor(failures / nodes.urls.length)];
      const result = await attempts.next(url, Math.min(attemptMs * (round + 1), end - performance.now()));
      if (!(result instanceof NotApplied)) return result;
      const status = result.problem?.status;
      if (call.kind === "merge" && attempts.unknown) {
        nodes.failed(url);
        throw attempts.error(result);
      }
      if (!result.retryable || (status === 429 && !attempts.unknown)) throw attempts.error(result);
      if (status !== 409 && status !== 429) nodes.failed(url);
      unavailable = !attempts.unknown && (status === 503 || isUnsent(result)) ? unavailable + 1 : 0;
      const pauseMs = result.problem?.retry_after_ms ?? backoffMs(failures);
      // An attempt that the deadline cuts short would leave its outcome unknown.
      const isLate = end - performance.now() - pauseMs < attemptMs / 2;
      if (isLate || unavailable >= ROUNDS_MAX * nodes.urls.length) throw attempts.error(result);
      await sleep(pauseMs);
    }
  }
}

/** The attempts of one operation. */
class Attempts {
  /** The id under which it may have been applied. */
  unknown?: OperationId;

  constructor(
    private readonly nodes: Nodes,
    private readonly call: Call,
    private readonly ids?: OperationIds,
  ) {
    headersOf(call.headers);
    if (!ids || call.operation === undefined) return;
    if (!/^[0-9a-f]+(\.[0-9a-f]+){3,4}$/.test(call.operation)) {
      throw new NotApplied(`"${call.operation}" is not the operation of an OutcomeUnknown`);
    }
    this.unknown = { text: call.operation };
  }

  next(url: string, withinMs: number): Promise<Answer | NotApplied> {
    const answer = this.ids ? this.#write(url, withinMs, this.ids) : this.nodes.exchange(url, this.call, withinMs);
    return answer.catch((thrown) => failure(url, thrown));
  }

  error(last: NotApplied): Error {
    return this.unknown ? new OutcomeUnknown(this.unknown.text, last) : last;
  }

  async #write(url: string, withinMs: number, ids: OperationIds): Promise<Answer> {
    const end = performance.now() + withinMs;
    const greeting = await this.nodes.greeting(url, withinMs);
    const leftMs = end - performance.now();
    if (leftMs <= 0) throw new NotApplied(`${url}: no time was left to send it`, { retryable: true });
    const id = this.unknown ?? ids.issue(greeting);
    const headers = {
      ...this.call.headers,
      "idempotency-key": this.call.kind === "merge" ? undefined : id.text,
      "quorate-attempt": this.unknown ? "2" : "1",
      "quorate-deadline": String(greeting.nowMs + Math.floor(leftMs * NODE_SHARE)),
    };
    try {
      const answer = await this.nodes.exchange(url, { ...this.call, headers }, leftMs);
      this.unknown = undefined;
      return answer;
    } catch (thrown) {
      const error = failure(url, thrown);
      const { problem } = error;
      if (problem?.outcome === "not_applied") {
        if (problem.status === 409 || problem.status === 412 || problem.settled) this.unknown = undefined;
      } else if (!isUnsent(error)) {
        this.unknown = { ...id, text: problem?.operation ?? id.text };
        if (!problem && this.call.kind === "write") await sleep(end - performance.now());
      }
      throw error;
    } finally {
      if (!this.unknown) id.release?.();
    }
  }
}

/** Whether there was no connection. Not every runtime tells. */
function isUnsent({ cause }: NotApplied): boolean {
  return cause instanceof Error && "code" in cause && (cause.code === "ECONNREFUSED" || cause.code === "ENOTFOUND");
}

export function backoffMs(failures: number): number {
  return Math.random() * Math.min(10 * 2 ** failures, 300);
}

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, Math.max(ms, 0)));
}
