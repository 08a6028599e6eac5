// The TypeScript driver of the scenarios that all clients share. test_scenarios.py describes its JSON lines.
import { createInterface } from "node:readline";
import { type Bucket, Client, type Level, OutcomeUnknown, QuorateError, type Read, Session } from "quorate";

type Request = Record<"op" | "urls" | "password" | "key" | "value" | "to", string> &
  Record<"timeout_ms" | "by" | "times" | "tasks", number> &
  Partial<Record<"user" | "bucket" | "context" | "token" | "operation", string>> & {
    level?: Level;
    session?: boolean;
    ttl_ms?: number;
  };

const session = new Session();
let client: Client;
let watch: AsyncGenerator<Read> | undefined;

async function run(request: Request): Promise<unknown> {
  const { op, user, password, level, key, value, context, operation, by, ttl_ms: ttlMs } = request;
  if (op === "connect") {
    client = new Client(request.urls, { login: user ? { user, password } : undefined, attemptTimeoutMs: 1_000 });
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
      return kv.incr(key, by, { operation });
    case "count":
      return (await inTasks(() => count(bucket, request))).flat();
    case "transfer":
      return inTasks(() => transfer(bucket, request));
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
    const operation = error instanceof OutcomeUnknown ? error.operation : null;
    const name = operation ? "OutcomeUnknown" : "NotApplied";
    console.log(JSON.stringify({ error: name, message: error.message, operation }));
  }
}
await watch?.return(undefined);
