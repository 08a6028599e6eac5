// Batches: many keys at once, each with an outcome of its own.
import type { Outcomes } from "./api.js";
import { BatchError, QuorateError } from "./errors.js";
import type { Keys, Written } from "./keys.js";
import type { CallOptions, ValueOptions } from "./options.js";
import { type Data, type Read, readOf, toBase64 } from "./read.js";
import type { Retries } from "./retry.js";

const KEYS_PER_REQUEST = 128;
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

/** Each put is a request of its own, because only that has an operation id. Those of one key keep their order. */
export async function putMany(
  bucket: Keys,
  pairs: (readonly [Data, Data])[],
  options: CallOptions & ValueOptions,
): Promise<Written[]> {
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
