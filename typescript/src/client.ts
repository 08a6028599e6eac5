// The client and its buckets: sessions, and the operations on several keys.
import type { Applied, Step, StepResult, Transaction } from "./api.js";
import { type FeedOptions, type FeedPage, pages } from "./feed.js";
import { type ChangeOptions, Keys, type Options, pathOf } from "./keys.js";
import { type ConnectOptions, Nodes, duration } from "./nodes.js";
import { type Data, type Read, either, percentEncoded } from "./read.js";
import { Retries, TIMEOUT_MS } from "./retry.js";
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

  /** Applies all steps or none, in one request. Throws `Conflict` if a check does not hold. */
  async commit(steps: Step[], options: ChangeOptions = {}): Promise<StepResult[]> {
    if (steps.length === 0) return [];
    const operations = steps.map((step) => ({ ...step, bucket: step.bucket ?? this.name }));
    const answer = await this.retries.send({
      kind: steps.every(({ op }) => op === "get" || op === "check") ? "read" : "commit",
      keys: operations.flatMap((step) => pathOfStep(step) ?? []),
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

  #completed({ level = this.defaults.level, timeoutMs = this.defaults.timeoutMs }: Options): Options {
    return { level, timeoutMs };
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
  constructor(urls: string | string[], { level, timeoutMs, concurrency, ...connect }: ClientOptions = {}) {
    super(new Retries(new Nodes(urls, connect), concurrency), "default", { level, timeoutMs });
  }
}
