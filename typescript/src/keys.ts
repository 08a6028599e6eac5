// Operations on one key.
import type { Answered, Entries, Entry } from "./api.js";
import { anything, callback, data, fields, guard, number, rule, text, whole } from "./arguments.js";
import { type Commands, Hash, List, MemberSet, SortedSet, type Word, wordsOf } from "./collections.js";
import { Conflict, NotApplied, OutcomeUnknown, outOfTime, withoutRetry } from "./errors.js";
import type { Answer, Fields } from "./nodes.js";
import type { CallOptions, ChangeOptions, CollectionOptions, ExpiryOptions, Level, Options } from "./options.js";
import { OF_CALL, OF_CHANGE, OF_COLLECTION, OF_DELETE, OF_EXPIRY, OF_VALUE, notAValue } from "./options.js";
import type { PutOptions, ValueOptions } from "./options.js";
import { type Data, type Format, Read, type Sibling, percentEncoded, readOf, siblingOf } from "./read.js";
import { toBase64, toBytes } from "./read.js";
import { type Call, type Kind, type Retries, TIMEOUT_MS } from "./retry.js";
import type { Session } from "./session.js";
import { backoffMs, sleep } from "./waiting.js";

const VALUE_BYTES_MAX = 1 << 20;

/** How long the client goes by the level that a node has told for a bucket. */
const LEVEL_KNOWN_MS = 10_000;

/** Levels that are neither weak nor local. */
const STRICT_LEVELS = /^(quorum|each_quorum|all|linearizable|within:.*)$/;

/** For each client and bucket: the level of an `update` that names none, and until when that counts. */
const updateLevels = new WeakMap<Retries, Map<string, { level?: Level; until: number }>>();

/** What a handle applies to all its calls. */
export interface Defaults<In, Out> extends Options {
  format: Format<In, Out>;
  session?: Session;
}

type WriteOptions = PutOptions & { expiresMs?: number };

export interface Written {
  /** For the write that replaces this one. */
  context: string;
  /** At `linearizable`: the key's new version. */
  token?: string;
}

/** The result of a compare-and-set, with the key's version. A retry may no longer know the `current` values. */
export type Cas = { applied: true; token: string } | { applied: false; token: string; current?: Sibling[] };

/** The keys of a bucket, one at a time. It writes values of the type `In`, and reads them as `Out`. */
export class Keys<In = Data, Out = string> {
  static {
    const key = { key: data };
    const isToken = (it: unknown) => it === null || (typeof it === "string" && /^\d+(\.\d+){4}$/.test(it));
    const token = rule("null, or the token of a linearizable read; to expect a value, use putIfEquals", isToken);
    const merge = { ...key, function: callback, "options?": fields({ ...OF_CALL, ...OF_VALUE }) };
    const change = { "options?": fields(OF_CHANGE) };
    const expiring = { "options?": fields({ ...OF_CHANGE, ...OF_EXPIRY }) };
    const ofComparison = fields({ ...OF_CALL, ...OF_VALUE, level: OF_CHANGE.level });
    const ofCollection = fields(OF_COLLECTION);
    const collection = { ...key, "options?": ofCollection };
    guard(this.prototype, {
      rejects: {
        get: { ...key, "options?": fields(OF_CALL) },
        put: { ...key, value: anything, "options?": fields({ ...OF_DELETE, ...OF_VALUE }) },
        delete: { ...key, "options?": fields(OF_DELETE) },
        merge,
        update: merge,
        modify: merge,
        putIfAbsent: { ...key, value: anything, "options?": fields({ ...OF_CHANGE, ...OF_VALUE }) },
        putIfEquals: { ...key, expected: anything, value: anything, "options?": ofComparison },
        cas: { ...key, token, value: anything, "options?": fields({ ...OF_CHANGE, ...OF_VALUE }) },
        incr: { ...key, "by?": number, ...expiring },
        append: { ...key, tail: data, ...expiring },
        setIfGreater: { ...key, number, ...change },
        expire: { ...key, ttlMs: number, ...change },
        persist: { ...key, ...change },
        settle: { ...key, operation: text, "options?": fields({ ...OF_CALL, level: OF_CHANGE.level }) },
      },
      throws: {
        hash: collection,
        set: { ...key, "the second argument?": (it) => notAValue(it) ?? withPut(ofCollection(it)) },
        sortedSet: collection,
        list: collection,
      },
    });
  }

  constructor(
    protected readonly retries: Retries,
    readonly name: string,
    protected readonly defaults: Defaults<In, Out>,
  ) {
    defaults.session?.bind(retries);
  }

  /** @internal */
  get format(): Format<In, Out> {
    return this.defaults.format;
  }

  async get(key: Data, options: CallOptions = {}): Promise<Read<Out>> {
    const answer = await this.#read(key, options);
    const behind = answer.header("quorate-staleness")?.match(/behind-ms=(\d+)/)?.[1];
    const behindMs = behind === undefined ? undefined : Number(behind);
    if (answer.response.status === 300) return readOf(this.format, answer.json(), behindMs);
    const [{ context, token }, ttl] = [written(answer), answer.header("quorate-ttl-ms")];
    // The nodes of earlier releases tell only the time that is left.
    const expiresMs = ttl === undefined ? ttl : Number(answer.header("quorate-expires-ms") ?? Date.now() + Number(ttl));
    const only = { bytes: answer.body, contentType: answer.header("content-type"), expiresMs };
    return new Read(this.format, toBytes(key), answer.response.ok ? [only] : [], context, token, behindMs);
  }

  async put(key: Data, value: In, options: PutOptions = {}): Promise<Written> {
    return this.#write(key, this.format.encode(value), options);
  }

  delete(key: Data, options: Omit<PutOptions, keyof ValueOptions> = {}): Promise<Written> {
    return this.#write(key, null, options);
  }

  /**
   * Reads a key, and replaces all values that it has read by what `merge` makes of them. Returns the new value.
   * The key keeps its expiry and its content type, unless the options give others.
   * At `linearizable` it uses `cas`, and throws `Conflict` if the key has changed meanwhile.
   */
  async merge<T extends In>(
    key: Data,
    merge: (values: Out[], read: Read<Out>) => T | Promise<T>,
    options: CallOptions & ValueOptions = {},
  ): Promise<T> {
    const { ttlMs, contentType = this.format.contentType, ...ofRead } = options;
    const read = await this.get(key, ofRead);
    const merged = await merge(read.values, read);
    const condition = read.token ? { "if-match": read.token } : { "quorate-context": read.context };
    const kept = keptBy(read.siblings);
    const expiry = ttlMs === undefined ? { expiresMs: kept.expiresMs } : { ttlMs };
    const ofWrite = { ...ofRead, ...expiry, contentType: contentType ?? kept.contentType };
    await this.#write(key, this.format.encode(merged, read.siblings), ofWrite, condition).catch(withoutRetry);
    return merged;
  }

  /**
   * As `merge`, but no concurrent update is lost: after a conflict it runs `change` again, until the timeout.
   * If the handle has a resolver, `change` gets at most one value.
   * Where a level below `linearizable` is named, or the bucket's is weak or local, concurrent updates leave siblings.
   */
  async update<T extends In>(
    key: Data,
    change: (values: Out[], read: Read<Out>) => T | Promise<T>,
    options: CallOptions & ValueOptions = {},
  ): Promise<T> {
    const end = performance.now() + (options.timeoutMs ?? this.defaults.timeoutMs ?? TIMEOUT_MS);
    const resolved = (values: Out[], read: Read<Out>) =>
      change(this.format.resolver && values.length > 1 ? [read.value as Out] : values, read);
    const level = options.level ?? this.defaults.level ?? (await this.#levelOfUpdates(key, options));
    for (let tries = 1; ; tries++) {
      try {
        return await this.merge(key, resolved, { ...options, level });
      } catch (error) {
        if (!(error instanceof Conflict)) throw error;
        if (performance.now() > end) throw outOfTime("update", tries, error);
        await sleep(backoffMs(tries), options.signal);
      }
    }
  }

  /**
   * As `update`, but `change` gets the key's one value, or `undefined` if the key is absent. It throws `Siblings` if
   * the key has several values and the handle has no resolver.
   */
  modify<T extends In>(
    key: Data,
    change: (value: Out | undefined) => T | Promise<T>,
    options: CallOptions & ValueOptions = {},
  ): Promise<T> {
    return this.update(key, (_values, read) => change(read.value), options);
  }

  /** Writes only if the key has no value, and returns whether it has written. Of two rivals, one gets `true`. */
  async putIfAbsent(key: Data, value: In, options: ChangeOptions & ValueOptions = {}): Promise<boolean> {
    return (await this.#cas(key, null, this.format.encode(value), options)).applied;
  }

  /** Writes only if the key has exactly this value, and returns whether it has written. Always linearizable. */
  async putIfEquals(
    key: Data,
    expected: In,
    value: In,
    options: Omit<CallOptions, "level"> & ValueOptions = {},
  ): Promise<boolean> {
    const end = performance.now() + (options.timeoutMs ?? this.defaults.timeoutMs ?? TIMEOUT_MS);
    const [wanted, bytes] = [toBase64(this.format.encode(expected)), this.format.encode(value)];
    const ofRead = Object.fromEntries(Object.entries(options).filter(([name]) => !(name in OF_VALUE)));
    // The token also changes when a rival writes the same value again.
    for (let tries = 1; ; tries++) {
      const { siblings, token } = await this.get(key, { ...ofRead, level: "linearizable" });
      const [only, ...others] = siblings;
      if (!only || others.length > 0 || toBase64(only.bytes) !== wanted) return false;
      if ((await this.#cas(key, token as string, bytes, options).catch(withoutRetry)).applied) return true;
      if (performance.now() > end) throw outOfTime("putIfEquals", tries, new Conflict("the key has changed"));
      await sleep(backoffMs(tries), options.signal);
    }
  }

  /**
   * Compare-and-set: writes only if the key has this token, or with `null` no value. The value `null` deletes.
   * The result is an object, so `if (await cas(..))` holds for the loser too: test `applied`, or use `putIfAbsent`.
   */
  async cas(
    key: Data,
    token: string | null,
    value: In | null,
    options: ChangeOptions & ValueOptions = {},
  ): Promise<Cas> {
    if (value === null && (options.ttlMs ?? options.contentType) !== undefined) {
      throw new NotApplied("cas: the value null deletes the key, and takes neither ttlMs nor contentType");
    }
    return this.#cas(key, token, value === null ? null : this.format.encode(value), options);
  }

  async #cas(key: Data, token: string | null, bytes: Uint8Array | null, options: WriteOptions): Promise<Cas> {
    const condition = token === null ? { "if-none-match": "*" } : { "if-match": token };
    try {
      const done = await this.#write(key, bytes, { ...options, level: "linearizable" }, condition);
      return { applied: true, token: done.token as string };
    } catch (error) {
      if (!(error instanceof Conflict && error.problem?.token)) throw error;
      return { applied: false, token: error.problem.token, current: error.problem.current?.map(siblingOf) };
    }
  }

  /**
   * Adds to a counter, linearizably and once, and returns the sum. No value counts as 0.
   * `ttlMs` sets the expiry only if the key has none. A sum above 2^53 throws `Inexact`.
   */
  async incr(key: Data, by = 1, options: ChangeOptions & ExpiryOptions = {}): Promise<number> {
    return (await this.#words("command", "change", ["INCRBY", key, [whole(by)]], options)) as number;
  }

  /** Appends to a value, and returns its length. Linearizable, as are the next three. */
  append(key: Data, tail: Data, options: ChangeOptions & ExpiryOptions = {}): Promise<number> {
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
  settle(key: Data, operation: string, options: CallOptions = {}): Promise<boolean> {
    const { timeoutMs = this.defaults.timeoutMs, signal } = options;
    const settled = this.retries.settle({ kind: "change", names: this.#names(key), signal }, operation, timeoutMs);
    return settled.catch((last) => Promise.reject(new OutcomeUnknown(operation, last)));
  }

  hash(key: Data, options: CollectionOptions = {}): Hash {
    return new Hash(this.#commands(key, options));
  }

  set(key: Data, options: CollectionOptions = {}): MemberSet {
    return new MemberSet(this.#commands(key, options));
  }

  sortedSet(key: Data, options: CollectionOptions = {}): SortedSet {
    return new SortedSet(this.#commands(key, options));
  }

  list(key: Data, options: CollectionOptions = {}): List {
    return new List(this.#commands(key, options));
  }

  protected async change(name: string, key: Data, words: Word[], options: ChangeOptions): Promise<number> {
    return (await this.#words("change", "change", [name, key, words], options)) as number;
  }

  /** A command that can merge does so at a named level below linearizable. With no level, the bucket's decides. */
  #commands(key: Data, options: CollectionOptions): Commands {
    const level = options.idempotencyKey ? "linearizable" : this.level(options);
    return {
      run: async (effect, name, words) => {
        if (effect === "read") refuseIdempotencyKey(options);
        const kind = effect === "merge" && (level ?? "linearizable") === "linearizable" ? "change" : effect;
        const mayMergeIn = effect === "merge" && !level ? this.name : undefined;
        const result = this.#words("command", kind, [name, key, words], { ...options, mayMergeIn });
        return options.idempotencyKey ? result : result.catch(withoutRetry);
      },
      pages: (type) => this.#entries(key, type, options),
    };
  }

  async *#entries(key: Data, type: string, options: CollectionOptions): AsyncGenerator<Entry> {
    refuseIdempotencyKey(options);
    const first = `${this.path(key, "entries")}?limit=4096`;
    for (let path: string | undefined = first; path; ) {
      const answer: Answer | undefined = await this.#send(key, { kind: "read", path }, options).catch(async (error) => {
        if (!(error instanceof NotApplied && error.problem?.status === 404)) throw error;
        // This throws if it is the bucket that is missing.
        return void (await this.#send(key, { kind: "read", path: this.path(key) }, options));
      });
      const page: Entries | undefined = answer?.json();
      if (page && page.type !== type) throw new NotApplied(`the key holds a ${page.type}, and no ${type}`);
      yield* page?.entries ?? [];
      path = page?.next ? `${first}&cursor=${percentEncoded(page.next)}` : undefined;
    }
  }

  async #words(
    route: string,
    kind: Kind,
    words: [string, Data, Word[]],
    options: WriteOptions & Pick<Call, "mayMergeIn">,
  ): Promise<unknown> {
    const [path, body] = [`/v1/${route}?bucket=${percentEncoded(this.name)}`, JSON.stringify(wordsOf(...words))];
    const call = { kind, method: "POST", path, body, mayMergeIn: options.mayMergeIn } as const;
    return (await this.#send(words[1], call, options)).json<Answered>().result;
  }

  protected level({ level = this.defaults.level, fence = this.defaults.fence }: Options): Level | undefined {
    return fence === undefined ? level : "linearizable";
  }

  /** `linearizable`, or none if the bucket's level is weak or local. The answer to a read tells that level. */
  async #levelOfUpdates(key: Data, options: CallOptions): Promise<Level | undefined> {
    // A fence raises the level of the read, which then tells nothing about the bucket.
    if (this.level(options)) return undefined;
    const known = updateLevels.get(this.retries)?.get(this.name);
    if (known && performance.now() < known.until) return known.level;
    const told = (await this.#read(key, options)).header("quorate-level") ?? "";
    const level = STRICT_LEVELS.test(told) ? "linearizable" : undefined;
    const ofClient = updateLevels.get(this.retries) ?? new Map();
    updateLevels.set(this.retries, ofClient.set(this.name, { level, until: performance.now() + LEVEL_KNOWN_MS }));
    return level;
  }

  /** Asks for siblings only when a node has told of some: a node of 0.1.3 refuses that parameter. */
  #read(key: Data, options: CallOptions): Promise<Answer> {
    const send = (path: string) => this.#send(key, { kind: "read", path }, options);
    return send(this.path(key)).catch((error) => {
      if (!(error instanceof NotApplied && error.problem?.siblings)) throw error;
      return send(withQuery(this.path(key), { siblings: "true" }));
    });
  }

  #names(key: Data): Call["names"] {
    return () => [{ bucket: this.name, key_base64: toBase64(key) }];
  }

  async #write(key: Data, value: Uint8Array | null, options: WriteOptions, condition?: Fields): Promise<Written> {
    // A copy: the caller may change its bytes before a retry.
    const body = value === null ? undefined : new Uint8Array(value);
    if (body && body.length > VALUE_BYTES_MAX) throw new NotApplied(`a value has at most ${VALUE_BYTES_MAX} bytes`);
    const { context, idempotencyKey, contentType = body && this.format.contentType } = options;
    const headers = { "content-type": contentType, "quorate-context": context, ...condition };
    const isOnce = idempotencyKey !== undefined && context === undefined;
    const kind = condition?.["if-match"] || isOnce || this.level(options) === "linearizable" ? "change" : "write";
    const call = { kind, method: body ? "PUT" : "DELETE", path: this.path(key), headers, body } as const;
    return written(await this.#send(key, call, options));
  }

  #send(key: Data, call: Call, options: WriteOptions): Promise<Answer> {
    const { fence = this.defaults.fence, timeoutMs = this.defaults.timeoutMs, ttlMs, expiresMs } = options;
    const { operation, idempotencyKey, signal } = options;
    const query = { fence, ttl: ttlMs === undefined ? ttlMs : `${whole(ttlMs)}ms`, expires_ms: expiresMs };
    const path = call.kind === "read" ? call.path : withQuery(call.path, query);
    const own = call.kind !== "read" && pathOf(this.name, key);
    const named = { path, keys: own ? [own] : [], names: this.#names(key), operation, idempotencyKey };
    // A node makes a write with a fence linearizable, and then also waits for the replicas of the named level.
    const level = call.kind === "read" ? this.level(options) : (options.level ?? this.defaults.level);
    const send = (token?: string) => {
      const headers = { ...call.headers, "quorate-level": level, "quorate-session": token };
      return this.retries.send({ ...call, ...named, headers, timeoutMs, signal });
    };
    const name = `${this.name}/${percentEncoded(key)}`;
    return this.defaults.session?.run(name, send, { timeoutMs, signal }, operation) ?? send();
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

/** Adds the parameters that are given. Their values need no escaping. */
export function withQuery(path: string, query: Record<string, string | number | undefined>): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined);
  return given.reduce((path, pair) => `${path}${path.includes("?") ? "&" : "?"}${pair.join("=")}`, path);
}

/** What a value takes over from the siblings that it replaces: the latest expiry, and the type of the newest. */
function keptBy(siblings: Sibling[]): Omit<Sibling, "bytes"> {
  const latest = Math.max(...siblings.map(({ expiresMs }) => expiresMs ?? Infinity));
  const newest = siblings.at(-1)?.contentType;
  // The types of collections are not for values.
  const contentType = newest?.startsWith("application/vnd.quorate.") ? undefined : newest;
  return { expiresMs: Number.isFinite(latest) ? latest : undefined, contentType };
}

export function refuseIdempotencyKey({ idempotencyKey }: CollectionOptions): void {
  if (idempotencyKey) throw new NotApplied("a read takes no idempotencyKey: use a handle without one");
}

const withPut = (wrong?: string) => wrong && `${wrong}; to write a value, use put`;

function written(answer: Answer): Written {
  return { context: answer.header("quorate-context") ?? "", token: answer.header("etag")?.match(/[\d.]+/)?.[0] };
}
