// The attempts of one operation: which id each has, and what each failure says of the outcome.
//
// - Once an attempt may have been applied, all further ones have its operation id. Until then each gets a new one.
// - A refusal says nothing about earlier attempts, unless the key has recorded it under that id.
// - A runtime or a proxy may send copies of an attempt. A refusal says nothing about the other copies, unless every
//   copy gets that refusal, or it came from the one process that may run them (the addressee: see delivery.ts).
// - A write tells its node a deadline. An eventual write is retried only after that deadline: a copy that began later
//   would replace newer writes.
import type { Problem } from "./api.js";
import { type Copies, type Deliveries, isMisdirected } from "./delivery.js";
import { NotApplied, OutcomeUnknown } from "./errors.js";
import type { Greeting, OperationId, OperationIds } from "./ids.js";
import { type Answer, type Nodes, failure, headersOf, refusal } from "./nodes.js";
import type { Call } from "./retry.js";
import { aborted, sleep } from "./waiting.js";

/** The node's share of the time of an attempt. The rest is for its answer. */
const NODE_SHARE = 0.8;

/** A merging command is lost with its addressee. After so long a silence, the client first makes sure that it lives. */
const MERGE_SILENT_MS_MAX = 1_000;

/** One attempt of a write. */
interface Attempt extends Copies {
  url: string;
  greeting: Greeting;
  id: OperationId;
  /** By `performance.now()`. */
  end: number;
  /** Copies of it may run at several nodes. */
  isEverywhere?: true;
}

export class Attempts {
  /** The id under which the operation may have been applied. */
  unknown?: OperationId;

  constructor(
    private readonly nodes: Nodes,
    private readonly deliveries: Deliveries,
    private readonly call: Call,
    private readonly ids?: OperationIds,
  ) {
    headersOf(call.headers);
    const { operation, idempotencyKey } = call;
    if (!ids || operation === undefined) return;
    if (idempotencyKey ? operation !== idempotencyKey : !/^[0-9a-f]+(\.[0-9a-f]+){3,4}$/.test(operation)) {
      throw new NotApplied(`"${operation}" is not the operation of an OutcomeUnknown of this call`);
    }
    this.unknown = { text: operation };
  }

  async next(url: string, withinMs: number): Promise<Answer | NotApplied> {
    try {
      return await (this.ids ? this.#write(url, withinMs, this.ids) : this.nodes.exchange(url, this.call, withinMs));
    } catch (thrown) {
      const error = failure(url, thrown);
      if (this.call.kind !== "setting") return error;
      if (error.problem?.status === 409) this.unknown = undefined;
      else if (error.problem?.outcome !== "not_applied" && !this.nodes.isUnsent(error)) {
        this.unknown = { text: `PUT ${this.call.path}` };
      }
      return error;
    }
  }

  error(last: NotApplied): Error {
    return this.unknown ? new OutcomeUnknown(this.unknown.text, last) : last;
  }

  async #write(url: string, withinMs: number, ids: OperationIds): Promise<Answer> {
    const { kind, signal, idempotencyKey } = this.call;
    const end = performance.now() + withinMs;
    const silentMsMax = kind === "merge" ? MERGE_SILENT_MS_MAX : Infinity;
    const greeting = await this.nodes.greeting(url, withinMs, silentMsMax, signal);
    if (signal?.aborted) throw aborted(signal);
    if (performance.now() >= end) throw new NotApplied(`${url}: no time was left to send it`, { retryable: true });
    const id = this.unknown ?? (idempotencyKey ? { text: idempotencyKey } : ids.issue(greeting));
    const attempt: Attempt = { url, greeting, id, end };
    try {
      const answer = await this.#send(attempt);
      const isOnlyCopy = !this.unknown && !attempt.isLost && !attempt.isMisdirected && !attempt.isEverywhere;
      this.unknown = this.call.isSettledBy?.(answer, id.text, isOnlyCopy) === false ? id : undefined;
      return answer;
    } catch (thrown) {
      const error = failure(url, thrown);
      const { problem } = error;
      if (problem?.outcome === "not_applied" && (problem.status === 409 || problem.status === 412 || problem.settled)) {
        this.unknown = undefined;
      } else if (this.#mayBeApplied(attempt, error)) {
        this.unknown = { ...id, text: idempotencyKey ?? problem?.operation ?? id.text };
        const mayBeginLater = !problem || attempt.isLost || isMisdirected(error);
        if (kind === "write" && mayBeginLater && error.retryable) await sleep(end - performance.now(), signal);
      } else if (problem?.outcome === "unknown" && !this.unknown) {
        // The node has taken the only attempt for a retry.
        const detail = problem.detail.replace(/outcome unknown.*/, "not applied");
        throw refusal({ ...problem, detail, outcome: "not_applied", operation: undefined, advice: undefined });
      }
      throw error;
    } finally {
      if (!this.unknown) id.release?.();
    }
  }

  /** Sends an attempt to its addressee. Where that is not possible, it goes to any node as a retry. */
  async #send(attempt: Attempt): Promise<Answer> {
    const [{ nodes, deliveries, call }, { url, greeting, id, end }] = [this, attempt];
    const kind = call.kind === "write" || call.kind === "merge" ? call.kind : "linearizable";
    const deadline = String(greeting.nowMs + Math.floor((end - performance.now()) * NODE_SHARE));
    const request = (isRetry: boolean) => {
      const headers = {
        ...call.headers,
        "idempotency-key": kind === "merge" ? undefined : headerOf(id.text),
        // Another process may have sent the same text before.
        "quorate-attempt": call.idempotencyKey ? undefined : isRetry ? "2" : "1",
        "quorate-deadline": deadline,
        "quorate-merge": call.mayMergeIn !== undefined && greeting.ticket && !this.unknown ? "tell" : undefined,
      };
      return { ...call, headers };
    };
    const isRetry = this.unknown !== undefined;
    if (!greeting.ticket) return nodes.exchange(url, request(isRetry), end - performance.now());
    const needsNoAddressee = isRetry || call.idempotencyKey || deliveries.spreads(url);
    if (kind === "merge" || !(kind === "write" ? deliveries.hides(url) : needsNoAddressee)) {
      try {
        return await deliveries.send({ url, greeting, request: request(isRetry), end, kind }, attempt);
      } catch (error) {
        if (!(kind === "linearizable" && error instanceof NotApplied && isMisdirected(error))) throw error;
      }
    }
    attempt.isEverywhere = true;
    return nodes.exchange(url, request(true), end - performance.now());
  }

  /** Whether some copy of an attempt may have had an effect. */
  #mayBeApplied({ isLost, isMisdirected, isEverywhere }: Attempt, error: NotApplied): boolean {
    if (isLost) return true;
    if (!error.problem) return Boolean(isMisdirected) || !this.nodes.isUnsent(error);
    return isEverywhere ? !isForEveryCopy(error.problem) : error.problem.outcome !== "not_applied";
  }
}

/** The request itself is wrong, or its user may not make it. */
export function isForEveryCopy({ status, denied, retryable }: Problem): boolean {
  return !retryable && (Boolean(denied) || [400, 401, 403, 404, 413, 422].includes(status));
}

/** A node takes the quotes off an `Idempotency-Key`. So a text that has quotes of its own is quoted once more. */
function headerOf(text: string): string {
  return text.startsWith('"') ? `"${text.replace(/["\\]/g, "\\$&")}"` : text;
}
