// The change feed: one request for each page, at any node.
import type * as api from "./api.js";
import { boolean, data, fields, number, text } from "./arguments.js";
import { NotApplied } from "./errors.js";
import { signal } from "./options.js";
import { type Data, type Format, type Read, percentEncoded, readOf } from "./read.js";
import { type Retries, TIMEOUT_MS } from "./retry.js";
import { sleep } from "./waiting.js";

/** The pause after a failure. */
const RETRY_MS = 300;

/** A consumer that is up to date asks no more often, so that steady writes share pages. */
const PAGE_EVERY_MS_MIN = 50;

export interface FeedOptions {
  /** That of the last page whose effects are stored. Without it, all keys are listed first. */
  cursor?: string;
  /** Only keys that begin so. */
  prefix?: Data;
  /** Only a share of the partitions, such as "0/4". */
  share?: `${number}/${number}`;
  /** Without a cursor, list no keys: report only what changes after the first page. */
  skipExisting?: boolean;
  /** Throw once some partition has stalled for so long: 10,000 by default. */
  timeoutMs?: number;
  /** Ends the feed without an error. So does leaving the loop. */
  signal?: AbortSignal;
}

export const FEED_OPTIONS = fields({
  cursor: text,
  prefix: data,
  share: text,
  skipExisting: boolean,
  timeoutMs: number,
  signal,
});

/** `key` has what a key holds. All keys of the partition follow `reset`. At `listed`, drop those that did not. */
export type FeedEvent<V = string> = { partition: number } & (
  | { kind: "key"; read: Read<V> }
  | { kind: "reset" }
  | { kind: "listed" }
  // No read can return the siblings of this key.
  | { kind: "too_large"; key: string; keyBytes: Uint8Array }
);

export interface FeedPage<V = string> {
  /** There may be none, and the cursor still moves. */
  events: FeedEvent<V>[];
  /** Save it after the effects of the events. */
  cursor: string;
  /** You now have every write that was acknowledged at `quorum` or above before this page was asked for. */
  upToDate: boolean;
  /** The same holds for a moment that lies so many milliseconds before. Absent until that is known. */
  behindMs?: number;
}

export async function* pages<V>(
  retries: Retries,
  bucket: string,
  format: Format<never, V>,
  options: FeedOptions,
): AsyncGenerator<FeedPage<V>> {
  const { prefix = "", share = "0/1", skipExisting = false, timeoutMs = TIMEOUT_MS, signal } = options;
  const wanted = Object.entries({ bucket, prefix, share, skip_existing: String(skipExisting) });
  const query = wanted.map(([name, value]) => `${name}=${percentEncoded(value)}`).join("&");
  // A longer wait would look like a silent node.
  const waitMs = Math.floor(Math.min(retries.nodes.attemptTimeoutMs, TIMEOUT_MS / 2) / 2);
  let [cursor, upToDate] = [options.cursor, false];
  if (cursor === "") throw new NotApplied("the cursor is empty; without one the feed lists all keys again");
  let failingSince: number | undefined;
  while (!signal?.aborted) {
    const asked = performance.now();
    let page: api.FeedPage | undefined;
    try {
      const path: string = `/v1/feed?${query}&wait_ms=${upToDate ? waitMs : 0}`;
      page = (await retries.send({ kind: "read", method: "POST", path, body: cursor, signal })).json<api.FeedPage>();
      if (page.stalled) throw new NotApplied(page.stalled, { retryable: true });
      failingSince = undefined;
    } catch (error) {
      if (signal?.aborted) return;
      failingSince ??= asked;
      if (!(error instanceof NotApplied && error.retryable) || asked - failingSince > timeoutMs) throw error;
      if (!page?.events.length) await sleep(RETRY_MS, signal);
    }
    if (!page || signal?.aborted) continue;
    const isNews = page.events.length > 0 || page.cursor !== cursor || page.up_to_date !== upToDate;
    [cursor, upToDate] = [page.cursor, page.up_to_date];
    const behind = typeof page.behind_ms === "number" ? { behindMs: page.behind_ms } : {};
    if (isNews) yield { events: page.events.map((it) => eventOf(format, it)), cursor, upToDate, ...behind };
    if (upToDate) await sleep(asked + PAGE_EVERY_MS_MIN - performance.now());
  }
}

function eventOf<V>(format: Format<never, V>, { event: kind, partition, ...item }: api.FeedEvent): FeedEvent<V> {
  const read = readOf(format, item);
  if (kind === "too_large") return { kind, partition, key: read.key, keyBytes: read.keyBytes };
  return kind === "key" ? { kind, partition, read } : { kind, partition };
}
