// The options that several calls share: their types, and their rules for the checks at run time.
import { callback, isRecord, number, rule, text } from "./arguments.js";
import type { Data, Resolve } from "./read.js";

/** A consistency level. `any` is for writes only. */
export type Level =
  | "any"
  | "one"
  | "quorum"
  | "all"
  | "linearizable"
  | `r${number}w${number}`
  | `within:${number}${"ms" | "s" | "min" | "h"}`
  | "local_quorum"
  | `local_quorum@${string}`
  | "each_quorum";

const LEVEL = /^(any|one|quorum|all|linearizable|r\d+w\d+|within:\d.*|local_quorum(@.+)?|each_quorum)$/;

export interface Options {
  /** That of the listener or the bucket by default. */
  level?: Level;
  /** For all attempts together: 10,000 by default. */
  timeoutMs?: number;
  /**
   * The token of a lock. Reads and writes are linearizable, and a write throws `Fenced` once a later holder has written
   * the key.
   */
  fence?: string;
}

export interface BucketOptions<In = Data, Out = string> extends Options {
  /** Makes one value of siblings: the newest, or what a function makes of the values, which come oldest first. */
  resolve?: Resolve<In, Out>;
}

export interface CallOptions extends Options {
  /** Cancels the call. It throws `NotApplied`, or `OutcomeUnknown` if a write was under way. */
  signal?: AbortSignal;
}

export interface CollectionOptions extends CallOptions {
  /** A text of yours, such as an order number. Calls with the same text and the same arguments are applied once. */
  idempotencyKey?: string;
}

export interface ChangeOptions extends Omit<CollectionOptions, "level"> {
  /** Of an `OutcomeUnknown`: this call retries that one, and must have the same arguments. */
  operation?: string;
}

export interface ExpiryOptions {
  /** The value expires after this time. */
  ttlMs?: number;
}

export interface ValueOptions extends ExpiryOptions {
  contentType?: string;
}

export interface PutOptions extends Options, ChangeOptions, ValueOptions {
  /** Replace the values that came with this context, and no others. */
  context?: string;
}

const matches = (pattern: RegExp) => (value: unknown) => typeof value === "string" && pattern.test(value);

export const level = rule("a level such as one, quorum, all, linearizable or within:2s", matches(LEVEL));
export const signal = rule("an AbortSignal", (value) => !callback((value as AbortSignal | null)?.addEventListener));
export const resolve = rule('"newest" or a function', (value) => value === "newest" || !callback(value));
export const fence = rule("the token of a lock", matches(/^\d+(\.\d+){4}$/));

/** A header carries it, which has only ASCII and loses spaces at its ends. */
const idempotencyKey = rule("printable ASCII without a space at its ends", matches(/^[!-~]([ -~]*[!-~])?$/));

export const linearizable = rule('always "linearizable" here', (value) => value === "linearizable");

export const OF_HANDLE = { level, timeoutMs: number, fence };
export const OF_CALL = { ...OF_HANDLE, signal };
export const OF_COLLECTION = { ...OF_CALL, idempotencyKey };
export const OF_CHANGE = { ...OF_COLLECTION, level: linearizable, operation: text };
export const OF_EXPIRY = { ttlMs: number };
export const OF_VALUE = { ...OF_EXPIRY, contentType: text };
export const OF_DELETE = { ...OF_CHANGE, level, context: text };

/** `kv.set("a", "x")` is how Redis and Deno KV write a value. */
export function notAValue(value: unknown): string | undefined {
  const advice = "is no value: set(key) opens a set of members, and put(key, value) writes a value";
  return isRecord(value) ? undefined : advice;
}
