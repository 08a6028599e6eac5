// Generated from /openapi.json: REWRITE=1 make test-e2e ARGS='-k types_are_current'

export type Answered = {
  /** What Redis would answer: null, a number, a text, `{"base64": ..}` for other bytes, or a list of these. A
   * field with its value is a list of two, and so is a member with its score. */
  result: unknown;
};

export type Applied = {
  /** One for each operation, in their order: its key as the whole transaction has left it. */
  results: Array<StepResult>;
  /** The name of the transaction. */
  transaction: string;
};

/** Some events of a change feed. */
export type FeedPage = {
  /** For the next request. Save it after the effects of the events. */
  cursor: string;
  events: Array<FeedEvent>;
  /** Why some partition has not gone on. Pause before the next request. */
  stalled?: string | null;
  /** There is no further change for now. */
  up_to_date: boolean;
};

/** A key with what it holds. */
export type Item = {
  /** A write with this context replaces these values. */
  context?: string | null;
  key?: string | null;
  /** In place of `key` if that is not text. */
  key_base64?: string | null;
  /** Oldest first. Empty if the key has no value; several after concurrent writes. */
  siblings?: Array<StoredValue> | null;
  /** In a watch: about how many states before this one were not told. */
  skipped?: number | null;
  /** At `linearizable`: the key's version, for compare-and-set. */
  token?: string | null;
};

export type NewClient = {
  /** The first part of an operation id. Only this user may use it, at any node. */
  client: string;
  /** This node's clock, in milliseconds since 1970. */
  now_ms: number;
};

/** A request has failed. */
export type Problem = {
  /** What to do about it. */
  advice?: string | null;
  /** How many answered, or were in reach. */
  answered?: number | null;
  /** With 412: what the key holds. */
  current?: Array<StoredValue> | null;
  /** What happened, for people. */
  detail: string;
  /** How many replicas the level needs. */
  needed?: number | null;
  /** If the outcome is unknown: send the request again with this as `Idempotency-Key`. */
  operation?: string | null;
  /** `not_applied`, or `unknown`: it may have been applied. */
  outcome: string;
  /** What each home replica did. */
  replicas?: Array<string> | null;
  /** With 429: when to try again, in milliseconds. */
  retry_after_ms?: number | null;
  /** True if it may succeed later, as after any 503. If it was not applied, give it a new `Idempotency-Key`. */
  retryable?: boolean | null;
  status: number;
  title: string;
  /** With 412: the key's token. */
  token?: string | null;
};

export type Transaction = {
  operations: Array<Step>;
};

/** The words of a command. */
export type Words = Array<Word>;

export type StepResult = Item & {
  /** The sum of `incr`, the length after `append`, the position of `push`. */
  number?: number | null;
};

export type FeedEvent = Item & {
  event: FeedEventKind;
  partition: number;
};

/** One of a key's values. */
export type StoredValue = {
  content_type?: string | null;
  /** The name of the write that put it. */
  dot?: string | null;
  /** When it expires, in milliseconds since 1970. */
  expires_ms?: number | null;
  value?: string | null;
  /** In place of `value` if that is not text. */
  value_base64?: string | null;
  /** When it was put, in milliseconds since 1970. */
  written_ms?: number | null;
};

/** The fields mean what the headers and parameters of a single request mean. */
export type Step = {
  /** `default` if absent. */
  bucket?: string | null;
  /** What `incr` adds; 1 if absent. */
  by?: number | null;
  content_type?: string | null;
  if_match?: string | null;
  if_none_match?: string | null;
  key?: string | null;
  key_base64?: string | null;
  op: StepKind;
  ttl?: string | null;
  /** What is put, appended or pushed. Of `check`: the only value that the key must have. */
  value?: string | null;
  value_base64?: string | null;
};

export type Word = string | number | {
  base64: string;
};

/** `key` has what a key holds. All keys of the partition follow `reset`. At `listed`, drop those that did not. */
export type FeedEventKind = "key" | "reset" | "listed";

export type StepKind = "check" | "get" | "put" | "delete" | "incr" | "append" | "push";
