// Unknown outcomes. Suppose that a linearizable write ends as unknown, and the same client then begins another on that
// key. The first write is never applied after the second, and the second does not erase the first one's outcome.
//
// - Upon an unknown outcome: note the operation under its key. Its request slot is not used again.
// - Upon the next linearizable write to the key: settle the noted operations first. If that fails, the new write is not
//   applied.
// - Upon an outcome: remember it, because a busy key forgets it after ten seconds.
// - Upon a retry: settle nothing. Answer with the remembered outcome. Without one, send the retry; its answer removes
//   the note.
//
// To settle is to send, under the operation's id, a compare-and-set that cannot hold. The key answers with what it has
// recorded under that id, or records the conflict, and then applies no copy of the operation.
import { NotApplied, OutcomeUnknown, QuorateError } from "./errors.js";
import { Answer } from "./nodes.js";
import type { Call } from "./retry.js";
import { unlessAborted } from "./waiting.js";

/** Of notes and outcomes together. The oldest is dropped. */
const NOTES_MAX = 4_096;

/** No key has it: a version above 0 has a ballot. */
const IMPOSSIBLE_TOKEN = "0.0.0.0.1";

/** If a node gives these for good, it refuses every copy of the operation too. With 504 the key has forgotten it. */
const FINAL_STATUSES = [400, 404, 504];

type Timed = Call & { timeoutMs: number };

interface Note {
  /** The path of its key. */
  key: string;
  /** A command is repeated for its result, once it is known to be applied. */
  command?: Call;
  settling?: Promise<void>;
  outcome?: Answer | "not applied";
}

export class Outcomes {
  /** By operation, oldest first. */
  readonly #notes = new Map<string, Note>();
  /** Those without an outcome, by key. */
  readonly #open = new Map<string, Map<string, Note>>();

  constructor(private readonly attempt: (call: Timed) => Promise<Answer>) {}

  /** Sends a linearizable write, or a transaction. */
  async send(call: Timed): Promise<Answer> {
    const { operation, keys = [] } = call;
    const note = operation === undefined ? undefined : this.#notes.get(operation);
    if (operation !== undefined && note && note.key === keys[0]) return this.#retry(call, operation, note);
    const mustSettle = operation === undefined && keys.some((key) => this.#open.has(key));
    const settled = () => this.#settleAll(keys, call.timeoutMs);
    const timeoutMs = mustSettle ? await unlessAborted(settled(), call.signal) : call.timeoutMs;
    try {
      return await this.attempt({ ...call, timeoutMs });
    } catch (error) {
      // A write with an idempotency key is not settled: its caller may repeat it, and expects it to be applied then.
      if (error instanceof OutcomeUnknown && call.kind === "change" && keys[0] && !call.idempotencyKey) {
        const command = call.method === "POST" ? { ...call, headers: undefined, signal: undefined } : undefined;
        this.#note(error.operation, { key: keys[0], command });
      }
      throw error;
    }
  }

  /** Whether a noted operation was applied. None if there is no note, or its key has forgotten it. */
  async settle(operation: string, timeoutMs: number): Promise<boolean | undefined> {
    const note = this.#notes.get(operation);
    if (note && !note.outcome) await this.#settleAll([note.key], timeoutMs);
    return note?.outcome && note.outcome !== "not applied";
  }

  async #retry(call: Timed, operation: string, note: Note): Promise<Answer> {
    const end = performance.now() + call.timeoutMs;
    if (!note.outcome) {
      try {
        const answer = await this.attempt(call);
        this.#forget(operation, note);
        return answer;
      } catch (error) {
        // The refusal may come from another task's settling.
        if (note.settling) await until(end, note.settling).catch(() => {});
        if (!note.outcome) {
          if (error instanceof NotApplied && error.problem) this.#forget(operation, note);
          throw error;
        }
      }
    }
    if (note.outcome === "not applied") {
      throw new NotApplied(`operation ${operation} is settled as not applied: call without it`, { retryable: true });
    }
    const answer = this.#inSession(note.outcome, note.key, call, end);
    return answer.catch((last) => Promise.reject(new OutcomeUnknown(operation, last)));
  }

  /** A remembered answer has no session token. A linearizable read gives one that covers the write. */
  async #inSession(answer: Answer, path: string, call: Call, end: number): Promise<Answer> {
    const token = call.headers?.["quorate-session"];
    if (!token) return answer;
    const headers = { "quorate-level": "linearizable", "quorate-session": token };
    const read = await this.attempt({ kind: "read", path, headers, timeoutMs: leftMs(end) });
    const response = new Response(null, answer.response);
    response.headers.set("quorate-session", read.header("quorate-session") ?? token);
    return new Answer(response, answer.body);
  }

  /** Returns the time that is left. */
  async #settleAll(keys: string[], timeoutMs: number): Promise<number> {
    const end = performance.now() + timeoutMs;
    const shared = ([operation, note]: [string, Note]) =>
      (note.settling ??= this.#settle(operation, note, end).finally(() => (note.settling = undefined)));
    try {
      await until(end, Promise.all(keys.flatMap((key) => [...(this.#open.get(key) ?? [])].map(shared))));
      return leftMs(end);
    } catch (cause) {
      if (!(cause instanceof QuorateError)) throw cause;
      const message = `not sent, because an earlier write to the key could not be settled: ${cause.message}`;
      throw new NotApplied(message, { retryable: cause.retryable, cause });
    }
  }

  async #settle(operation: string, note: Note, end: number): Promise<void> {
    const send = (call: Call) => this.attempt({ ...call, operation, timeoutMs: leftMs(end) });
    const headers = { "quorate-level": "linearizable", "if-match": IMPOSSIBLE_TOKEN };
    try {
      const applied = await send({ kind: "change", method: "DELETE", path: note.key, headers });
      note.outcome = note.command ? await send(note.command) : applied;
    } catch (error) {
      if (!(error instanceof QuorateError && error.problem)) throw error;
      if (error instanceof NotApplied) note.outcome = "not applied";
      else if (error.retryable || !FINAL_STATUSES.includes(error.problem.status)) throw error;
    }
    this.#close(operation, note);
  }

  #note(operation: string, note: Note): void {
    if (this.#notes.has(operation)) return;
    const [oldest] = this.#notes;
    if (oldest && this.#notes.size >= NOTES_MAX) this.#forget(...oldest);
    this.#notes.set(operation, note);
    this.#open.set(note.key, (this.#open.get(note.key) ?? new Map<string, Note>()).set(operation, note));
  }

  #close(operation: string, { key }: Note): void {
    const open = this.#open.get(key);
    if (open?.delete(operation) && open.size === 0) this.#open.delete(key);
  }

  #forget(operation: string, note: Note): void {
    this.#close(operation, note);
    this.#notes.delete(operation);
  }
}

function timeIsUp(): NotApplied {
  return new NotApplied("the time is up", { retryable: true });
}

function leftMs(end: number): number {
  const left = end - performance.now();
  if (left <= 0) throw timeIsUp();
  return left;
}

/** Waits for work that another caller may have given more time. */
function until(end: number, work: Promise<unknown>): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(timeIsUp()), Math.max(end - performance.now(), 0));
    work.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}
