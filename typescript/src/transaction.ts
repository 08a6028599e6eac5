// Optimistic transactions: reads are linearizable, writes are buffered, and the commit checks every key that was read.
//
// Only that check proves the reads consistent, so it also runs before the caller's own error is thrown.
import type { Step } from "./api.js";
import type { Bucket } from "./client.js";
import { type Commands, Hash, List, MemberSet, SortedSet, bytesOf, wordsOf } from "./collections.js";
import { Conflict, NotApplied, outOfTime, withoutRetry } from "./errors.js";
import { type ValueOptions, whole } from "./keys.js";
import { type Data, type Read, toBase64, toBytes, toText } from "./read.js";
import { backoffMs, sleep } from "./retry.js";

/** What one try has done so far. */
interface State {
  timeLeft(): { timeoutMs: number };
  reads: Map<string, Promise<Read>>;
  /** By key. */
  checks: Map<string, Step>;
  /** Two reads of a key have found different versions. */
  conflict?: Conflict;
  /** The last call of a collection. The next must see its effect. */
  turn: Promise<unknown>;
  /** The key of each such call that is under way, oldest first. */
  calls: string[];
  hasEnded?: true;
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
    const [{ reads, timeLeft }, name] = [this.state, this.#name(key)];
    const first = async () => {
      const read = await this.keys.get(key, { level: "linearizable", ...timeLeft() });
      this.#saw(key, read.token);
      return read;
    };
    const read = reads.get(JSON.stringify(name)) ?? first();
    reads.set(JSON.stringify(name), read);
    return read;
  }

  /** The text of a key, with what this transaction has done to it so far. */
  async get(key: Data): Promise<string | undefined> {
    this.#requireIdle(key);
    const own = this.#own(key);
    if (own.some(({ step }) => step.op === "command" || step.op === "push")) throw otherType(key);
    let text = own[0] && replaces(own[0].step) ? undefined : (await this.read(key)).value;
    for (const { step, value } of own) {
      if (step.op === "append") text = (text ?? "") + toText(toBytes(value ?? ""));
      else if (step.op !== "incr") text = value === undefined ? undefined : toText(toBytes(value));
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

  append(key: Data, tail: Data): this {
    return this.#write(key, { op: "append", value_base64: toBase64(tail) }, tail);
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
      const previewed = this.keys.preview(earlier, wordsOf(name, key, words), state.timeLeft());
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

  #own(key: Data): State["writes"] {
    const { bucket, key_base64 } = this.#name(key);
    return this.state.writes.filter(({ step }) => step.bucket === bucket && step.key_base64 === key_base64);
  }

  #write(key: Data, step: Step, value?: Data): this {
    if (this.state.hasEnded) throw ended();
    this.#requireIdle(key);
    if (!replaces(step) && this.#own(key)[0]?.step.op === "command") throw otherType(key);
    const replaced = replaces(step) ? this.#own(key) : [];
    if (replaced.length > 0) this.state.writes = this.state.writes.filter((write) => !replaced.includes(write));
    this.state.writes.push({ step: { ...step, ...this.#name(key) }, value });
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
const ended = () => new NotApplied("the transaction has ended: use it only within its function");
const notAwaited = () => new NotApplied("await each call of a collection. not applied");
const otherType = (key: Data) => new NotApplied(`this transaction uses "${toText(toBytes(key))}" as another type`);

export type Decide<T> = (transaction: Transaction) => T | Promise<T>;

export async function transact<T>(keys: Bucket, decide: Decide<T>, timeoutMs: number): Promise<T> {
  const end = performance.now() + timeoutMs;
  const timeLeft = () => {
    const leftMs = end - performance.now();
    if (leftMs <= 0) throw new NotApplied(`the transaction took more than ${timeoutMs} ms`, { retryable: true });
    return { timeoutMs: leftMs };
  };
  for (let conflicts = 0; ; conflicts++) {
    const [began, turn] = [performance.now(), Promise.resolve()];
    const state: State = { timeLeft, reads: new Map(), checks: new Map(), writes: [], turn, calls: [] };
    const decided = (async () => decide(new Transaction(keys, state)))();
    const [{ status }] = await Promise.allSettled([decided]);
    state.hasEnded = true;
    if (status === "fulfilled" && state.calls.length > 0) throw notAwaited();
    const writes = status === "fulfilled" ? state.writes.map(({ step }) => step) : [];
    try {
      if (state.conflict) throw state.conflict;
      const steps = [...state.checks.values(), ...writes];
      if (writes.length > 0 || steps.length > 1) await keys.commit(steps, timeLeft()).catch(withoutRetry);
      return decided;
    } catch (error) {
      if (!(error instanceof Conflict)) return decided.then(() => Promise.reject(error));
      const [now, pauseMs] = [performance.now(), backoffMs(conflicts)];
      // A try that the deadline cuts short may leave its outcome unknown.
      if (now + pauseMs + 2 * (now - began) > end) throw outOfTime("transaction", conflicts + 1, error);
      await sleep(pauseMs);
    }
  }
}
