// The client and its buckets: handles, sessions, and the operations on several keys.
import type { Applied, Previewed, ReceiptKey, Step, StepResult, Transaction, Words } from "./api.js";
import { anything, boolean, callback, check, data, duration, each, fields, guard, isRecord } from "./arguments.js";
import { number, pairs, rule, text, whole } from "./arguments.js";
import { putEach, putMany, readEach, readMany } from "./batch.js";
import { type Pairs, listOf } from "./collections.js";
import { NotApplied, OutcomeUnknown, withoutRetry } from "./errors.js";
import { FEED_OPTIONS, type FeedOptions, type FeedPage, pages } from "./feed.js";
import { Keys, type Written, pathOf, refuseIdempotencyKey, withQuery } from "./keys.js";
import { LOCK_OPTIONS, type LockOptions, type Work, withLock } from "./lock.js";
import { Log } from "./log.js";
import { CONNECT_OPTIONS, type ConnectOptions, Nodes } from "./nodes.js";
import type { BucketOptions, CallOptions, ChangeOptions, CollectionOptions, Level, ValueOptions } from "./options.js";
import { OF_CALL, OF_CHANGE, OF_COLLECTION, OF_HANDLE, OF_VALUE, level, resolve, signal } from "./options.js";
import { type Data, type Format, type Read, TEXT, compare, either, jsonFormat, percentEncoded } from "./read.js";
import { readOf, resolving, toJson } from "./read.js";
import { Retries, TIMEOUT_MS } from "./retry.js";
import { OF_SCAN, type ScanOptions, inSession, reads } from "./scan.js";
import { Session } from "./session.js";
import { type Decide, receiptOf, transact } from "./transaction.js";
import { type WatchOptions, follow } from "./watch.js";

export interface ClientOptions extends ConnectOptions, BucketOptions {
  /** Operations that are under way at a time: 64 by default. Further ones wait their turn. */
  concurrency?: number;
}

/** What a new bucket is like. The cluster's defaults count for the rest. */
export interface BucketSettings {
  /** The level of the requests that name none. */
  level?: Level;
  /** Copies of each key. */
  replicas?: number;
  /** Turns on the change feed. A consumer may stay away for so long. */
  feedMs?: number;
}

/**
 * One result for each step. That of the first `get` of a key has `read`.
 * If `repeated`, an earlier commit had the same idempotency key: nothing has changed now, and there are no results.
 */
export type Committed<V = string> = (StepResult & { readonly read?: Read<V> })[] & { repeated?: true };

type Limits = Pick<CallOptions, "timeoutMs" | "signal">;

/** A key space, with defaults for its operations. */
export class Bucket<In = Data, Out = string> extends Keys<In, Out> {
  static {
    const handle = { "options?": fields({ ...OF_HANDLE, resolve }) };
    const scan = { "prefix?": data, "options?": fields(OF_SCAN) };
    const ofTransaction = (it: unknown) =>
      isRecord(it) && it.idempotencyKey !== undefined
        ? "takes no idempotencyKey: call tx.claim(text) in the function"
        : fields({ ...OF_CALL, level: OF_CHANGE.level })(it);
    const isOne = (it: unknown) => Object.values(it as object).filter((value) => value !== undefined).length === 1;
    const watched = (it: unknown) =>
      fields({ key: data, prefix: data })(it) ?? (isOne(it) ? undefined : "has either a key or a prefix");
    guard(this.prototype, {
      rejects: {
        readMany: { keys: each(data), "options?": fields(OF_CALL) },
        putMany: { pairs, "options?": fields({ ...OF_CALL, ...OF_VALUE }) },
        count: scan,
        lock: { name: data, function: callback, "options?": LOCK_OPTIONS },
        commit: { steps: each(rule("an object", isRecord)), "options?": fields(OF_CHANGE) },
        transaction: { function: callback, "options?": ofTransaction },
      },
      throws: {
        bucket: { name: text, ...handle },
        json: handle,
        session: { "session?": rule("a Session", (it) => it instanceof Session) },
        scan,
        keys: { "prefix?": data, "options?": fields({ ...OF_SCAN, binary: boolean }) },
        log: { key: data, "options?": fields(OF_COLLECTION) },
        watch: { keys: watched, "options?": fields({ ...OF_CALL, onUpToDate: callback }) },
        feed: { "options?": FEED_OPTIONS },
      },
    });
  }

  /** A handle of a bucket. It has the defaults of this one, but for the options. */
  bucket(name: string, options: BucketOptions<In, Out> = {}): Bucket<In, Out> {
    return this.#handle(name, this.format, options);
  }

  /** The same keys with JSON values. Nothing checks at run time that a stored value is a `T`. */
  json<T = unknown>(options: BucketOptions<T, T> = {}): Bucket<T, T> {
    return this.#handle(this.name, jsonFormat<T>(this.format), options);
  }

  /** The same keys in a session: a read shows what the session has written or read before, at any level. */
  session(session = new Session()): Bucket<In, Out> {
    return new Bucket(this.retries, this.name, { ...this.defaults, session });
  }

  /** Reads many keys at once. Throws `BatchError` if some fail. */
  async readMany(keys: Data[], options: CallOptions = {}): Promise<Read<Out>[]> {
    if (this.defaults.session) return readEach(this, keys, options);
    return readMany(this.retries, this, keys, this.#completed(options));
  }

  /** Writes many keys at once. It is no transaction: `BatchError` tells the outcome of each if some fail. */
  async putMany(pairs: Pairs<In>, options: CallOptions & ValueOptions = {}): Promise<Written[]> {
    const { encode, contentType } = this.format;
    const encoded = listOf(pairs, anything).map(([key, value]) => [key, encode(value)] as const);
    const typed = { ...options, contentType: options.contentType ?? contentType };
    const [bucket, { level, timeoutMs, fence }] = [this.#handle(this.name, TEXT), this.#completed(options)];
    const goesAlone = this.defaults.session || fence !== undefined || level === "linearizable";
    if (goesAlone) return putEach(bucket, encoded, typed);
    return putMany(this.retries, bucket, encoded, { ...typed, level, timeoutMs });
  }

  /** Reads the keys that begin with `prefix`, in byte order. It is no snapshot. */
  scan(prefix: Data = "", options: ScanOptions = {}): AsyncGenerator<Read<Out>> {
    return this.#scan(prefix, true, options);
  }

  /** As `scan`, but only the keys: as text, or with `binary` as bytes. */
  keys(prefix: Data, options: ScanOptions & { binary: true }): AsyncGenerator<Uint8Array>;
  keys(prefix?: Data, options?: ScanOptions): AsyncGenerator<string>;
  async *keys(prefix: Data = "", options: ScanOptions & { binary?: true } = {}): AsyncGenerator<Data> {
    for await (const { key, keyBytes } of this.#scan(prefix, false, options)) {
      if (!options.binary && compare(key, keyBytes)) throw new NotApplied(`"${key}" is no text: pass { binary: true }`);
      yield options.binary ? keyBytes : key;
    }
  }

  async count(prefix: Data = "", options: ScanOptions = {}): Promise<number> {
    let count = 0;
    for (const all = this.#scan(prefix, false, options); !(await all.next()).done; ) count++;
    return count;
  }

  /** Runs `work` while it holds a lock, and renews that. Throws `LockLost` if it was lost before the end. */
  lock<T>(name: Data, work: Work<T>, options: LockOptions = {}): Promise<T> {
    return withLock(this.#handle(this.name, TEXT), name, work, options);
  }

  /** The log under a key. Its end is read at `linearizable`, unless a level is named outside a session. */
  log(key: Data, options: CollectionOptions = {}): Log {
    const { level: named, timeoutMs } = this.#completed(options);
    const level = (this.defaults.session ? undefined : named) ?? "linearizable";
    const read = { kind: "read", headers: { "quorate-level": level }, timeoutMs } as const;
    return new Log({
      change: (name, words) => {
        const result = this.change(name, key, words, options);
        return name === "trim" || options.idempotencyKey ? result : result.catch(withoutRetry);
      },
      read: async (at, signal) => {
        refuseIdempotencyKey(options);
        return (await this.retries.send({ ...read, path: `${this.path(key, "log")}?from=${at}`, signal })).json();
      },
      watch: (signal) => this.#watch({ key }, { level, timeoutMs, signal }),
      signal: options.signal,
    });
  }

  /** @internal */
  async preview(earlier: Words[], command: Words, limits: Limits): Promise<Previewed> {
    const [path, body] = [`/v1/preview?bucket=${percentEncoded(this.name)}`, JSON.stringify({ earlier, command })];
    return (await this.retries.send({ kind: "read", method: "POST", path, body, ...limits })).json();
  }

  /** @internal */
  async receiptKey(text: string, limits: Limits): Promise<Data> {
    const path = withQuery("/v1/receipt", { bucket: percentEncoded(this.name), text: percentEncoded(text) });
    try {
      const answer = await this.retries.send({ kind: "read", path, ...limits });
      return either(undefined, answer.json<ReceiptKey>().key_base64);
    } catch (error) {
      // A node of an earlier release has no such route, and its cluster no hidden receipts.
      if (error instanceof NotApplied && error.problem?.status === 404) return receiptOf(text);
      throw error;
    }
  }

  /** Applies all steps or none, in one request. Throws `Conflict` if a check does not hold. */
  async commit(steps: Step[], options: ChangeOptions = {}): Promise<Committed<Out>> {
    const [{ operation, idempotencyKey }, { fence, timeoutMs, signal }] = [options, this.#completed(options)];
    const operations = steps.map((step) => ({ ...step, bucket: step.bucket ?? this.name }));
    const receipts = idempotencyKey ? [{ op: "put", bucket: this.name, key: receiptOf(idempotencyKey) } as const] : [];
    const all: typeof operations = [...operations, ...receipts];
    if (all.length === 0) return [];
    const isRead = ({ op }: Step) => op === "get" || op === "check";
    await this.#spread(operations.filter(({ op }) => op === "get"), { timeoutMs, signal }).catch((error) => {
      throw operation === undefined ? error : new OutcomeUnknown(operation, error);
    });
    const bucket = idempotencyKey && percentEncoded(this.name);
    const answer = await this.retries.send({
      kind: all.every(isRead) ? "read" : "commit",
      keys: all.flatMap((step) => pathOfStep(step) ?? []),
      names: () => all.map(({ bucket, key, key_base64 }) => ({ bucket, key, key_base64 })),
      method: "POST",
      path: withQuery("/v1/transaction", { bucket, fence: all.every(isRead) ? undefined : fence }),
      body: toJson({ operations, idempotency_key: idempotencyKey } satisfies Transaction),
      timeoutMs,
      operation,
      signal,
    });
    const { session } = this.defaults;
    if (session) {
      const seen = new Set(operations.flatMap((step) => (step.op !== "check" && nameOfStep(step)) || []));
      await Promise.all([...seen].map((name) => session.enter(name, { timeoutMs, signal })));
    }
    const { results, repeated } = answer.json<Applied>();
    for (const result of results) {
      if (result.siblings) Object.defineProperty(result, "read", { value: readOf(this.format, result) });
    }
    return repeated ? Object.assign(results, { repeated }) : results;
  }

  /** Runs `decide`, and commits its writes. Runs it again if a key that it has read has changed meanwhile. */
  async transaction<T>(decide: Decide<T, In, Out>, options: Omit<CallOptions, "level"> = {}): Promise<T> {
    const { fence, timeoutMs = this.retries.nodes.stretched(TIMEOUT_MS), signal } = this.#completed(options);
    return transact(this.bucket(this.name, { fence }), decide, duration("timeoutMs", timeoutMs), signal);
  }

  /** Yields what the keys hold, and then their changes. It may skip a state, but never the last one. */
  watch(keys: { key: Data } | { prefix: Data }, options: WatchOptions = {}): AsyncGenerator<Read<Out>> {
    this.#requireNoSession("watch");
    return this.#watch(keys, options);
  }

  /** The bucket's change feed, page by page: the last state of every key that has changed since the cursor. */
  feed(options: FeedOptions = {}): AsyncGenerator<FeedPage<Out>> {
    this.#requireNoSession("feed");
    return pages(this.retries, this.name, this.format, { ...options, timeoutMs: this.#completed(options).timeoutMs });
  }

  /** An eventual write of the session may be on one replica only. A read in the session brings it to a majority. */
  async #spread(steps: (Step & { bucket: string })[], limits: Limits): Promise<void> {
    const { session } = this.defaults;
    if (!session) return;
    const names = new Set(steps.flatMap((step) => nameOfStep(step) ?? []));
    await Promise.all([...names].map((name) => session.spread(name, limits)));
  }

  #watch({ key, prefix = "" }: { key?: Data; prefix?: Data }, options: WatchOptions): AsyncGenerator<Read<Out>> {
    const which = key === undefined ? `prefix=${percentEncoded(prefix)}` : `key=${percentEncoded(key)}`;
    const [path, completed] = [`/v1/watch?bucket=${percentEncoded(this.name)}&${which}`, this.#completed(options)];
    const keys = { format: this.format, get: (key: Data) => this.get(key, completed) };
    return follow(this.retries.nodes, keys, path, { ...options, ...completed });
  }

  #scan(prefix: Data, withValues: boolean, given: ScanOptions): AsyncGenerator<Read<Out>> {
    const path = `/v1/kv/${percentEncoded(this.name)}?prefix=${percentEncoded(prefix)}&values=${withValues}`;
    const scan = (options: ScanOptions) => reads(this.retries, path, this.format, options);
    const [completed, keys] = [this.#completed(given), this.defaults.session?.keysOf(this.name)];
    const options = { ...given, ...completed };
    return keys ? inSession(scan, { keys, get: (key) => this.get(key, completed) }, prefix, options) : scan(options);
  }

  #handle<I, O>(name: string, format: Format<I, O>, options: BucketOptions<I, O> = {}): Bucket<I, O> {
    const { timeoutMs, fence } = this.#completed(options);
    const defaults = { level: options.level ?? this.defaults.level, timeoutMs, fence, session: this.defaults.session };
    return new Bucket(this.retries, name, { ...defaults, format: resolving(format, options.resolve) });
  }

  #completed(options: CallOptions): CallOptions {
    const { timeoutMs = this.defaults.timeoutMs, fence = this.defaults.fence, signal } = options;
    return { level: this.level(options), timeoutMs, fence, signal };
  }

  #requireNoSession(method: string): void {
    if (this.defaults.session) throw new NotApplied(`${method} takes no session: use a handle without one`);
  }
}

/** None if its key is malformed: the node says why. */
function pathOfStep({ bucket, key, key_base64 }: Step & { bucket: string }): string | undefined {
  try {
    return pathOf(bucket, either(key, key_base64));
  } catch {
    return undefined;
  }
}

/** The name of its key in a session. */
function nameOfStep(step: Step & { bucket: string }): string | undefined {
  return pathOfStep(step)?.replace("/v1/kv/", "");
}

/** The bucket `default` of a cluster. It connects on first use, and needs no closing. */
export class Client extends Bucket {
  static {
    const limits = { timeoutMs: number, signal };
    guard(this.prototype, {
      rejects: {
        createBucket: { name: text, "settings?": fields({ level, replicas: number, feedMs: number, ...limits }) },
        enableFeed: { name: text, keepMs: number, "options?": fields(limits) },
      },
    });
  }

  /** `urls` are the HTTP addresses of nodes, as a list or with commas. They are tried in this order. */
  constructor(urls: string | string[], options: ClientOptions = {}, ...surplus: never[]) {
    const addresses = rule("a string or an array with HTTP addresses", (it) => !text(it) || !each(text)(it));
    const known = fields({ ...OF_HANDLE, resolve, concurrency: number, ...CONNECT_OPTIONS });
    check("Client", { urls: addresses, options: known }, [urls, options, ...surplus]);
    const defaults = { level: options.level, timeoutMs: options.timeoutMs, fence: options.fence };
    const format = resolving(TEXT, options.resolve);
    super(new Retries(new Nodes(urls, options), options.concurrency), "default", { ...defaults, format });
  }

  /** Creates a bucket, and returns a handle of it. It also succeeds if the bucket exists with these settings. */
  async createBucket(name: string, settings: BucketSettings & Limits = {}): Promise<Bucket> {
    const { level, replicas, feedMs, ...limits } = settings;
    const feed = feedMs === undefined ? undefined : `${whole(feedMs)}ms`;
    await this.#set(name, "", { level, replicas, feed }, limits);
    return this.bucket(name);
  }

  /** Turns on the change feed of a bucket. A consumer may stay away for `keepMs`. */
  async enableFeed(name: string, keepMs: number, options: Limits = {}): Promise<void> {
    await this.#set(name, "/feed", { keep: `${whole(keepMs)}ms` }, options);
  }

  async #set(name: string, part: string, body: object, { timeoutMs = this.defaults.timeoutMs, signal }: Limits) {
    if (!pathOf(name, "key")) throw new NotApplied(`"${name}" is no name of a bucket`);
    const path = `/v1/buckets/${percentEncoded(name)}${part}`;
    await this.retries.send({ kind: "setting", method: "PUT", path, body: toJson(body), timeoutMs, signal });
  }
}
