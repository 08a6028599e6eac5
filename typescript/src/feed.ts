// The change feed: one request for each page, at any node.
import type * as api from "./api.js";
import { NotApplied } from "./errors.js";
import { type Data, type Read, percentEncoded, readOf } from "./read.js";
import { type Retries, TIMEOUT_MS, sleep } from "./retry.js";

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

/** `key` has what a key holds. All keys of the partition follow `reset`. At `listed`, drop those that did not. */
export type FeedEvent = { partition: number } & (
  | { kind: "key"; read: Read }
  | { kind: "reset" }
  | { kind: "listed" }
  // No read can return the siblings of this key.
  | { kind: "too_large"; key: string; keyBytes: Uint8Array }
);

export interface FeedPage {
  /** There may be none, and the cursor still moves. */
  events: FeedEvent[];
  /** Save it after the effects of the events. */
  cursor: string;
  /** There is no further change for now. */
  upToDate: boolean;
}

export async function* pages(retries: Retries, bucket: string, options: FeedOptions): AsyncGenerator<FeedPage> {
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
      page = (await retries.send({ kind: "read", method: "POST", path, body: cursor })).json<api.FeedPage>();
      if (page.stalled) throw new NotApplied(page.stalled, { retryable: true });
      failingSince = undefined;
    } catch (error) {
      failingSince ??= asked;
      if (!(error instanceof NotApplied && error.retryable) || asked - failingSince > timeoutMs) throw error;
      if (!page?.events.length) await sleep(RETRY_MS);
    }
    if (!page || signal?.aborted) continue;
    const isNews = page.events.length > 0 || page.cursor !== cursor || page.up_to_date !== upToDate;
    [cursor, upToDate] = [page.cursor, page.up_to_date];
    if (isNews) yield { events: page.events.map(eventOf), cursor, upToDate };
    if (upToDate) await sleep(asked + PAGE_EVERY_MS_MIN - performance.now());
  }
}

function eventOf({ event: kind, partition, ...item }: api.FeedEvent): FeedEvent {
  if (kind === "too_large") return { kind, partition, key: readOf(item).key, keyBytes: readOf(item).keyBytes };
  return kind === "key" ? { kind, partition, read: readOf(item) } : { kind, partition };
}
