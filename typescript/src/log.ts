// Logs: entries in one order that all readers see.
import type { LogPage } from "./api.js";
import { boolean, fields, guard, number, whole, word } from "./arguments.js";
import type { Word } from "./collections.js";
import { NotApplied } from "./errors.js";
import { signal } from "./options.js";
import { type Data, either, toText } from "./read.js";
import { onAbort } from "./waiting.js";

export interface LogEntry {
  /** From 0, without gaps. */
  position: number;
  value: string;
  bytes: Uint8Array;
}

interface Requests {
  change(name: string, words: Word[]): Promise<number>;
  read(from: number, signal?: AbortSignal): Promise<LogPage>;
  watch(signal?: AbortSignal): AsyncGenerator<unknown>;
  /** That of the log's handle. */
  signal?: AbortSignal;
}

export class Log {
  static {
    guard(this.prototype, {
      rejects: {
        push: { entry: word, "...more": word },
        trim: { before: number, "options?": fields({ force: boolean }) },
        read: { "from?": number },
      },
      throws: { follow: { "from?": number, "options?": fields({ signal }) } },
    });
  }

  constructor(private readonly requests: Requests) {}

  /** Appends entries, all or none, once. Returns the position of the first. */
  push(entry: Data, ...more: Data[]): Promise<number> {
    return this.requests.change("push", [entry, ...more]);
  }

  /** Drops the entries before a position. Without `force`, refuses to drop what a consumer has not processed. */
  async trim(before: number, options: { force?: boolean } = {}): Promise<void> {
    await this.requests.change("trim", options.force ? [whole(before), "force"] : [whole(before)]);
  }

  /** Some entries from a position on. None only at the end of the log. */
  read(from = 0): Promise<LogEntry[]> {
    return this.#read(from, this.requests.signal);
  }

  /** All entries from a position on. At the end of the log it waits for more, until `signal` aborts. */
  async *follow(from = 0, options: { signal?: AbortSignal } = {}): AsyncGenerator<LogEntry> {
    const stop = new AbortController();
    const { signal } = stop;
    const forgets = [options.signal, this.requests.signal].map((given) => onAbort(given, () => stop.abort()));
    const changes = this.requests.watch(signal);
    try {
      while (!signal.aborted) {
        const entries = await this.#read(from, signal);
        yield* entries;
        from += entries.length;
        if (entries.length === 0) await changes.next();
      }
    } catch (error) {
      if (!signal.aborted) throw error;
    } finally {
      for (const forget of forgets) forget();
      await changes.return(undefined);
    }
  }

  async #read(from: number, signal?: AbortSignal): Promise<LogEntry[]> {
    if (from < 0) throw new NotApplied("the positions of a log begin at 0");
    const { entries } = await this.requests.read(whole(from), signal);
    const all = entries.map((it) => either(it.value, it.value_base64));
    return all.map((bytes, index) => ({ position: from + index, value: toText(bytes), bytes }));
  }
}
