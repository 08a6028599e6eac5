// Generated from /openapi.json: REWRITE=1 make test-e2e ARGS='-k types_are_current'

export type Answered = {
  /** What Redis would answer: null, a number, a text, `{"base64": ..}` for other bytes, or a list of these. A
   * field with its value is a list of two, and so is a member with its score. */
  result: unknown;
};

export type Applied = {
  /** True if an earlier transaction had the same idempotency key. Nothing has changed now, and there are no
   * results. */
  repeated?: boolean | null;
  /** One for each operation, in their order: its key as the whole transaction has left it. */
  results: Array<StepResult>;
  /** The name of the transaction. */
  transaction: string;
};

/** Some events of a change feed. */
export type FeedPage = {
  /** The same holds for a moment that lies so many milliseconds before. Absent until that is known. */
  behind_ms?: number | null;
  /** For the next request. Save it after the effects of the events. */
  cursor: string;
  events: Array<FeedEvent>;
  /** Why some partition has not gone on. Pause before the next request. */
  stalled?: string | null;
  /** The consumer now has every write that was acknowledged at `quorum` or above before this request. */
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
  /** The deadline of a request that names none, in milliseconds. It grows with the round trip between the nodes. */
  deadline_ms?: number;
  /** This node's clock, in milliseconds since 1970. */
  now_ms: number;
  /** The first part of `Quorate-Delivery`. Only this process of this node runs a request with this ticket. */
  ticket?: string;
};

/** A request has failed. */
export type Problem = {
  /** What to do about it. */
  advice?: string | null;
  /** How many answered, or were in reach. */
  answered?: number | null;
  /** With 412: what the key holds. */
  current?: Array<StoredValue> | null;
  /** True if the user lacks a right. The status is 403, or 504 if an earlier attempt may have been applied. */
  denied?: boolean | null;
  /** What happened, for people. */
  detail: string;
  /** True if a later holder of the lock has written the key. */
  fenced?: boolean | null;
  /** With 409 after `Quorate-Merge: tell`: the command would merge. Send it without `Idempotency-Key`. */
  merges?: boolean | null;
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
  /** True if the operation was settled: no attempt of it was applied, or ever will be. */
  settled?: boolean | null;
  /** With 409 after a read: how many values the key has. `?siblings=true` lists them. */
  siblings?: number | null;
  status: number;
  title: string;
  /** With 412, or of a preview: the key's token. */
  token?: string | null;
};

export type Transaction = {
  /** A text of the caller, such as an order number. For 24 hours, a transaction with the same text changes
   * nothing. If it has other changes, it gets 422. */
  idempotency_key?: string | null;
  operations: Array<Step>;
};

/** The words of a command. */
export type Words = Array<Word>;

export type Entries = {
  /** How many entries the whole collection has. */
  count: number;
  entries: Array<Entry>;
  /** If there are more entries: what to give as `cursor`, to any node. */
  next?: string | null;
  /** `hash`, `set`, `zset` or `list`. */
  type: string;
};

export type LogPage = {
  /** Their positions have no gaps. There are none only at the end of the log. */
  entries: Array<StoredValue>;
};

export type Outcomes = {
  /** One for each operation, in their order. */
  results: Array<Outcome>;
};

export type Page = {
  items: Array<Item>;
  /** If there may be more keys: what to give as `after`, or with `reverse` as `before`, percent-encoded already. */
  next?: string | null;
};

export type Previewed = {
  result: unknown;
  /** The version that was read: the transaction must check it. */
  token: string;
};

export type ReceiptKey = {
  /** The key of the receipt, in the same bucket. */
  key_base64: string;
};

export type Settled = {
  /** If false, it never will be. */
  applied: boolean;
};

export type Unsettled = {
  /** Its key, or all keys of a transaction. With an idempotency key, `idempotency:TEXT` is one of them. */
  keys: Array<KeyName>;
  /** That of the 504, or the operation id that was sent as `Idempotency-Key`. */
  operation: string;
  /** Whether it was a transaction. The operation of a 504 says that itself. */
  transaction?: boolean;
};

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
  /** With `?json=true`: in place of `value` if that is JSON. */
  json?: unknown;
  value?: string | null;
  /** In place of `value` if that is not text. */
  value_base64?: string | null;
  /** When it was put, in milliseconds since 1970. */
  written_ms?: number | null;
};

/** The fields mean what the headers and parameters of a single request mean. */
export type Step = {
  /** That of the request if absent. */
  bucket?: string | null;
  /** What `incr` adds; 1 if absent. */
  by?: number | null;
  command?: Words | null;
  content_type?: string | null;
  /** Of `put`: the value expires at this time, in milliseconds since 1970. */
  expires_ms?: number | null;
  if_match?: string | null;
  if_none_match?: string | null;
  /** In place of `value`: any JSON. It is stored as compact text, by default as `application/json`. */
  json?: unknown;
  key?: string | null;
  key_base64?: string | null;
  op: StepKind;
  /** Of `put`, `incr`, `append` and `expire`: the key expires after this time. */
  ttl?: string | null;
  /** What is put, appended or pushed. Of `check`: the only value that the key must have. */
  value?: string | null;
  value_base64?: string | null;
};

export type Word = string | number | {
  base64: string;
};

/** An entry of a collection. Bytes that are not text stand in the field that ends in `_base64`. */
export type Entry = {
  /** The field of a hash, or the member of a set or a sorted set. */
  name?: string | null;
  name_base64?: string | null;
  /** In a sorted set. It is a text, because it may be `inf` or `-inf`. */
  score?: string | null;
  /** In a hash or a list. */
  value?: string | null;
  value_base64?: string | null;
};

export type Outcome = Item & {
  problem?: Problem | null;
  /** What the operation would have been answered alone. */
  status: number;
};

export type KeyName = {
  /** `default` if absent. */
  bucket?: string | null;
  key?: string | null;
  key_base64?: string | null;
};

/** `key` has what a key holds. All keys of the partition follow `reset`. At `listed`, drop those that did not.
 * `too_large` names a key whose siblings no read can return. */
export type FeedEventKind = "key" | "reset" | "listed" | "too_large";

export type StepKind =
  "check" | "get" | "put" | "delete" | "incr" | "append" | "push" | "command" | "expire" | "persist";
