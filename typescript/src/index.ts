// The TypeScript client of a Quorate cluster, over HTTP.
export type * as api from "./api.js";
export { Bucket, type BucketSettings, Client, type ClientOptions, type Committed } from "./client.js";
export type { Hash, List, MemberSet, SortedSet } from "./collections.js";
export { BatchError, Denied, Fenced, Inexact, LockLost, LockTaken } from "./errors.js";
export { Conflict, NotApplied, OutcomeUnknown, QuorateError, Siblings } from "./errors.js";
export type { FeedEvent, FeedOptions, FeedPage } from "./feed.js";
export type { Cas, Keys, Written } from "./keys.js";
export type { Lease, LockOptions } from "./lock.js";
export type { Log, LogEntry } from "./log.js";
export type { BucketOptions, CallOptions, ChangeOptions, CollectionOptions, ExpiryOptions } from "./options.js";
export type { Level, Options, PutOptions, ValueOptions } from "./options.js";
export type { Data, Read, Resolve, Sibling } from "./read.js";
export type { ScanOptions } from "./scan.js";
export { Session } from "./session.js";
export type { Transaction } from "./transaction.js";
export type { WatchOptions } from "./watch.js";
