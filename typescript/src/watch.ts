// Watches: server-sent events, resumed at the next node after a failure.
//
// A new stream begins with all keys that are there. The watch passes on only those that differ from what it has
// reported, and reads the reported keys that the stream has left out: they were deleted meanwhile.
import type { Item } from "./api.js";
import { duration } from "./arguments.js";
import { Answer, type Nodes, type Request, failure, isOfNode, refusal } from "./nodes.js";
import type { Options } from "./options.js";
import { type Format, type Read, readOf, toBase64 } from "./read.js";
import { TIMEOUT_MS } from "./retry.js";
import { backoffMs, onAbort, sleep } from "./waiting.js";

/** A node sends a comment on an idle stream every 15 seconds. */
const SILENCE_MS_MAX = 40_000;

export interface WatchOptions extends Options {
  /** Ends the watch without an error. So does leaving the loop. */
  signal?: AbortSignal;
  /** Called when all that was there has been reported: at the start, and after each failover. */
  onUpToDate?(): void;
}

/** How a watch reads its keys. */
interface Watched<V> {
  format: Format<never, V>;
  get(key: Uint8Array): Promise<Read<V>>;
}

export async function* follow<V>(nodes: Nodes, keys: Watched<V>, path: string, options: WatchOptions) {
  for await (const update of resumed(nodes, keys, path, options)) {
    if (options.signal?.aborted) return;
    if (update === "up-to-date") options.onUpToDate?.();
    else yield update;
  }
}

async function* resumed<V>(nodes: Nodes, keys: Watched<V>, path: string, options: WatchOptions) {
  const { level, signal } = options;
  const timeoutMs = duration("timeoutMs", options.timeoutMs ?? TIMEOUT_MS);
  const reported = new Map<string, { key: Uint8Array; version: string }>();
  let outage: { since: number; failures: number } | undefined;
  while (!signal?.aborted) {
    const [url, missing] = [nodes.current, new Map(reported)];
    try {
      for await (const { event, data } of events(nodes, url, { path, headers: { "quorate-level": level } }, signal)) {
        if (event === "problem") throw refusal(JSON.parse(data));
        if (event === "key") {
          const item: Item = JSON.parse(data);
          const [read, version] = [readOf(keys.format, item), versionOf(item)];
          const name = toBase64(read.keyBytes);
          const isRepeated = missing.delete(name) && reported.get(name)?.version === version;
          if (read.siblings.length > 0) reported.set(name, { key: read.keyBytes, version });
          else reported.delete(name);
          if (!isRepeated) yield read;
        } else if (event === "up-to-date") {
          for (const [name, { key }] of missing) {
            const read = await keys.get(key);
            if (read.siblings.length === 0 && reported.delete(name)) yield read;
          }
          outage = undefined;
          yield "up-to-date" as const;
        }
      }
    } catch (thrown) {
      if (signal?.aborted) return;
      const error = failure(url, thrown);
      outage ??= { since: performance.now(), failures: 0 };
      if (!error.retryable || performance.now() - outage.since > timeoutMs) throw error;
      nodes.failed(url);
      await sleep(backoffMs(outage.failures++), signal);
    }
  }
}

/** Differs for any two states of a key, and is much smaller than its values. */
function versionOf({ siblings, context }: Item): string {
  return JSON.stringify([context, siblings?.map(({ dot, expires_ms }) => [dot, expires_ms])]);
}

/** The events of one stream. It ends only by throwing. */
async function* events(nodes: Nodes, url: string, request: Request, signal?: AbortSignal) {
  const abort = new AbortController();
  const stop = (reason?: unknown) => abort.abort(reason);
  // An idle node and a stalled one are both silent. A probe tells them apart.
  const probed = <T>(waiting: Promise<T>) => {
    const probe = () => nodes.exchange(url, { path: "/healthz" }, nodes.attemptTimeoutMs).catch(stop);
    const probes = setInterval(probe, nodes.attemptTimeoutMs);
    const limit = setTimeout(stop, SILENCE_MS_MAX, "the stream is silent");
    return waiting.finally(() => {
      clearInterval(probes);
      clearTimeout(limit);
    });
  };
  const forget = onAbort(signal, stop);
  try {
    const response = await probed(nodes.open(url, request, abort.signal));
    if (!response.ok || !isOfNode(response)) (await probed(Answer.of(response))).checked();
    const [reader, decoder] = [response.body?.getReader(), new TextDecoder()];
    for (let rest = ""; ; ) {
      const piece = reader && (await probed(reader.read())).value;
      if (!piece) throw new Error("the stream has ended");
      const blocks = (rest + decoder.decode(piece, { stream: true })).split("\n\n");
      rest = blocks.pop() ?? "";
      for (const block of blocks) {
        const [, event, data] = /^event: (\S+)\ndata: (.*)/s.exec(block) ?? [];
        if (event && data) yield { event, data };
      }
    }
  } finally {
    forget();
    stop();
  }
}
