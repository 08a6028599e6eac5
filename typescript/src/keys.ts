// Operations on one key.
import type { Answered, Entries, Entry } from "./api.js";
import { type Commands, Hash, List, MemberSet, SortedSet, type Word, wordsOf } from "./collections.js";
import { Conflict, NotApplied, OutcomeUnknown, outOfTime, withoutRetry } from "./errors.js";
import type { Answer, Fields } from "./nodes.js";
import { type Data, Read, type Sibling, percentEncoded, readOf, siblingOf, toBase64, toBytes } from "./read.js";
import { type Call, type Kind, type Retries, TIMEOUT_MS, backoffMs, sleep } from "./retry.js";
import type { Session } from "./session.js";

const VALUE_BYTES_MAX = 1 << 20;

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

export interface Options {
  /** That of the listener or the bucket by default. */
  level?: Level;
  /** For all attempts together: 10,000 by default. */
  timeoutMs?: number;
  /** The token of a lock. Writes are linearizable, and throw `Fenced` once a later holder has written the key. */
  fence?: string;
}

export interface ChangeOptions extends Pick<Options, "timeoutMs" | "fence"> {
  /** Of an `OutcomeUnknown`: this call retries that one, and must have the same arguments. */
  operation?: string;
}

export interface ValueOptions {
  /** The value expires after this time. */
  ttlMs?: number;
  contentType?: string;
}

export interface PutOptions extends Options, ChangeOptions, ValueOptions {
  /** Replace the values that came with this context, and no others. */
  context?: string;
}

export interface Written {
  /** For the write that replaces this one. */
  context: string;
  /** At `linearizable`: the key's new version. */
  token?: string;
}

/** The result of a compare-and-set, with the key's version. A retry may no longer know the `current` values. */
export type Cas = { applied: true; token: string } | { applied: false; token: string; current?: Sibling[] };

/** The keys of a bucket, one at a time. */
export class Keys {
  readonly #session?: Session;

  constructor(
    protected readonly retries: Retries,
    readonly name: string,
    protected readonly defaults: Options,
    session?: Session,
  ) {
    this.#session = session;
    session?.bind(retries);
  }

  async get(key: Data, options: Options = {}): Promise<Read> {
    const answer = await this.#send(key, { kind: "read", path: this.path(key) }, options);
    const behind = answer.header("quorate-staleness")?.match(/behind-ms=(\d+)/)?.[1];
    const behindMs = behind === undefined ? undefined : Number(behind);
    if (answer.response.status === 300) return readOf(answer.json(), behindMs);
    const [{ context, token }, ttl] = [written(answer), answer.header("quorate-ttl-ms")];
    const expiresMs = ttl === undefined ? undefined : Date.now() + Number(ttl);
    const only = { bytes: answer.body, contentType: answer.header("content-type"), expiresMs };
    return new Read(toBytes(key), answer.response.ok ? [only] : [], context, token, behindMs);
  }

  async put(key: Data, value: Data, options: PutOptions = {}): Promise<Written> {
    return this.#write(key, toBytes(value), options);
  }

  delete(key: Data, options: Omit<PutOptions, keyof ValueOptions> = {}): Promise<Written> {
    return this.#write(key, null, options);
  }

  /**
   * Reads a key, and replaces the values that it has read by what `merge` makes of them. Returns the new value.
   * At `linearizable` it uses `cas`, and throws `Conflict` if the key has changed meanwhile.
   */
  async merge<T extends Data>(
    key: Data,
    merge: (values: string[], read: Read) => T | Promise<T>,
    options: Options & ValueOptions = {},
  ): Promise<T> {
    const read = await this.get(key, options);
    const merged = await merge(read.values, read);
    const condition = read.token ? { "if-match": read.token } : { "quorate-context": read.context };
    await this.#write(key, toBytes(merged), options, condition).catch(withoutRetry);
    return merged;
  }

  /** As `merge`. At `linearizable` it runs `change` again after a conflict, until the timeout. */
  async update<T extends Data>(
    key: Data,
    change: (values: string[], read: Read) => T | Promise<T>,
    options: Options & ValueOptions = {},
  ): Promise<T> {
    const end = performance.now() + (options.timeoutMs ?? this.defaults.timeoutMs ?? TIMEOUT_MS);
    for (let tries = 1; ; tries++) {
      try {
        return await this.merge(key, change, options);
      } catch (error) {
        if (!(error instanceof Conflict)) throw error;
        if (performance.now() > end) throw outOfTime("update", tries, error);
        await sleep(backoffMs(tries));
      }
    }
  }

  /** Compare-and-set: writes only if the key has this token, or with `null` no value. The value `null` deletes. */
  async cas(
    key: Data,
    token: string | null,
    value: Data | null,
    options: ChangeOptions & ValueOptions = {},
  ): Promise<Cas> {
    if (token === undefined) throw new NotApplied("cas expects null or a token; only a linearizable read has one");
    const condition = token === null ? { "if-none-match": "*" } : { "if-match": token };
    try {
      const done = await this.#write(key, value, { ...options, level: "linearizable" }, condition);
      return { applied: true, token: done.token as string };
    } catch (error) {
      if (!(error instanceof Conflict && error.problem?.token)) throw error;
      return { applied: false, token: error.problem.token, current: error.problem.current?.map(siblingOf) };
    }
  }

  /** Adds to a counter, linearizably and once, and returns the sum. No value counts as 0. */
  async incr(key: Data, by = 1, options: ChangeOptions = {}): Promise<number> {
    return (await this.#words("command", "change", ["INCRBY", key, [whole(by)]], options)) as number;
  }

  /** Appends to a value, and returns its length. Linearizable, as are the next three. */
  append(key: Data, tail: Data, options: ChangeOptions = {}): Promise<number> {
    return this.change("append", key, [tail], options);
  }

  /** Raises a number to at least this one, and returns what the key holds then. */
  async setIfGreater(key: Data, number: number, options: ChangeOptions = {}): Promise<number> {
    return this.change("set_if_greater", key, [whole(number)], options);
  }

  /** Makes the value expire after this time. Returns whether there is one. */
  async expire(key: Data, ttlMs: number, options: ChangeOptions = {}): Promise<boolean> {
    return (await this.change("expire", key, [`${whole(ttlMs)}ms`], options)) > 0;
  }

  /** Makes the value stay. Returns whether there is one. */
  async persist(key: Data, options: ChangeOptions = {}): Promise<boolean> {
    return (await this.change("persist", key, [], options)) > 0;
  }

  /** As `OutcomeUnknown.settle`, for a linearizable operation of which only the id is left. */
  settle(key: Data, operation: string, { timeoutMs = this.defaults.timeoutMs }: Options = {}): Promise<boolean> {
    const settled = this.retries.settle({ kind: "change", names: this.#names(key) }, operation, timeoutMs);
    return settled.catch((last) => Promise.reject(new OutcomeUnknown(operation, last)));
  }

  hash(key: Data, options: Options = {}): Hash {
    return new Hash(this.#commands(key, options));
  }

  set(key: Data, options: Options = {}): MemberSet {
    return new MemberSet(this.#commands(key, options));
  }

  sortedSet(key: Data, options: Options = {}): SortedSet {
    return new SortedSet(this.#commands(key, options));
  }

  list(key: Data, options: Options = {}): List {
    return new List(this.#commands(key, options));
  }

  protected async change(name: string, key: Data, words: Word[], options: ChangeOptions): Promise<number> {
    return (await this.#words("change", "change", [name, key, words], options)) as number;
  }

  /** Only a command by consensus can be retried at another node. So it merges only if a level is named for that. */
  #commands(key: Data, options: Options): Commands {
    const merges = (this.#level(options) ?? "linearizable") !== "linearizable";
    return {
      run: (effect, name, words) => {
        const kind = effect === "merge" && !merges ? "change" : effect;
        return this.#words("command", kind, [name, key, words], options).catch(withoutRetry);
      },
      pages: (type) => this.#entries(key, type, options),
    };
  }

  async *#entries(key: Data, type: string, options: Options): AsyncGenerator<Entry> {
    const first = `${this.path(key, "entries")}?limit=4096`;
    for (let path: string | undefined = first; path; ) {
      const answer: Answer | undefined = await this.#send(key, { kind: "read", path }, options).catch(async (error) => {
        if (!(error instanceof NotApplied && error.problem?.status === 404)) throw error;
        // This throws if it is the bucket that is missing.
        return void (await this.get(key, options));
      });
      const page: Entries | undefined = answer?.json();
      if (page && page.type !== type) throw new NotApplied(`the key holds a ${page.type}, and no ${type}`);
      yield* page?.entries ?? [];
      path = page?.next ? `${first}&cursor=${percentEncoded(page.next)}` : undefined;
    }
  }

  async #words(route: string, kind: Kind, words: [string, Data, Word[]], options: Options): Promise<unknown> {
    const [path, body] = [`/v1/${route}?bucket=${percentEncoded(this.name)}`, JSON.stringify(wordsOf(...words))];
    return (await this.#send(words[1], { kind, method: "POST", path, body }, options)).json<Answered>().result;
  }

  #level({ level = this.defaults.level, fence = this.defaults.fence }: Options): Level | undefined {
    return fence === undefined ? level : "linearizable";
  }

  #names(key: Data): Call["names"] {
    return () => [{ bucket: this.name, key_base64: toBase64(key) }];
  }

  async #write(key: Data, value: Data | null, options: PutOptions, condition?: Fields): Promise<Written> {
    // A copy: the caller may change its bytes before a retry.
    const body = value === null ? undefined : new Uint8Array(toBytes(value));
    if (body && body.length > VALUE_BYTES_MAX) throw new NotApplied(`a value has at most ${VALUE_BYTES_MAX} bytes`);
    const path = this.path(key) + (options.ttlMs === undefined ? "" : `?ttl=${whole(options.ttlMs)}ms`);
    const headers = { "content-type": options.contentType, "quorate-context": options.context, ...condition };
    const isLinearizable = condition?.["if-match"] || this.#level(options) === "linearizable";
    const kind = isLinearizable ? "change" : "write";
    return written(await this.#send(key, { kind, method: body ? "PUT" : "DELETE", path, headers, body }, options));
  }

  #send(key: Data, call: Call, options: Options & ChangeOptions): Promise<Answer> {
    const { fence = this.defaults.fence, timeoutMs = this.defaults.timeoutMs, operation } = options;
    const path = call.kind === "change" && pathOf(this.name, key);
    if (fence !== undefined && call.kind !== "read") {
      call.path += `${call.path.includes("?") ? "&" : "?"}fence=${percentEncoded(fence)}`;
    }
    call.names = this.#names(key);
    const send = (token?: string) => {
      const headers = { ...call.headers, "quorate-level": this.#level(options), "quorate-session": token };
      return this.retries.send({ ...call, keys: path ? [path] : [], headers, timeoutMs, operation });
    };
    return this.#session?.run(`${this.name}/${percentEncoded(key)}`, send) ?? send();
  }

  protected path(key: Data, route = "kv"): string {
    const path = pathOf(this.name, key);
    if (!path) throw new NotApplied('a URL cannot name a key or bucket that is empty, "." or ".."');
    return path.replace("kv", route);
  }
}

/** None if a URL cannot name the key. */
export function pathOf(bucket: string, key: Data): string | undefined {
  const parts = [bucket, key].map(percentEncoded);
  return parts.some((part) => /^\.{0,2}$/.test(part)) ? undefined : `/v1/kv/${parts.join("/")}`;
}

export function whole(number: number): number {
  if (!Number.isSafeInteger(number)) throw new NotApplied(`${number} is not a whole number of at most 53 bits`);
  return number;
}

function written(answer: Answer): Written {
  return { context: answer.header("quorate-context") ?? "", token: answer.header("etag")?.match(/[\d.]+/)?.[0] };
}
