// The TypeScript driver of the scenarios that all clients share. test_scenarios.py describes its JSON lines.
import { createInterface } from "node:readline";
import { type Bucket, Client, type Level, type Read, Session } from "quorate";
import { LockTaken, OutcomeUnknown, QuorateError } from "quorate";

type Call = { method: string; args: [string, ...unknown[]]; options: object };
type Methods = Record<string, (...args: unknown[]) => unknown>;

type Request = Record<"op" | "urls" | "password" | "key" | "value" | "to", string> &
  Record<"timeout_ms" | "by" | "times" | "tasks", number> &
  Partial<Record<"user" | "bucket" | "context" | "token" | "operation" | "fence" | "traceparent", string>> & {
    calls: Call[];
    level?: Level;
    session?: boolean;
    ttl_ms?: number;
  };

const session = new Session();
let client: Client;
let traceparent: string | undefined;
let lastError: OutcomeUnknown | undefined;
let watch: AsyncGenerator<Read> | undefined;

async function run(request: Request): Promise<unknown> {
  const { op, user, password, level, key, value, context, operation, by, ttl_ms: ttlMs } = request;
  traceparent = request.traceparent;
  if (op === "connect") {
    const login = user ? { user, password } : undefined;
    client = new Client(request.urls, { login, attemptTimeoutMs: 1_000, traceparent: () => traceparent });
    return;
  }
  const bucket = client.bucket(request.bucket ?? "default", { level, timeoutMs: request.timeout_ms });
  const kv = request.session ? bucket.session(session) : bucket;
  const inTasks = <T>(task: () => Promise<T>) => Promise.all(Array.from({ length: request.tasks }, task));
  switch (op) {
    case "get": {
      const { values, context, token = null, siblings } = await kv.get(key);
      return { values, context, token, ttl_ms: siblings[0]?.expiresMs ? siblings[0].expiresMs - Date.now() : null };
    }
    case "put":
      return (await kv.put(key, value, { context, ttlMs })).context;
    case "delete":
      return (await kv.delete(key, { context })).context;
    case "merge":
      return kv.merge(key, (values) => [...new Set(values.join(",").split(","))].sort().join(","));
    case "cas": {
      const { applied, token } = await kv.cas(key, request.token ?? null, value, { ttlMs });
      return { applied, token };
    }
    case "incr":
      return kv.incr(key, by, { operation, fence: request.fence });
    case "count":
      return (await inTasks(() => count(bucket, request))).flat();
    case "transfer":
      return inTasks(() => transfer(bucket, request));
    case "call":
      return call(bucket, request.calls[0]);
    case "transaction":
      return bucket.transaction(async (transaction) => {
        const results = [];
        for (const each of request.calls) results.push(await byName(transaction, each));
        return results;
      });
    case "settle":
      return lastError?.settle({ timeoutMs: request.timeout_ms });
    case "watch":
      await watch?.return(undefined);
      watch = bucket.watch({ prefix: key });
      return;
    case "next": {
      const read: Read = (await watch?.next())?.value;
      return { key: read.key, values: read.values };
    }
  }
  throw new Error(`there is no operation ${op}`);
}

async function call(kv: Bucket, wanted: Call): Promise<unknown> {
  const [key, second] = wanted.args;
  switch (wanted.method) {
    case "expire":
      return kv.expire(key, 1000 * Number(second));
    case "update":
      return void (await kv.update(key, ([value]) => String(Number(value ?? 0) + 1)));
    case "commit":
      return void (await kv.commit([
        { op: "incr", key, by: 1 },
        { op: "incr", key: String(second), by: -1 },
      ]));
    case "lock":
      return kv.lock(key, async ({ token }) => {
        await kv.incr(String(second), 1, { fence: token });
        const excluded = await kv.lock(key, () => false, { waitMs: 0 }).catch((it) => it instanceof LockTaken);
        return { token, excluded };
      });
    case "watch": {
      const stop = new AbortController();
      return (await all(kv.watch({ key }, { signal: stop.signal, onUpToDate: () => stop.abort() }))).length;
    }
    case "feed": {
      const keys = [];
      for await (const page of kv.feed({ prefix: key })) {
        keys.push(...page.events.flatMap((event) => (event.kind === "key" ? [event.read.key] : [])));
        if (page.upToDate) break;
      }
      return keys;
    }
    case "log.follow":
      for await (const entry of kv.log(key).follow(Number(second))) return plain(entry);
  }
  return byName(kv, wanted);
}

async function byName(kv: object, { method, args, options }: Call): Promise<unknown> {
  const [name, kind] = method.replace(/_(.)/g, (_, it) => it.toUpperCase()).split(".").reverse();
  const target = (kind ? (kv as Methods)[kind](args[0]) : kv) as Methods;
  return plain(await target[name](...args.slice(kind ? 1 : 0), ...(Object.keys(options).length ? [options] : [])));
}

async function plain(it: unknown): Promise<unknown> {
  if (typeof it !== "object" || !it) return it;
  if ("sortedSet" in it) return null; // the transaction itself
  if ("siblings" in it && "values" in it) return it.values;
  if ("context" in it) return it.context;
  if ("position" in it && "value" in it) return [it.position, it.value];
  return all(it as AsyncIterable<unknown>);
}

async function all(items: AsyncIterable<unknown>): Promise<unknown[]> {
  const found = [];
  for await (const item of items) found.push(await plain(item));
  return found;
}

async function count(kv: Bucket, { key, times }: Request): Promise<number[]> {
  const sums = [];
  let operation: string | undefined;
  while (sums.length < times) {
    try {
      sums.push(await kv.incr(key, 1, { operation }));
      operation = undefined;
    } catch (error) {
      if (!(error instanceof QuorateError && error.retryable)) throw error;
      operation = error instanceof OutcomeUnknown ? error.operation : undefined;
    }
  }
  return sums;
}

function transfer(kv: Bucket, { key, to, by }: Request): Promise<boolean> {
  return kv.transaction(async (transaction) => {
    const left = Number((await transaction.get(key)) ?? 0) - by;
    if (left >= 0) transaction.put(key, String(left)).incr(to, by);
    return left >= 0;
  });
}

for await (const line of createInterface({ input: process.stdin })) {
  try {
    console.log(JSON.stringify({ ok: (await run(JSON.parse(line))) ?? null }));
  } catch (error) {
    if (!(error instanceof QuorateError)) throw error;
    if (error instanceof OutcomeUnknown) lastError = error;
    const operation = error instanceof OutcomeUnknown ? error.operation : null;
    const name = operation ? "OutcomeUnknown" : "NotApplied";
    console.log(JSON.stringify({ error: name, message: error.message, operation }));
  }
}
await watch?.return(undefined);
