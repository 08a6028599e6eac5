// Optimistic transactions: reads are linearizable, writes are buffered, and the commit checks every key that was read.
//
// Only that check proves the reads consistent, so it also runs before the caller's own error is thrown.
import type { Step } from "./api.js";
import type { Bucket } from "./client.js";
import { Conflict, NotApplied } from "./errors.js";
import { type ValueOptions, whole } from "./keys.js";
import { type Data, type Read, toBase64, toBytes, toText } from "./read.js";
import { backoffMs, sleep } from "./retry.js";

/** What one try has done so far. */
interface State {
  timeLeft(): { timeoutMs: number };
  reads: Map<string, Promise<Read>>;
  checks: Step[];
  writes: { step: Step; value?: Data }[];
}

/** One try of a transaction. */
export class Transaction {
  constructor(
    private readonly keys: Bucket,
    private readonly state: State,
  ) {}

  /** The same transaction, for the keys of another bucket. */
  bucket(name: string): Transaction {
    return new Transaction(this.keys.bucket(name), this.state);
  }

  /** A key as it was before this transaction. */
  read(key: Data): Promise<Read> {
    const [{ reads, checks, timeLeft }, name] = [this.state, this.#name(key)];
    const first = async () => {
      const read = await this.keys.get(key, { level: "linearizable", ...timeLeft() });
      checks.push({ op: "check", ...name, if_match: read.token });
      return read;
    };
    const read = reads.get(JSON.stringify(name)) ?? first();
    reads.set(JSON.stringify(name), read);
    return read;
  }

  /** The text of a key, with what this transaction has done to it so far. */
  async get(key: Data): Promise<string | undefined> {
    const { bucket, key_base64 } = this.#name(key);
    const own = this.state.writes.filter(({ step }) => step.bucket === bucket && step.key_base64 === key_base64);
    let text = own.every(({ step }) => step.op === "incr") ? (await this.read(key)).value : undefined;
    for (const { step, value } of own) {
      if (step.op !== "incr") text = value === undefined ? undefined : toText(toBytes(value));
      else if (/^-?\d+$/.test(text ?? "0")) text = String(BigInt(text ?? 0) + BigInt(step.by ?? 1));
      else throw new NotApplied(`"${toText(toBytes(key))}" holds no number`);
    }
    return text;
  }

  put(key: Data, value: Data, { ttlMs, contentType }: ValueOptions = {}): this {
    const ttl = ttlMs === undefined ? undefined : `${whole(ttlMs)}ms`;
    return this.#write(key, { op: "put", value_base64: toBase64(value), ttl, content_type: contentType }, value);
  }

  delete(key: Data): this {
    return this.#write(key, { op: "delete" });
  }

  /** Adds to a number. Concurrent changes of the key conflict only if this transaction reads it. */
  incr(key: Data, by = 1): this {
    return this.#write(key, { op: "incr", by: whole(by) });
  }

  #write(key: Data, step: Step, value?: Data): this {
    this.state.writes.push({ step: { ...step, ...this.#name(key) }, value });
    return this;
  }

  #name(key: Data) {
    return { bucket: this.keys.name, key_base64: toBase64(key) };
  }
}

export type Decide<T> = (transaction: Transaction) => T | Promise<T>;

export async function transact<T>(keys: Bucket, decide: Decide<T>, timeoutMs: number): Promise<T> {
  const end = performance.now() + timeoutMs;
  const timeLeft = () => {
    const leftMs = end - performance.now();
    if (leftMs <= 0) throw new NotApplied(`the transaction took more than ${timeoutMs} ms`, { retryable: true });
    return { timeoutMs: leftMs };
  };
  for (let conflicts = 0; ; conflicts++) {
    const began = performance.now();
    const state: State = { timeLeft, reads: new Map(), checks: [], writes: [] };
    const decided = (async () => decide(new Transaction(keys, state)))();
    const [{ status }] = await Promise.allSettled([decided]);
    const writes = status === "fulfilled" ? state.writes.map(({ step }) => step) : [];
    try {
      if (writes.length > 0 || state.checks.length > 1) await keys.commit([...state.checks, ...writes], timeLeft());
      return decided;
    } catch (error) {
      if (!(error instanceof Conflict)) return decided.then(() => Promise.reject(error));
      const [now, pauseMs] = [performance.now(), backoffMs(conflicts)];
      // A try that the deadline cuts short may leave its outcome unknown.
      if (now + pauseMs + 2 * (now - began) > end) throw error;
      await sleep(pauseMs);
    }
  }
}
