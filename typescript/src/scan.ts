// Scans: one request for each page, at any node.
import type { Page } from "./api.js";
import { boolean, data, number, whole } from "./arguments.js";
import { NotApplied } from "./errors.js";
import { type CallOptions, OF_CALL } from "./options.js";
import { type Data, type Format, type Read, compare, percentEncoded, readOf, toBytes } from "./read.js";
import type { Retries } from "./retry.js";
import { aborted } from "./waiting.js";

const PAGE_KEYS = 1_000;

/** `timeoutMs` is for each page. */
export interface ScanOptions extends CallOptions {
  /** Only keys above this one. */
  after?: Data;
  /** Only keys below this one. */
  before?: Data;
  /** The greatest key first. */
  reverse?: boolean;
  limit?: number;
}

export const OF_SCAN = { ...OF_CALL, after: data, before: data, reverse: boolean, limit: number };

export async function* reads<V>(retries: Retries, first: string, format: Format<never, V>, options: ScanOptions) {
  const { reverse, level, timeoutMs, signal } = options;
  let left = limitOf(options);
  const [after, before] = [options.after, options.before].map((key) => (key === undefined ? key : percentEncoded(key)));
  const query = { after, before, reverse: reverse || undefined };
  do {
    const given = Object.entries({ ...query, limit: Math.min(left, PAGE_KEYS) }).filter(([, it]) => it !== undefined);
    const path = [first, ...given.map((pair) => pair.join("="))].join("&");
    const answer = await retries.send({ kind: "read", path, headers: { "quorate-level": level }, timeoutMs, signal });
    const page = answer.json<Page>();
    for (const item of page.items) {
      if (signal?.aborted) throw aborted(signal);
      yield readOf(format, item);
    }
    left = page.next ? left - page.items.length : 0;
    query[reverse ? "before" : "after"] = page.next ?? undefined;
  } while (left > 0);
}

/** What a session has seen. */
interface Seen<V> {
  keys: Uint8Array[];
  get(key: Uint8Array): Promise<Read<V>>;
}

/** A scan in a session. A replica may lag, so each key of the range that the session has seen is read by itself. */
export async function* inSession<V>(
  scan: (options: ScanOptions) => AsyncGenerator<Read<V>>,
  seen: Seen<V>,
  prefix: Data,
  options: ScanOptions,
): AsyncGenerator<Read<V>> {
  const [{ after, before }, order, start] = [options, options.reverse ? -1 : 1, toBytes(prefix)];
  const isInRange = (key: Uint8Array) =>
    compare(key.subarray(0, start.length), start) === 0 &&
    (after === undefined || compare(key, after) > 0) &&
    (before === undefined || compare(key, before) < 0);
  // The next key is the last.
  const own = seen.keys.filter(isInRange).sort((one, other) => order * compare(other, one));
  let left = limitOf(options);
  const found = scan({ ...options, limit: options.limit && options.limit + own.length });
  for (let next = await found.next(); left > 0; ) {
    const key = own.at(-1);
    const place = key && (next.done ? -1 : order * compare(key, next.value.keyBytes));
    const isOwn = place !== undefined && place <= 0;
    if (!isOwn && next.done) return;
    const read: Read<V> = isOwn ? await seen.get(own.pop() as Uint8Array) : next.value;
    if (!isOwn || read.siblings.length > 0) {
      left--;
      yield read;
    }
    if (left > 0 && (!isOwn || place === 0)) next = await found.next();
  }
}

function limitOf({ limit }: ScanOptions): number {
  if (limit !== undefined && whole(limit) < 1) throw new NotApplied("the limit of a scan is at least 1");
  return limit ?? Infinity;
}
