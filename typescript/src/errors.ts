// Errors: the class says whether the operation may have been applied.
import type { Problem } from "./api.js";

/** An operation has failed. */
export abstract class QuorateError extends Error {
  /** What the last node said, if one has answered. */
  readonly problem?: Problem;
  /** Whether it may succeed a little later. */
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

/** A check of a transaction did not hold. */
export class Conflict extends NotApplied {
  override name = "Conflict";
}

/** A key that was read as one value has several. */
export class Siblings extends NotApplied {
  override name = "Siblings";
}

/** It may have been applied, or may be later. To retry, make the same call with the option `operation`. */
export class OutcomeUnknown extends QuorateError {
  override name = "OutcomeUnknown";

  constructor(
    readonly operation: string,
    last: QuorateError,
  ) {
    super(`operation ${operation} may have been applied; its last attempt: ${last.message}`, last);
  }
}
