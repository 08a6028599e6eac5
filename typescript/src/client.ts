// The client and its buckets: sessions, and the operations on several keys.
import type { Applied, Item, Previewed, Step, StepResult, Transaction, Words } from "./api.js";
import { putMany, readMany } from "./batch.js";
import { type Pairs, listOf } from "./collections.js";
import { NotApplied } from "./errors.js";
import { type FeedOptions, type FeedPage, pages } from "./feed.js";
import { type ChangeOptions, Keys, type Options, type Written, pathOf } from "./keys.js";
import { type LockOptions, type Work, withLock } from "./lock.js";
import { Log } from "./log.js";
import { type ConnectOptions, Nodes, duration } from "./nodes.js";
import { type Data, type Read, compare, either, percentEncoded, readOf } from "./read.js";
import { Retries, TIMEOUT_MS } from "./retry.js";
import { type ScanOptions, items } from "./scan.js";
import { Session } from "./session.js";
import { type Decide, transact } from "./transaction.js";
import { type WatchOptions, follow } from "./watch.js";

export interface ClientOptions extends ConnectOptions, Options {
  /** Operations that are under way at a time: 64 by default. Further ones wait their turn. */
  concurrency?: number;
}

/** A key space, with defaults for its operations. */
export class Bucket extends Keys {
  bucket(name: string, options: Options = {}): Bucket {
    return new Bucket(this.retries, name, this.#completed(options));
  }

  /** The same keys in a session: a read shows what the session has written or read before, at any level. */
  session(session = new Session()): Keys {
    return new Keys(this.retries, this.name, this.defaults, session);
  }

  /** Reads many keys at once. Throws `BatchError` if some fail. */
  async readMany(keys: Data[], options: Options = {}): Promise<Read[]> {
    if (!Array.isArray(keys)) throw new NotApplied("pass a list of keys, not one key");
    return readMany(this.retries, this, keys, this.#completed(options));
  }

  /** Writes many keys at once. It is no transaction: `BatchError` tells the outcome of each if some fail. */
  putMany(pairs: Pairs<Data>, options: Options = {}): Promise<Written[]> {
    return putMany(this, listOf(pairs), options);
  }

  /** Reads the keys that begin with `prefix`, in byte order. It is no snapshot. */
  async *scan(prefix: Data = "", options: ScanOptions = {}): AsyncGenerator<Read> {
    for await (const item of this.#items(prefix, true, options)) yield readOf(item);
  }

  /** As `scan`, but only the keys: as text, or with `binary` as bytes. */
  keys(prefix: Data, options: ScanOptions & { binary: true }): AsyncGenerator<Uint8Array>;
  keys(prefix?: Data, options?: ScanOptions): AsyncGenerator<string>;
  async *keys(prefix: Data = "", options: ScanOptions & { binary?: true } = {}): AsyncGenerator<Data> {
    for await (const item of this.#items(prefix, false, options)) {
      const { key, keyBytes } = readOf(item);
      if (!options.binary && compare(key, keyBytes)) throw new NotApplied(`"${key}" is no text: pass { binary: true }`);
      yield options.binary ? keyBytes : key;
    }
  }

  async count(prefix: Data = "", options: ScanOptions = {}): Promise<number> {
    let count = 0;
    for (const all = this.#items(prefix, false, options); !(await all.next()).done; ) count++;
    return count;
  }

  /** Runs `work` while it holds a lock, and renews that. Throws `LockLost` if it was lost before the end. */
  lock<T>(name: Data, work: Work<T>, options: LockOptions = {}): Promise<T> {
    return withLock(this, name, work, options);
  }

  /** The log under a key. Its end is read at `linearizable`, unless a level is named. */
  log(key: Data, options: Options = {}): Log {
    const { level = "linearizable", timeoutMs } = this.#completed(options);
    const read = { kind: "read", headers: { "quorate-level": level }, timeoutMs } as const;
    return new Log({
      change: (name, words) => this.change(name, key, words, options),
      read: async (at) => (await this.retries.send({ ...read, path: `${this.path(key, "log")}?from=${at}` })).json(),
      watch: (signal) => this.watch({ key }, { level, timeoutMs, signal }),
    });
  }

  /** @internal */
  async preview(earlier: Words[], command: Words, { timeoutMs }: Options): Promise<Previewed> {
    const [path, body] = [`/v1/preview?bucket=${percentEncoded(this.name)}`, JSON.stringify({ earlier, command })];
    return (await this.retries.send({ kind: "read", method: "POST", path, body, timeoutMs })).json();
  }

  /** Applies all steps or none, in one request. Throws `Conflict` if a check does not hold. */
  async commit(steps: Step[], options: ChangeOptions = {}): Promise<StepResult[]> {
    if (steps.length === 0) return [];
    if (this.#completed(options).fence) throw new NotApplied("a transaction takes no fence: have it read the lock");
    const operations = steps.map((step) => ({ ...step, bucket: step.bucket ?? this.name }));
    const answer = await this.retries.send({
      kind: steps.every(({ op }) => op === "get" || op === "check") ? "read" : "commit",
      keys: operations.flatMap((step) => pathOfStep(step) ?? []),
      names: () => operations.map(({ bucket, key, key_base64 }) => ({ bucket, key, key_base64 })),
      method: "POST",
      path: "/v1/transaction",
      body: JSON.stringify({ operations } satisfies Transaction),
      timeoutMs: this.#completed(options).timeoutMs,
      operation: options.operation,
    });
    return answer.json<Applied>().results;
  }

  /** Runs `decide`, and commits its writes. Runs it again if a key that it has read has changed meanwhile. */
  async transaction<T>(decide: Decide<T>, options: Pick<Options, "timeoutMs"> = {}): Promise<T> {
    return transact(this, decide, duration("timeoutMs", this.#completed(options).timeoutMs ?? TIMEOUT_MS));
  }

  /** Yields what the keys hold, and then their changes. It may skip a state, but never the last one. */
  watch(keys: { key: Data } | { prefix: Data }, options: WatchOptions = {}): AsyncGenerator<Read> {
    const which = "key" in keys ? `key=${percentEncoded(keys.key)}` : `prefix=${percentEncoded(keys.prefix)}`;
    const path = `/v1/watch?bucket=${percentEncoded(this.name)}&${which}`;
    return follow(this.retries.nodes, this, path, { ...options, ...this.#completed(options) });
  }

  /** The bucket's change feed, page by page: the last state of every key that has changed since the cursor. */
  feed(options: FeedOptions = {}): AsyncGenerator<FeedPage> {
    return pages(this.retries, this.name, options);
  }

  #items(prefix: Data, withValues: boolean, options: ScanOptions): AsyncGenerator<Item> {
    const path = `/v1/kv/${percentEncoded(this.name)}?prefix=${percentEncoded(prefix)}&values=${withValues}`;
    return items(this.retries, path, { ...options, ...this.#completed(options) });
  }

  #completed(options: Options): Options {
    const { level = this.defaults.level, timeoutMs = this.defaults.timeoutMs, fence = this.defaults.fence } = options;
    return { level, timeoutMs, fence };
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

/** The bucket `default` of a cluster. It connects on first use, and needs no closing. */
export class Client extends Bucket {
  /** `urls` are the HTTP addresses of nodes, as a list or with commas. They are tried in this order. */
  constructor(urls: string | string[], { level, timeoutMs, fence, concurrency, ...connect }: ClientOptions = {}) {
    super(new Retries(new Nodes(urls, connect), concurrency), "default", { level, timeoutMs, fence });
  }
}
