// Errors: the class says whether the operation may have been applied.
import type { Problem } from "./api.js";

/** An operation has failed. */
export abstract class QuorateError extends Error {
  /** What the last node said, if one has answered. */
  readonly problem?: Problem;
  /** Whether it is safe to make the call again, and that may succeed. After `OutcomeUnknown`, pass its `operation`. */
  readonly retryable: boolean;

  constructor(message: string, details: { problem?: Problem; retryable?: boolean; cause?: unknown } = {}) {
    super(message, details.cause === undefined ? {} : { cause: details.cause });
    this.problem = details.problem;
    this.retryable = details.retryable ?? false;
  }
}

/** It had no effect, and will have none. */
export class NotApplied extends QuorateError {
  override name = "NotApplied";
}

/** A check of a transaction did not hold, or others kept changing its keys until the timeout. */
export class Conflict extends NotApplied {
  override name = "Conflict";
}

/** A key that was read as one value has several. */
export class Siblings extends NotApplied {
  override name = "Siblings";
}

/** The login was refused, or the user lacks the right. Its `name` is that of its base. */
export class Denied extends NotApplied {}

/** A later holder of the lock has written the key. */
export class Fenced extends NotApplied {
  override name = "Fenced";
}

/** Another holder still had the lock when the wait ended. */
export class LockTaken extends NotApplied {
  override name = "LockTaken";
}

/** The lock was lost before its function ended, so another holder may have run at the same time. */
export class LockLost extends QuorateError {
  override name = "LockLost";
}

/** A count was applied, but a JavaScript number would round its result. */
export class Inexact extends QuorateError {
  override name = "Inexact";

  constructor(readonly exact: bigint) {
    super(`the operation was applied, but a number cannot hold its result ${exact}; the error has it in \`exact\``);
  }
}

/** Some keys of a batch have failed. */
export class BatchError<T = unknown> extends QuorateError {
  override name = "BatchError";

  /** `results` has a result or an error for each key, in their order. */
  constructor(readonly results: (T | QuorateError)[]) {
    const errors = results.filter((result) => result instanceof QuorateError);
    super(`${errors.length} of ${results.length} keys failed; the first: ${errors[0]?.message}`);
  }
}

/** It may have been applied, or may be later. `settle` it, or make the same call with the option `operation`. */
export class OutcomeUnknown extends QuorateError {
  override name = "OutcomeUnknown";
  #settle?: (timeoutMs?: number) => Promise<boolean>;

  constructor(
    readonly operation: string,
    last: QuorateError,
  ) {
    super(`operation ${operation} may have been applied; its last attempt: ${last.message}`, last);
  }

  /**
   * Whether it was applied. If not, it never will be.
   * Throws this error again while too few replicas answer, and always for an eventual write that has not arrived.
   * A write of one key with an `idempotencyKey` is not settled: make the call again.
   */
  async settle(options: { timeoutMs?: number } = {}): Promise<boolean> {
    const isValid = typeof options === "object" && Object.keys(options).every((name) => name === "timeoutMs");
    if (!isValid) throw new NotApplied("settle: options is an object with only timeoutMs");
    if (!this.#settle) throw this;
    return this.#settle(options.timeoutMs).catch((cause) => Promise.reject(Object.assign(this, { cause })));
  }

  /** @internal */
  settlesBy(settle: (timeoutMs?: number) => Promise<boolean>): void {
    this.#settle = settle;
  }
}

/** Throws the error of a call that takes no `operation`: made again, it could be applied twice. */
export function withoutRetry(error: unknown): never {
  throw error instanceof OutcomeUnknown ? Object.assign(error, { retryable: false }) : error;
}

export function outOfTime(what: string, tries: number, { message, problem }: Conflict): Conflict {
  return new Conflict(`the ${what} ran out of time after try ${tries}: ${message}`, { problem, retryable: true });
}
