// Locks: a lease on a key, as in the other clients. A compare-and-set creates the key, and renews its expiry.
//
// A caller that gives up leaves no lock behind. If a write of the key may have been applied, the client settles that
// write, and deletes what it wrote. While the cluster does not answer, the client keeps trying until the lease expires.
import { data, duration, fields, number, whole } from "./arguments.js";
import { LockLost, LockTaken, NotApplied, OutcomeUnknown, QuorateError, withoutRetry } from "./errors.js";
import type { Cas, Keys } from "./keys.js";
import { type ChangeOptions, signal } from "./options.js";
import { type Data, toBytes, toText } from "./read.js";
import { TIMEOUT_MS } from "./retry.js";
import { aborted, backoffMs, onAbort, sleep } from "./waiting.js";

const PAUSE_MS = 50;

/** How long a caller waits for a lock while the cluster does not answer. */
const SILENT_MS_MAX = 30_000;

/** How long a caller that has given up waits until the lock is surely free. The client then goes on alone. */
const FREEING_MS_MAX = 2_000;

export interface LockOptions {
  /** How long a dead holder blocks the lock: 10,000 by default. It is renewed three times in this period. */
  ttlMs?: number;
  /** After this time, throws `LockTaken`. By default it waits until the lock is free. */
  waitMs?: number;
  /** What readers of the lock's key see. */
  holder?: Data;
  /** Makes it a semaphore, with the keys `NAME/1`, `NAME/2` and so on. */
  permits?: number;
  /** Ends the wait for the lock. Once the function runs, this aborts the signal of its lease. */
  signal?: AbortSignal;
}

export const LOCK_OPTIONS = fields({ ttlMs: number, waitMs: number, holder: data, permits: number, signal });

/** A lock that was taken. */
export interface Lease {
  /** The fencing token: greater than that of each earlier holder. */
  readonly token: string;
  /** How long the lock is surely held. 0 once it is lost or released. */
  readonly leftMs: number;
  /** Aborts when the lock is lost, and when the caller's signal aborts. */
  readonly signal: AbortSignal;
}

/** The key of a lock, as one holder writes it. */
class LockKey {
  constructor(
    private readonly keys: Keys,
    readonly key: Data,
    private readonly holder: Data,
    readonly ttlMs: number,
  ) {}

  write(token: string, options: ChangeOptions): Promise<Cas> {
    return this.keys.cas(this.key, token, this.holder, { ttlMs: this.ttlMs, ...options });
  }

  /** The key's version after the unknown write that expected `token`. None if that write is not applied. */
  async versionAfter(token: string, unknown: OutcomeUnknown): Promise<string | undefined> {
    if (!(await unknown.settle())) return undefined;
    const result = await this.write(token, { operation: unknown.operation });
    return result.applied ? result.token : undefined;
  }

  /** Deletes the key if it has this version. Returns whether that was done within `waitMs`, and else goes on. */
  async free(version: () => Promise<string | undefined>, waitMs: number): Promise<boolean> {
    const [end, done] = [performance.now() + this.ttlMs, new AbortController()];
    let isFree = false;
    const attempt = async () => {
      const token = await version();
      if (token !== undefined) await this.keys.cas(this.key, token, null);
      isFree = true;
      done.abort();
    };
    const persist = (failures: number): Promise<unknown> =>
      attempt().catch((error) => {
        const mayPass = error instanceof QuorateError && error.retryable && performance.now() < end;
        if (!mayPass) return done.abort();
        // The timer keeps no process from ending.
        (setTimeout(persist, PAUSE_MS + backoffMs(failures), failures + 1) as Timer).unref?.();
      });
    void persist(0);
    await sleep(waitMs, done.signal);
    return isFree;
  }
}

type Timer = { unref?(): void };

class Held implements Lease {
  readonly #stop = new AbortController();
  readonly signal = this.#stop.signal;
  #version: string;
  #until = 0;
  #timer?: ReturnType<typeof setTimeout>;
  #renewal?: Promise<void>;
  /** The last renewal, if it may have been applied. */
  #unknown?: OutcomeUnknown;

  constructor(
    private readonly lock: LockKey,
    readonly token: string,
    asked: number,
  ) {
    this.#version = token;
    this.#extend(asked);
  }

  get leftMs(): number {
    return Math.max(this.#until - performance.now(), 0);
  }

  abort(reason: unknown): void {
    this.#stop.abort(reason);
  }

  /** Returns whether the lock was held until now. */
  async release(): Promise<boolean> {
    const wasHeld = this.leftMs > 0;
    await this.#renewal;
    clearTimeout(this.#timer);
    const waitMs = Math.min(this.leftMs, TIMEOUT_MS);
    this.#until = 0;
    const [{ lock }, version, unknown] = [this, this.#version, this.#unknown];
    await lock.free(async () => (unknown && (await lock.versionAfter(version, unknown))) ?? version, waitMs);
    return wasHeld;
  }

  #extend(asked: number): void {
    const { ttlMs } = this.lock;
    this.#until = asked + ttlMs;
    this.#timer = setTimeout(() => (this.#renewal = this.#renew()), Math.max(this.leftMs - (2 * ttlMs) / 3, 0));
  }

  /** Under one operation id, so the renewal applies once, and counts from its first attempt. */
  async #renew(): Promise<void> {
    const asked = performance.now();
    for (; this.leftMs > 0; await sleep(Math.min(PAUSE_MS, this.leftMs))) {
      try {
        const options = { timeoutMs: Math.max(this.leftMs, 1), operation: this.#unknown?.operation };
        const { applied, token } = await this.lock.write(this.#version, options);
        this.#unknown = undefined;
        if (!applied) break;
        this.#version = token;
        return this.#extend(asked);
      } catch (error) {
        this.#unknown = error instanceof OutcomeUnknown ? error : undefined;
      }
    }
    this.#until = 0;
    this.abort(lost(this.lock.key));
  }
}

export type Work<T> = (lease: Lease) => T | Promise<T>;

export async function withLock<T>(keys: Keys, name: Data, work: Work<T>, options: LockOptions): Promise<T> {
  const { signal } = options;
  const lease = await acquire(keys, name, options);
  const forget = onAbort(signal, () => lease.abort(signal?.reason));
  const done = (async () => (signal?.aborted ? Promise.reject(aborted(signal)) : work(lease)))();
  const [{ status }] = await Promise.allSettled([done]);
  forget();
  if (!(await lease.release()) && status === "fulfilled") throw lost(name);
  return done;
}

async function acquire(keys: Keys, name: Data, options: LockOptions): Promise<Held> {
  const { ttlMs = 10_000, waitMs = Infinity, holder = Math.random().toString(16).slice(2), permits, signal } = options;
  if (permits !== undefined && whole(permits) < 1) throw new NotApplied("a semaphore has at least one permit");
  const numbered = (_: unknown, index: number) => new Uint8Array([...toBytes(name), ...toBytes(`/${index + 1}`)]);
  const [names, end] = [permits ? Array.from({ length: permits }, numbered) : [name], performance.now() + waitMs];
  for (let round = 0, heard = -Infinity; ; round++) {
    let refusal: QuorateError | undefined;
    for (const key of names) {
      try {
        return await take(keys, new LockKey(keys, key, holder, duration("ttlMs", ttlMs)), signal);
      } catch (error) {
        if (error instanceof LockTaken) heard = performance.now();
        const waits = error instanceof QuorateError && error.retryable && performance.now() - heard < SILENT_MS_MAX;
        if (!waits) throw error;
        refusal = error;
      }
    }
    const pauseMs = PAUSE_MS + backoffMs(round);
    if (performance.now() + pauseMs > end) throw refusal;
    await sleep(pauseMs, signal);
  }
}

async function take(keys: Keys, lock: LockKey, signal?: AbortSignal): Promise<Held> {
  const { key } = lock;
  const taken = (by: Data = "") => new LockTaken(`${quoted(key)} is held by ${quoted(by)}`, { retryable: true });
  const { siblings: [held], token = "" } = await keys.get(key, { level: "linearizable", signal });
  if (held?.expiresMs) throw taken(held.bytes);
  if (held) throw new NotApplied(`${quoted(key)} is no lock: its value does not expire; choose another name`);
  const again = (error: unknown) =>
    error instanceof OutcomeUnknown ? lock.write(token, { signal, operation: error.operation }) : Promise.reject(error);
  const giveUp = async (error: unknown) => {
    if (!(error instanceof OutcomeUnknown)) throw error;
    if (!(await lock.free(() => lock.versionAfter(token, error), FREEING_MS_MAX))) withoutRetry(error);
    if (signal?.aborted) throw aborted(signal);
    throw new NotApplied(`the lock ${quoted(key)} was not taken`, { retryable: error.retryable, cause: error });
  };
  const [asked, result] = [performance.now(), await lock.write(token, { signal }).catch(again).catch(giveUp)];
  if (!result.applied) throw taken(result.current?.[0]?.bytes);
  return new Held(lock, result.token, asked);
}

const quoted = (data: Data) => JSON.stringify(toText(toBytes(data)));
const lost = (name: Data) => new LockLost(`the lock ${quoted(name)} was lost; what its function has written stays`);
