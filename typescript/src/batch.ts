// Batches: many keys at once, each with an outcome of its own.
import type { Outcomes } from "./api.js";
import { BatchError, QuorateError } from "./errors.js";
import type { Keys, Options, Written } from "./keys.js";
import { type Data, type Read, readOf, toBase64 } from "./read.js";
import type { Retries } from "./retry.js";

const KEYS_PER_REQUEST = 128;
const PUTS_AT_ONCE = 64;

/** A key that its request has not answered is read by itself, with retries. */
export async function readMany(retries: Retries, bucket: Keys, keys: Data[], options: Options): Promise<Read[]> {
  const results: (Read | QuorateError)[] = [];
  for (let at = 0; at < keys.length; at += KEYS_PER_REQUEST) {
    const some = keys.slice(at, at + KEYS_PER_REQUEST);
    const operations = some.map((key) => ({ op: "get", bucket: bucket.name, key_base64: toBase64(key) }));
    const request = { path: "/v1/batch", headers: { "quorate-level": options.level }, timeoutMs: options.timeoutMs };
    const body = JSON.stringify({ operations });
    const answer = await retries.send({ kind: "read", method: "POST", ...request, body });
    const { results: found } = answer.json<Outcomes>();
    const reads = some.map((key, index) => {
      const it = found[index];
      return it && !it.problem ? readOf(it) : bucket.get(key, options).catch(kept);
    });
    results.push(...(await Promise.all(reads)));
  }
  return allOf(results);
}

/** Each put is a request of its own, because only that has an operation id. Those of one key keep their order. */
export async function putMany(bucket: Keys, pairs: (readonly [Data, Data])[], options: Options): Promise<Written[]> {
  const [results, left] = [new Array<Written | QuorateError>(pairs.length), pairs.entries()];
  const [names, last] = [pairs.map(([key]) => toBase64(key)), new Map<string | undefined, Promise<unknown>>()];
  const work = async () => {
    for (const [index, [key, value]] of left) {
      const put = Promise.resolve(last.get(names[index])).then(() => bucket.put(key, value, options).catch(kept));
      last.set(names[index], put);
      results[index] = await put;
    }
  };
  await Promise.all(Array.from({ length: PUTS_AT_ONCE }, work));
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
