// Scans: one request for each page, at any node.
import type { Item, Page } from "./api.js";
import { NotApplied } from "./errors.js";
import { type Options, whole } from "./keys.js";
import { type Data, percentEncoded } from "./read.js";
import type { Retries } from "./retry.js";

const PAGE_KEYS = 1_000;

/** `timeoutMs` is for each page. */
export interface ScanOptions extends Options {
  /** Only keys above this one. */
  after?: Data;
  /** Only keys below this one. */
  before?: Data;
  /** The greatest key first. */
  reverse?: boolean;
  limit?: number;
}

export async function* items(retries: Retries, first: string, options: ScanOptions): AsyncGenerator<Item> {
  const { reverse, level, timeoutMs } = options;
  let left = options.limit === undefined ? Infinity : whole(options.limit);
  if (left < 1) throw new NotApplied("the limit of a scan is at least 1");
  const [after, before] = [options.after, options.before].map((key) => (key === undefined ? key : percentEncoded(key)));
  const query = { after, before, reverse: reverse || undefined };
  do {
    const given = Object.entries({ ...query, limit: Math.min(left, PAGE_KEYS) }).filter(([, it]) => it !== undefined);
    const path = [first, ...given.map((pair) => pair.join("="))].join("&");
    const answer = await retries.send({ kind: "read", path, headers: { "quorate-level": level }, timeoutMs });
    const page = answer.json<Page>();
    yield* page.items;
    left = page.next ? left - page.items.length : 0;
    query[reverse ? "before" : "after"] = page.next ?? undefined;
  } while (left > 0);
}
