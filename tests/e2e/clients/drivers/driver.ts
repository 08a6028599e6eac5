// The TypeScript driver of the scenarios that all clients share. test_scenarios.py describes its JSON lines.
import { createInterface } from "node:readline";
import { type Bucket, Client, type Level, type Read, Session } from "quorate";
import { BatchError, Fenced, LockTaken, OutcomeUnknown, QuorateError } from "quorate";

type Call = { method: string; args: [string, ...unknown[]]; options: object };
type Methods = Record<string, (...args: unknown[]) => unknown>;

/** Without types: the test also passes what the types forbid. */
type Options = Record<string, never>;
type Attempt = Record<"operation" | "bucket" | "key" | "token", string> &
  Record<"handle" | "call", Options> & { via?: string; wait_ms: number };

type Request = Record<"op" | "urls" | "password" | "key" | "value" | "to", string> &
  Record<"timeout_ms" | "by" | "times" | "tasks", number> &
  Partial<Record<"user" | "bucket" | "context" | "token" | "operation" | "fence" | "traceparent", string>> & {
    calls: Call[];
    level?: Level;
    session?: boolean;
    ttl_ms?: number;
    via?: string;
    resolve?: "newest" | "merge";
    json?: boolean;
    replicas?: number;
    feed_ms?: number;
    attempts: Attempt[];
  };

const session = new Session();
/** Those of `attempts`, by name. */
const sessions: Record<string, Session> = {};
let client: Client;
/** A client of each single node, by its name. */
let via: Record<string, Client>;
let traceparent: string | undefined;
let lastError: OutcomeUnknown | undefined;
let watch: AsyncGenerator<Read> | undefined;

async function run(request: Request): Promise<unknown> {
  const { op, user, password, level, key, value, context, operation, by, ttl_ms: ttlMs } = request;
  traceparent = request.traceparent;
  if (op === "connect") {
    const login = user ? { user, password } : undefined;
    const options = { login, attemptTimeoutMs: 1_000, traceparent: () => traceparent };
    client = new Client(request.urls, options);
    via = Object.fromEntries(request.urls.split(",").map((url, at) => [`n${at + 1}`, new Client(url, options)]));
    return;
  }
  const { timeout_ms: timeoutMs, feed_ms: feedMs, replicas } = request;
  const newest = request.resolve === "newest" ? "newest" : undefined;
  const resolve = request.resolve === "merge" && !request.json ? (values: string[]) => values.join("") : newest;
  const bucket = (via[request.via ?? ""] ?? client).bucket(request.bucket ?? "default", { level, timeoutMs, resolve });
  const kv = request.session ? bucket.session(session) : bucket;
  const inTasks = <T>(task: () => Promise<T>) => Promise.all(Array.from({ length: request.tasks }, task));
  switch (op) {
    case "attempts":
      return Promise.all(request.attempts.map(answer));
    case "create_bucket":
      return void (await client.createBucket(key, { level, replicas, feedMs, timeoutMs }));
    case "enable_feed":
      return client.enableFeed(key, feedMs ?? 0, { timeoutMs });
    case "reads":
      if (!request.json) return reads(bucket, key);
      return reads(bucket.json(request.resolve === "merge" ? { resolve: (values) => values } : {}), key);
    case "json_writes":
      return jsonWrites(bucket.json(), key, JSON.parse(value));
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
  if (name === "expire") args = [args[0], 1000 * Number(args[1])];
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

async function first<T>(items: AsyncIterable<T>): Promise<T | undefined> {
  for await (const item of items) return item;
}

async function firstFed<In, Out>(kv: Bucket<In, Out>, options: object): Promise<Read<Out> | undefined> {
  for await (const page of kv.feed(options)) {
    for (const event of page.events) if (event.kind === "key") return event.read;
  }
}

async function reads<In, Out>(kv: Bucket<In, Out>, key: string): Promise<unknown> {
  return {
    get: (await kv.get(key)).value,
    read_many: (await kv.readMany([key]))[0].value,
    scan: (await first(kv.scan(key)))?.value,
    watch: (await first(kv.watch({ key })))?.value,
    feed: (await firstFed(kv, { prefix: key }))?.value,
    snapshot: (await kv.commit([{ op: "get", key }]))[0].read?.value,
    transaction: await kv.transaction((transaction) => transaction.get(key)),
  };
}

async function jsonWrites(kv: Bucket<unknown, unknown>, prefix: string, value: unknown): Promise<void> {
  await kv.put(`${prefix}put.`, value);
  await kv.putMany([[`${prefix}put_many.`, value]]);
  await kv.cas(`${prefix}cas.`, null, value);
  await kv.update(`${prefix}update.`, () => value);
  await kv.commit([{ op: "put", key: `${prefix}commit.`, json: value }]);
  await kv.transaction((transaction) => void transaction.put(`${prefix}transaction.`, value));
}

/** Runs one attempt of test_options.py. */
async function answer(attempt: Attempt): Promise<unknown> {
  const stop = new AbortController();
  const timer = setTimeout(() => stop.abort(), attempt.wait_ms);
  const silent = new Promise((resolve) => stop.signal.addEventListener("abort", () => resolve({ error: "silent" })));
  try {
    const { session, ...defaults } = optionsOf(attempt.handle);
    const kv = (via[attempt.via ?? ""] ?? client).bucket(attempt.bucket, defaults);
    const running = tryOut(session ? kv.session(session) : kv, attempt, optionsOf(attempt.call), stop);
    return await Promise.race([silent, running.then((result) => ({ ok: result ?? null }))]);
  } catch (thrown) {
    const error = thrown instanceof BatchError ? thrown.results[0] : thrown;
    if (!(error instanceof QuorateError)) throw error;
    const mayPass = error.retryable || error instanceof OutcomeUnknown;
    return { error: error instanceof Fenced ? "fenced" : mayPass ? "unavailable" : "refused", message: error.message };
  } finally {
    clearTimeout(timer);
  }
}

function optionsOf(given: Options): Options {
  const named = Object.entries(given).map(([name, value]) => [
    name === "op_id" ? "operation" : name.replace(/_(.)/g, (_, it) => it.toUpperCase()),
    name === "session" ? (sessions[value] ??= new Session()) : value,
  ]);
  return Object.fromEntries(named);
}

async function tryOut(kv: Bucket, attempt: Attempt, options: Options, stop: AbortController): Promise<unknown> {
  const [{ operation, key, token }, { signal }] = [attempt, stop];
  const { ttlMs, ...besideTtl } = options;
  const { idempotencyKey, ...besideBoth } = besideTtl;
  const ofEach = async (reads: AsyncIterable<Read>) => (await all(reads)).flat();
  const operations: Record<string, () => Promise<unknown>> = {
    get: async () => (await kv.get(key, options)).values,
    put: async () => void (await kv.put(key, "6", options)),
    delete: async () => void (await kv.delete(key, options)),
    cas: async () => (await kv.cas(key, token, "6", options)).applied,
    incr: () => kv.incr(key, 1, options),
    append: () => kv.append(key, "6", options),
    set_if_greater: () => kv.setIfGreater(key, 6, options),
    expire: () => kv.expire(key, ttlMs ?? 3_600_000, besideTtl),
    persist: () => kv.persist(key, options),
    update: () => kv.update(key, ([value]) => String(Number(value) + 1), options),
    read_many: async () => (await kv.readMany([key], options))[0].values,
    put_many: async () => void (await kv.putMany([[key, "6"]], options)),
    scan: () => ofEach(kv.scan(key, options)),
    count: () => kv.count(key, options),
    watch: async () => (await first(kv.watch({ key }, { signal, ...options })))?.values,
    feed: async () => (await firstFed(kv, { prefix: key, signal, ...options }))?.values,
    "list.range": () => kv.list(key, options).range(),
    "list.push": () => kv.list(key, options).push("6"),
    "log.push": () => kv.log(key, options).push("6"),
    lock: () => kv.lock(key, (lease) => lease.leftMs, options),
    commit: async () => void (await kv.commit([{ op: "incr", key, ttl: ttlMs && `${ttlMs}ms` }], besideTtl)),
    transaction: () =>
      kv.transaction(async (transaction) => {
        if (idempotencyKey && !(await transaction.claim(idempotencyKey))) return;
        transaction.put(key, String(Number(await transaction.get(key)) + 1), { ttlMs });
      }, besideBoth),
  };
  return operations[operation]();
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
