// Optimistic transactions: reads are linearizable, writes are buffered, and the commit checks every key that was read.
//
// Only that check proves the reads consistent, so it also runs before the caller's own error is thrown.
import type { Step } from "./api.js";
import { anything, data, fields, guard, number, rule, text, whole } from "./arguments.js";
import type { Bucket } from "./client.js";
import { type Commands, Hash, List, MemberSet, SortedSet, bytesOf, wordsOf } from "./collections.js";
import { Conflict, NotApplied, outOfTime, withoutRetry } from "./errors.js";
import { type ExpiryOptions, OF_EXPIRY, OF_VALUE, type ValueOptions, notAValue } from "./options.js";
import { type Data, Read, type Sibling, toBase64, toBytes, toText } from "./read.js";
import { aborted, backoffMs, sleep } from "./waiting.js";

/** How long a receipt stays. */
const RECEIPT_MS = 86_400_000;

/** The name that stands for the receipt of an idempotency key. Before version 22 it is the receipt's key. */
export const receiptOf = (text: string) => `idempotency:${text}`;

/** What one try has done so far. */
interface State {
  limits(): { timeoutMs: number; signal?: AbortSignal };
  reads: Map<string, Promise<Read<unknown>>>;
  /** The values that were read, by key. */
  values: Map<string, Sibling[]>;
  /** By key. */
  checks: Map<string, Step>;
  /** Two reads of a key have found different versions. */
  conflict?: Conflict;
  /** The last call of a collection. The next must see its effect. */
  turn: Promise<unknown>;
  /** The key of each such call that is under way, oldest first. */
  calls: string[];
  /** Calls of `claim` that are under way. */
  claims: number;
  hasEnded?: true;
  writes: { step: Step; value?: Uint8Array }[];
}

/** One try of a transaction. */
export class Transaction<In = Data, Out = string> {
  static {
    const key = { key: data };
    const expiry = { "options?": fields(OF_EXPIRY) };
    const filled = rule("a string that is not empty", (it) => !text(it) && it !== "");
    guard(this.prototype, {
      rejects: { read: key, get: key, claim: { text: filled } },
      throws: {
        bucket: { name: text },
        json: {},
        put: { ...key, value: anything, "options?": fields(OF_VALUE) },
        delete: key,
        incr: { ...key, "by?": number, ...expiry },
        append: { ...key, tail: data, ...expiry },
        expire: { ...key, ttlMs: number },
        persist: key,
        push: { log: data, entry: data },
        hash: key,
        set: { ...key, "the second argument?": () => notAValue(null) },
        sortedSet: key,
        list: key,
      },
    });
  }

  constructor(
    private readonly keys: Bucket<In, Out>,
    private readonly state: State,
  ) {}

  /** The same transaction, for the keys of another bucket. */
  bucket(name: string): Transaction<In, Out> {
    return new Transaction(this.keys.bucket(name), this.state);
  }

  /** The same transaction, with JSON values. */
  json<T = unknown>(): Transaction<T, T> {
    return new Transaction(this.keys.json<T>(), this.state);
  }

  /** A key as it was before this transaction. */
  async read(key: Data): Promise<Read<Out>> {
    const [{ reads, limits }, name] = [this.state, this.#name(key)];
    const first = async () => {
      const read = await this.keys.get(key, { level: "linearizable", ...limits() });
      this.#saw(key, read.token);
      this.state.values.set(JSON.stringify(name), read.siblings);
      return read;
    };
    const read = reads.get(JSON.stringify(name)) ?? first();
    reads.set(JSON.stringify(name), read);
    const { keyBytes, siblings, context, token } = await read;
    return new Read(this.keys.format, keyBytes, siblings, context, token);
  }

  /** The value of a key, with what this transaction has done to it so far. */
  async get(key: Data): Promise<Out | undefined> {
    this.#requireIdle(key);
    const own = this.#own(key);
    if (own.some(({ step }) => step.op === "command" || step.op === "push")) throw otherType(key);
    let bytes = own[0] && replaces(own[0].step) ? undefined : (await this.read(key)).bytes;
    for (const { step, value } of own) {
      const text = bytes && step.op === "incr" ? toText(bytes) : "0";
      if (step.op === "append") bytes = new Uint8Array([...(bytes ?? []), ...(value ?? [])]);
      else if (step.op !== "incr") bytes = value;
      else if (/^-?\d+$/.test(text)) bytes = toBytes(String(BigInt(text) + BigInt(step.by ?? 1)));
      else throw new NotApplied(`"${toText(toBytes(key))}" holds no number`);
    }
    return new Read(this.keys.format, toBytes(key), bytes ? [{ bytes }] : [], "").value;
  }

  /**
   * Returns false if a transaction has claimed this text, such as an order number, in the last 24 hours. Otherwise
   * returns true, and the commit records the claim.
   */
  async claim(text: string): Promise<boolean> {
    const { state } = this;
    if (state.hasEnded) throw ended();
    state.claims++;
    const found = this.keys.receiptKey(text, state.limits()).then((key) => this.read(key));
    const { keyBytes: key, siblings } = await found.finally(() => state.claims--);
    const isNew = siblings.length === 0 && this.#own(key).length === 0;
    // If the caller has not awaited the claim, its transaction has failed for that.
    if (isNew && !state.hasEnded) this.#put(key, toBytes("applied"), { ttlMs: RECEIPT_MS });
    return isNew;
  }

  put(key: Data, value: In, { ttlMs, contentType = this.keys.format.contentType }: ValueOptions = {}): this {
    const earlier = this.state.values.get(JSON.stringify(this.#name(key)));
    return this.#put(key, this.keys.format.encode(value, earlier), { ttlMs, contentType });
  }

  delete(key: Data): this {
    return this.#write(key, { op: "delete" });
  }

  /** Adds to a number. Concurrent changes of the key conflict only if this transaction reads it. */
  incr(key: Data, by = 1, { ttlMs }: ExpiryOptions = {}): this {
    return this.#write(key, { op: "incr", by: whole(by), ttl: ttlOf(ttlMs) });
  }

  append(key: Data, tail: Data, { ttlMs }: ExpiryOptions = {}): this {
    return this.#write(key, { op: "append", value_base64: toBase64(tail), ttl: ttlOf(ttlMs) }, toBytes(tail));
  }

  /** After the commit, the key expires after this time. Only a later `put` or `delete` of the key replaces that. */
  expire(key: Data, ttlMs: number): this {
    return this.#write(key, { op: "expire", ttl: ttlOf(ttlMs) });
  }

  /** After the commit, the key does not expire. */
  persist(key: Data): this {
    return this.#write(key, { op: "persist" });
  }

  /** Appends an entry to a log. */
  push(log: Data, entry: Data): this {
    return this.#write(log, { op: "push", value_base64: toBase64(entry) });
  }

  /** Await each call of a collection. It counts as a read of the key, and sees this transaction's changes. */
  hash(key: Data): Hash {
    return new Hash(this.#commands(key));
  }

  set(key: Data): MemberSet {
    return new MemberSet(this.#commands(key));
  }

  sortedSet(key: Data): SortedSet {
    return new SortedSet(this.#commands(key));
  }

  list(key: Data): List {
    return new List(this.#commands(key));
  }

  #commands(key: Data): Commands {
    const { state } = this;
    const run: Commands["run"] = async (effect, name, words) => {
      const steps = this.#own(key).map(({ step }) => step);
      if (steps.some(({ op }) => op !== "command" && op !== "delete")) throw otherType(key);
      const earlier = steps.map((step) => step.command ?? wordsOf("DEL", key, []));
      const previewed = this.keys.preview(earlier, wordsOf(name, key, words), state.limits());
      const { result, token } = await previewed.catch((error) => {
        if (error instanceof NotApplied && error.problem?.token) this.#saw(key, error.problem.token);
        throw error;
      });
      this.#saw(key, token);
      if (effect === "read" || (name === "SPOP" && result === null)) return result;
      // A key takes either a delete or commands.
      if (steps[0]) Object.assign(steps[0], { op: "command", command: earlier[0] });
      // Run again, SPOP would draw another member.
      const command = name === "SPOP" ? wordsOf("SREM", key, [bytesOf(result)]) : wordsOf(name, key, words);
      state.writes.push({ step: { op: "command", command, ...this.#name(key) } });
      return result;
    };
    return {
      run: (...command) => {
        if (state.hasEnded) throw ended();
        state.calls.push(JSON.stringify(this.#name(key)));
        return (state.turn = state.turn.catch(() => {}).then(() => run(...command).finally(() => state.calls.shift())));
      },
    };
  }

  #saw(key: Data, token?: string): void {
    const [{ checks }, name] = [this.state, this.#name(key)];
    if ((checks.get(JSON.stringify(name))?.if_match ?? token) !== token) {
      this.state.conflict = new Conflict(`"${toText(toBytes(key))}" has changed between two reads. not applied`);
    }
    checks.set(JSON.stringify(name), { op: "check", ...name, if_match: token });
  }

  /** The writes of a key's value, without those of its expiry. */
  #own(key: Data): State["writes"] {
    const name = this.#name(key);
    return this.state.writes.filter(({ step }) => isOf(name, step) && !isExpiry(step));
  }

  #put(key: Data, value: Uint8Array, { ttlMs, contentType }: ValueOptions): this {
    const step = { op: "put", value_base64: toBase64(value), ttl: ttlOf(ttlMs), content_type: contentType } as const;
    return this.#write(key, step, value);
  }

  #write(key: Data, step: Step, value?: Uint8Array): this {
    const [{ state }, name] = [this, this.#name(key)];
    if (state.hasEnded) throw ended();
    this.#requireIdle(key);
    if (!replaces(step) && !isExpiry(step) && this.#own(key)[0]?.step.op === "command") throw otherType(key);
    if (replaces(step)) state.writes = state.writes.filter((write) => !isOf(name, write.step));
    state.writes.push({ step: { ...step, ...name }, value });
    return this;
  }

  #requireIdle(key: Data): void {
    if (this.state.calls.includes(JSON.stringify(this.#name(key)))) throw notAwaited();
  }

  #name(key: Data) {
    return { bucket: this.keys.name, key_base64: toBase64(key) };
  }
}

const replaces = ({ op }: Step) => op === "put" || op === "delete";
const isExpiry = ({ op }: Step) => op === "expire" || op === "persist";
const isOf = (name: Partial<Step>, step: Step) => step.bucket === name.bucket && step.key_base64 === name.key_base64;
const ttlOf = (ttlMs?: number) => (ttlMs === undefined ? undefined : `${whole(ttlMs)}ms`);
const ended = () => new NotApplied("the transaction has ended: use it only within its function");
const notAwaited = () => new NotApplied("await each call of a collection, and each claim. not applied");
const otherType = (key: Data) => new NotApplied(`this transaction uses "${toText(toBytes(key))}" as another type`);

export type Decide<T, In = Data, Out = string> = (transaction: Transaction<In, Out>) => T | Promise<T>;

export async function transact<T, In, Out>(
  keys: Bucket<In, Out>,
  decide: Decide<T, In, Out>,
  timeoutMs: number,
  signal?: AbortSignal,
): Promise<T> {
  const end = performance.now() + timeoutMs;
  const limits = () => {
    const leftMs = end - performance.now();
    if (leftMs <= 0) throw new NotApplied(`the transaction took more than ${timeoutMs} ms`, { retryable: true });
    return { timeoutMs: leftMs, signal };
  };
  for (let conflicts = 0; ; conflicts++) {
    if (signal?.aborted) throw aborted(signal);
    const [began, turn] = [performance.now(), Promise.resolve()];
    const seen = { reads: new Map(), values: new Map(), checks: new Map() };
    const state: State = { limits, ...seen, writes: [], turn, calls: [], claims: 0 };
    const decided = (async () => decide(new Transaction(keys, state)))();
    const [{ status }] = await Promise.allSettled([decided]);
    state.hasEnded = true;
    if (status === "fulfilled" && state.calls.length + state.claims > 0) throw notAwaited();
    const writes = status === "fulfilled" ? state.writes.map(({ step }) => step) : [];
    try {
      if (state.conflict) throw state.conflict;
      const steps = [...state.checks.values(), ...writes];
      if (writes.length > 0 || steps.length > 1) await keys.commit(steps, limits()).catch(withoutRetry);
      return decided;
    } catch (error) {
      if (!(error instanceof Conflict)) return decided.then(() => Promise.reject(error));
      const [now, pauseMs] = [performance.now(), backoffMs(conflicts)];
      // A try that the deadline cuts short may leave its outcome unknown.
      if (now + pauseMs + 2 * (now - began) > end) throw outOfTime("transaction", conflicts + 1, error);
      await sleep(pauseMs, signal);
    }
  }
}
