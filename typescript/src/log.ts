// Logs: entries in one order that all readers see.
import type { LogPage } from "./api.js";
import type { Word } from "./collections.js";
import { NotApplied, withoutRetry } from "./errors.js";
import { whole } from "./keys.js";
import { type Data, either, toText } from "./read.js";

export interface LogEntry {
  /** From 0, without gaps. */
  position: number;
  value: string;
  bytes: Uint8Array;
}

interface Requests {
  change(name: string, words: Word[]): Promise<number>;
  read(from: number): Promise<LogPage>;
  watch(signal?: AbortSignal): AsyncGenerator<unknown>;
}

export class Log {
  constructor(private readonly requests: Requests) {}

  /** Appends entries, all or none, once. Returns the position of the first. */
  push(entry: Data, ...more: Data[]): Promise<number> {
    return this.requests.change("push", [entry, ...more]).catch(withoutRetry);
  }

  /** Drops the entries before a position. */
  async trim(before: number): Promise<void> {
    await this.requests.change("trim", [whole(before)]);
  }

  /** Some entries from a position on. None only at the end of the log. */
  async read(from = 0): Promise<LogEntry[]> {
    if (from < 0) throw new NotApplied("the positions of a log begin at 0");
    const entries = (await this.requests.read(whole(from))).entries.map((it) => either(it.value, it.value_base64));
    return entries.map((bytes, index) => ({ position: from + index, value: toText(bytes), bytes }));
  }

  /** All entries from a position on. At the end of the log it waits for more, until `signal` aborts. */
  async *follow(from = 0, { signal }: { signal?: AbortSignal } = {}): AsyncGenerator<LogEntry> {
    const changes = this.requests.watch(signal);
    try {
      while (!signal?.aborted) {
        const entries = await this.read(from);
        yield* entries;
        from += entries.length;
        if (entries.length === 0) await changes.next();
      }
    } finally {
      await changes.return(undefined);
    }
  }
}
