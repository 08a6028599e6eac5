// Batches: many keys at once, each with an outcome of its own.
import type { Outcomes, Problem } from "./api.js";
import { isForEveryCopy } from "./attempts.js";
import { BatchError, NotApplied, OutcomeUnknown, QuorateError } from "./errors.js";
import type { Keys, Written } from "./keys.js";
import type { Answer } from "./nodes.js";
import type { CallOptions, ValueOptions } from "./options.js";
import { type Data, type Read, readOf, toBase64 } from "./read.js";
import type { Retries } from "./retry.js";

const KEYS_PER_REQUEST = 128;
/** Larger values gain nothing from sharing a request, and would travel as base64. */
const SHARED_BYTES_MAX = 16 << 10;
const AT_ONCE = 64;

/** A key that its request has not answered is read by itself, with retries. */
export async function readMany<V>(retries: Retries, bucket: Keys<never, V>, keys: Data[], options: CallOptions) {
  const [{ level, timeoutMs, signal }, results] = [options, [] as (Read<V> | QuorateError)[]];
  for (let at = 0; at < keys.length; at += KEYS_PER_REQUEST) {
    const some = keys.slice(at, at + KEYS_PER_REQUEST);
    const operations = some.map((key) => ({ op: "get", bucket: bucket.name, key_base64: toBase64(key) }));
    const request = { path: "/v1/batch", headers: { "quorate-level": level }, timeoutMs, signal };
    const body = JSON.stringify({ operations });
    const answer = await retries.send({ kind: "read", method: "POST", ...request, body });
    const { results: found } = answer.json<Outcomes>();
    const reads = some.map((key, index) => {
      const it = found[index];
      return it && !it.problem ? readOf(bucket.format, it) : bucket.get(key, options).catch(kept);
    });
    results.push(...(await Promise.all(reads)));
  }
  return allOf(results);
}

/** Only the read of one key carries a session's token. */
export async function readEach<V>(bucket: Keys<never, V>, keys: Data[], options: CallOptions): Promise<Read<V>[]> {
  const results: (Read<V> | QuorateError)[] = [];
  for (let at = 0; at < keys.length; at += AT_ONCE) {
    const reads = keys.slice(at, at + AT_ONCE).map((key) => bucket.get(key, options).catch(kept));
    results.push(...(await Promise.all(reads)));
  }
  return allOf(results);
}

type Pair = readonly [Data, Uint8Array];
type PutOptions = CallOptions & ValueOptions;

/** The puts of a request share its operation id. Those of one key go into different requests, in their order. */
export async function putMany(retries: Retries, bucket: Keys, pairs: Pair[], options: PutOptions): Promise<Written[]> {
  if (pairs.some(([, value]) => value.length > SHARED_BYTES_MAX)) return putEach(bucket, pairs, options);
  const results: (Written | QuorateError)[] = [];
  while (results.length < pairs.length) {
    const [some, names] = [[] as Pair[], new Set<string>()];
    for (const pair of pairs.slice(results.length, results.length + KEYS_PER_REQUEST)) {
      if (names.size === names.add(toBase64(pair[0])).size) break;
      some.push(pair);
    }
    results.push(...(await putTogether(retries, bucket, some, options)));
  }
  return allOf(results);
}

/** A put that its request has not stored goes on alone: under the request's id, if it may have been applied. */
async function putTogether(retries: Retries, bucket: Keys, pairs: Pair[], options: PutOptions) {
  const { level, timeoutMs, signal, ttlMs, contentType } = options;
  const alone = ([key, value]: Pair, operation?: string) =>
    bucket.put(key, value, { ...options, operation }).catch(kept);
  if (pairs.length === 1) return Promise.all(pairs.map((pair) => alone(pair)));
  const ttl = ttlMs === undefined ? ttlMs : `${ttlMs}ms`;
  const shared = { op: "put", bucket: bucket.name, content_type: contentType, ttl };
  const operations = pairs.map(([key, it]) => ({ ...shared, key_base64: toBase64(key), value_base64: toBase64(it) }));
  let [found, ids]: [Outcomes["results"], (string | undefined)[]] = [[], []];
  const isSettledBy = (answer: Answer, operation: string, isOnlyCopy: boolean) => {
    found = answer.json<Outcomes>().results;
    const isKnown = (it?: Problem | null) =>
      !it || (it.outcome === "not_applied" && (isOnlyCopy || isForEveryCopy(it)));
    ids = found.map(({ problem }) => (isKnown(problem) ? undefined : operation));
    return ids.every((id) => id === undefined);
  };
  const request = { path: "/v1/batch", headers: { "quorate-level": level }, timeoutMs, signal, isSettledBy };
  try {
    await retries.send({ kind: "write", method: "POST", ...request, body: JSON.stringify({ operations }) });
  } catch (thrown) {
    const error = kept(thrown);
    // A refusal may be due to one pair, or to a node of 0.1.3, which takes no id for a batch.
    if (error instanceof NotApplied && error.retryable) return pairs.map(() => error);
    ids = pairs.map(() => (error instanceof OutcomeUnknown ? error.operation : undefined));
  }
  const results = pairs.map((pair, index) => {
    const it = found[index];
    return it && !it.problem ? { context: it.context ?? "", token: it.token ?? undefined } : alone(pair, ids[index]);
  });
  return Promise.all(results);
}

/** Each put is a request of its own, which can carry a session or a fence. Those of one key keep their order. */
export async function putEach(bucket: Keys, pairs: Pair[], options: PutOptions): Promise<Written[]> {
  const [results, left] = [new Array<Written | QuorateError>(pairs.length), pairs.entries()];
  const [names, last] = [pairs.map(([key]) => toBase64(key)), new Map<string | undefined, Promise<unknown>>()];
  const work = async () => {
    for (const [index, [key, value]] of left) {
      const put = Promise.resolve(last.get(names[index])).then(() => bucket.put(key, value, options).catch(kept));
      last.set(names[index], put);
      results[index] = await put;
    }
  };
  await Promise.all(Array.from({ length: AT_ONCE }, work));
  return allOf(results);
}

function kept(error: unknown): QuorateError {
  if (error instanceof QuorateError) return error;
  throw error;
}

function allOf<T>(results: (T | QuorateError)[]): T[] {
  if (results.some((result) => result instanceof QuorateError)) throw new BatchError(results);
  return results as T[];
}
