// Locks: a lease on a key, as in the other clients. A compare-and-set creates the key, and renews its expiry.
import { LockLost, LockTaken, NotApplied, OutcomeUnknown, QuorateError, withoutRetry } from "./errors.js";
import { type Cas, type Keys, whole } from "./keys.js";
import { duration } from "./nodes.js";
import { type Data, toBytes, toText } from "./read.js";
import { TIMEOUT_MS, backoffMs, sleep } from "./retry.js";

const PAUSE_MS = 50;

/** How long a caller waits for a lock while the cluster does not answer. */
const SILENT_MS_MAX = 30_000;

export interface LockOptions {
  /** How long a dead holder blocks the lock: 10,000 by default. It is renewed three times in this period. */
  ttlMs?: number;
  /** After this time, throws `LockTaken`. By default it waits until the lock is free. */
  waitMs?: number;
  /** What readers of the lock's key see. */
  holder?: Data;
  /** Makes it a semaphore, with the keys `NAME/1`, `NAME/2` and so on. */
  permits?: number;
}

/** A lock that was taken. */
export interface Lease {
  /** The fencing token: greater than that of each earlier holder. */
  readonly token: string;
  /** How long the lock is surely held. 0 once it is lost or released. */
  readonly leftMs: number;
  /** Aborts when the lock is lost. */
  readonly signal: AbortSignal;
}

type Write = (token: string, timeoutMs?: number, operation?: string) => Promise<Cas>;

class Held implements Lease {
  readonly #lost = new AbortController();
  readonly signal = this.#lost.signal;
  #version: string;
  #until = 0;
  #timer?: ReturnType<typeof setTimeout>;
  #renewal?: Promise<void>;

  constructor(
    readonly key: Data,
    readonly token: string,
    private readonly write: Write,
    private readonly ttlMs: number,
    asked: number,
  ) {
    this.#version = token;
    this.#extend(asked);
  }

  get leftMs(): number {
    return Math.max(this.#until - performance.now(), 0);
  }

  /** If the release fails, the lock expires by itself. Returns whether it was held until now. */
  async release(keys: Keys): Promise<boolean> {
    const wasHeld = this.leftMs > 0;
    await this.#renewal;
    clearTimeout(this.#timer);
    const timeoutMs = Math.min(this.leftMs, TIMEOUT_MS);
    this.#until = 0;
    if (timeoutMs > 0) await keys.cas(this.key, this.#version, null, { timeoutMs }).catch(() => {});
    return wasHeld;
  }

  #extend(asked: number): void {
    this.#until = asked + this.ttlMs;
    this.#timer = setTimeout(() => (this.#renewal = this.#renew()), Math.max(this.leftMs - (2 * this.ttlMs) / 3, 0));
  }

  /** Under one operation id, so the renewal applies once, and counts from its first attempt. */
  async #renew(): Promise<void> {
    const asked = performance.now();
    for (let operation: string | undefined; this.leftMs > 0; await sleep(Math.min(PAUSE_MS, this.leftMs))) {
      try {
        const { applied, token } = await this.write(this.#version, this.leftMs, operation);
        if (!applied) break;
        this.#version = token;
        return this.#extend(asked);
      } catch (error) {
        operation = error instanceof OutcomeUnknown ? error.operation : undefined;
      }
    }
    this.#until = 0;
    this.#lost.abort(lost(this.key));
  }
}

export type Work<T> = (lease: Lease) => T | Promise<T>;

export async function withLock<T>(keys: Keys, name: Data, work: Work<T>, options: LockOptions): Promise<T> {
  const lease = await acquire(keys, name, options);
  const done = (async () => work(lease))();
  const [{ status }] = await Promise.allSettled([done]);
  if (!(await lease.release(keys)) && status === "fulfilled") throw lost(name);
  return done;
}

async function acquire(keys: Keys, name: Data, options: LockOptions): Promise<Held> {
  const { ttlMs = 10_000, waitMs = Infinity, holder = Math.random().toString(16).slice(2), permits } = options;
  if (permits !== undefined && whole(permits) < 1) throw new NotApplied("a semaphore has at least one permit");
  const numbered = (_: unknown, index: number) => new Uint8Array([...toBytes(name), ...toBytes(`/${index + 1}`)]);
  const [names, end] = [permits ? Array.from({ length: permits }, numbered) : [name], performance.now() + waitMs];
  for (let round = 0, heard = -Infinity; ; round++) {
    let refusal: QuorateError | undefined;
    for (const key of names) {
      try {
        return await take(keys, key, holder, duration("ttlMs", ttlMs));
      } catch (error) {
        if (error instanceof LockTaken) heard = performance.now();
        const waits = error instanceof QuorateError && error.retryable && performance.now() - heard < SILENT_MS_MAX;
        if (!waits) throw error;
        refusal = error;
      }
    }
    const pauseMs = PAUSE_MS + backoffMs(round);
    if (performance.now() + pauseMs > end) throw refusal;
    await sleep(pauseMs);
  }
}

async function take(keys: Keys, key: Data, holder: Data, ttlMs: number): Promise<Held> {
  const taken = (by: Data = "") => new LockTaken(`${quoted(key)} is held by ${quoted(by)}`, { retryable: true });
  const { siblings: [held], token = "" } = await keys.get(key, { level: "linearizable" });
  if (held?.expiresMs) throw taken(held.bytes);
  if (held) throw new NotApplied(`${quoted(key)} is no lock: its value does not expire; choose another name`);
  const write: Write = (token, timeoutMs, operation) => keys.cas(key, token, holder, { ttlMs, timeoutMs, operation });
  const again = (error: unknown) =>
    error instanceof OutcomeUnknown ? write(token, undefined, error.operation) : Promise.reject(error);
  const [asked, result] = [performance.now(), await write(token).catch(again).catch(withoutRetry)];
  if (!result.applied) throw taken(result.current?.[0]?.bytes);
  return new Held(key, result.token, write, ttlMs, asked);
}

const quoted = (data: Data) => JSON.stringify(toText(toBytes(data)));
const lost = (name: Data) => new LockLost(`the lock ${quoted(name)} was lost; what its function has written stays`);
