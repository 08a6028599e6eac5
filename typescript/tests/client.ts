// The client with real nodes, behind a `fetch` that loses and refuses requests.
// tests/e2e/clients/test_typescript.py runs it.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, type ClientOptions, Conflict, NotApplied, OutcomeUnknown, Session, Siblings } from "quorate";
import { Fenced, LockLost } from "quorate";

const urls = process.env.QUORATE_HTTP ?? "";
const patient = { timeoutMs: 60_000, attemptTimeoutMs: 20_000 };
const kv = new Client(urls, patient);

type Fault = (send: () => Promise<Response>) => Promise<Response>;

/** A client whose first writes meet these faults, one each. */
function faulty(faults: Fault[], options: ClientOptions = {}): Client {
  const through = (url: string, init: RequestInit) => {
    const fault = new Headers(init.headers).has("idempotency-key") && faults.shift();
    return fault ? fault(() => fetch(url, { ...init, signal: null })) : fetch(url, init);
  };
  return new Client(urls, { ...patient, ...options, fetch: through });
}

const loseAnswer: Fault = (send) => send().then(() => Promise.reject(new Error("lost")));
const badGateway: Fault = (send) => send().then(() => new Response("", { status: 503 }));

function refuse(status: number, outcome = "not_applied"): Fault {
  const problem = JSON.stringify({ status, detail: "refused", outcome });
  return async () => new Response(problem, { status, headers: { "content-type": "application/problem+json" } });
}

test("a write whose answers are lost is applied once", async () => {
  const lossy = () => faulty([loseAnswer, refuse(503), badGateway]);
  assert.equal(await lossy().incr("once"), 1);
  await lossy().transaction(async (tx) => tx.put("once", `${await tx.get("once")}0`).incr("a:once"));
  assert.deepEqual([await kv.incr("once", 0), await kv.incr("a:once", 0)], [10, 1]);
  assert.equal((await lossy().cas("once:cas", null, "first")).applied, true);
  assert.equal((await lossy().cas("once:cas", null, "second")).applied, false);
  await faulty([loseAnswer], { attemptTimeoutMs: 500 }).put("once:put", "v");
  assert.deepEqual((await kv.get("once:put")).values, ["v"]);
});

test("a silent node leaves time for the next one, whatever the two time-outs are", async () => {
  let silent: string;
  const through = (url: string, init: RequestInit) =>
    url === (silent ??= url)
      ? new Promise<Response>((_, reject) => init.signal?.addEventListener("abort", () => reject(init.signal?.reason)))
      : fetch(url, init);
  const alive = setInterval(() => {}, 100);
  const read = new Client(urls, { ...patient, timeoutMs: 8_000, fetch: through }).get("silent");
  assert.deepEqual((await read.finally(() => clearInterval(alive))).values, []);
});

test("a refusal after an attempt that may have applied leaves the outcome unknown", async () => {
  await assert.rejects(faulty([refuse(401)]).incr("doubt"), NotApplied);
  const error = await faulty([loseAnswer, refuse(401)]).incr("doubt").catch((error) => error);
  assert(error instanceof OutcomeUnknown);
  const { operation } = error;
  await assert.rejects(faulty([refuse(403)]).incr("doubt", 1, { operation }), OutcomeUnknown);
  assert.equal(await kv.incr("doubt", 1, { operation }), 1);
});

test("a late copy of a request changes nothing", async () => {
  const late: (() => Promise<Response>)[] = [];
  const delay: Fault = async (send) => {
    late.push(send);
    throw new Error("stalled");
  };
  const counter = faulty([delay]);
  assert.deepEqual([await counter.incr("late"), await counter.incr("late")], [1, 2]);
  await faulty([delay], { attemptTimeoutMs: 500 }).put("late:put", "old");
  await kv.merge("late:put", () => "new", { level: "all" });
  await Promise.all(late.map((send) => send()));
  assert.deepEqual([await kv.incr("late", 0), (await kv.get("late:put")).value], [2, "new"]);
});

/** A client whose writes can be made to end as unknown. */
function doubtful() {
  const [faults, late]: [Fault[], (() => Promise<Response>)[]] = [[], []];
  const delay: Fault = async (send) => {
    late.push(send);
    throw new Error("stalled");
  };
  const unknown = async (fault: Fault, write: () => Promise<unknown>) => {
    faults.push(fault, refuse(401));
    const error = await write().catch((error) => error);
    assert(error instanceof OutcomeUnknown);
    return { operation: error.operation };
  };
  const deliver = () => Promise.all(late.splice(0).map((send) => send()));
  return { client: faulty(faults, { level: "linearizable" }), faults, delay, unknown, deliver };
}

const settled = { name: "NotApplied", retryable: true };

test("an unknown write is not applied after the client's next one", async () => {
  const { client, delay, unknown, deliver } = doubtful();
  const nexts = [() => client.put("order", "1"), () => client.transaction((tx) => tx.put("order", "1"))];
  for (const next of nexts) {
    const put = await unknown(delay, () => client.put("order", "7"));
    const incr = await client.incr("order", 0).then(() => unknown(delay, () => client.incr("order")));
    await next();
    await deliver();
    await assert.rejects(client.put("order", "7", put), settled);
    await assert.rejects(client.incr("order", 1, incr), settled);
    assert.equal((await client.get("order")).value, "1");
  }
});

test("the client remembers what it has settled as applied", async () => {
  const { client, faults, unknown } = doubtful();
  const cas = await unknown(loseAnswer, () => client.cas("known", null, "1"));
  const { token } = await client.get("known");
  assert.equal(await client.incr("known"), 2);
  const incr = await unknown(loseAnswer, () => client.incr("known"));
  assert.equal(await client.incr("known"), 4);
  faults.push(refuse(504, "unknown"));
  const session = new Session();
  assert.deepEqual(await client.session(session).cas("known", null, "1", cas), { applied: true, token });
  assert.equal(await client.incr("known", 1, incr), 3);
  assert.deepEqual([faults.length, Object.keys(session.toJSON())], [1, ["default/known"]]);
});

test("tasks share the settling, and none writes if it fails", async () => {
  const { client, faults, delay, unknown, deliver } = doubtful();
  await unknown(delay, () => client.incr("shared", 100));
  assert.equal(await client.incr("unrelated"), 1);
  faults.push(refuse(403));
  await Promise.all([1, 2, 3].map(() => assert.rejects(client.incr("shared"), NotApplied)));
  assert.deepEqual((await Promise.all([1, 2, 3].map(() => client.incr("shared")))).sort(), [1, 2, 3]);
  await deliver();
  assert.equal(await client.incr("shared", 0), 3);
});

test("a note ends with the answer to a retry, and when the key has forgotten the write", async () => {
  const { client, faults, delay, unknown } = doubtful();
  assert.equal(await client.incr("ended", 1, await unknown(delay, () => client.incr("ended"))), 1);
  await unknown(delay, () => client.incr("ended"));
  faults.push(refuse(504, "unknown"));
  assert.equal(await client.incr("ended"), 2);
  await unknown(delay, () => client.incr("ended"));
});

test("a retry that another task's write overtakes is not applied", async () => {
  const { client, faults, delay, unknown } = doubtful();
  const retry = await unknown(delay, () => client.incr("overtaken", 100));
  faults.push((send) => client.incr("overtaken").then(send));
  await assert.rejects(client.incr("overtaken", 100, retry), settled);
  assert.equal(await client.incr("overtaken", 0), 1);
});

test("only the answer to the last attempt ends a blind write", async () => {
  let answerFirst: (() => void) | undefined;
  const through = (url: string, init: RequestInit) => {
    if (init.method !== "PUT") return fetch(url, init);
    answerFirst?.();
    if (answerFirst) return refuse(401)(() => fetch(url, init));
    return new Promise<Response>((resolve, reject) => {
      answerFirst = () => resolve(new Response(null, { status: 204 }));
      init.signal?.addEventListener("abort", reject);
    });
  };
  const client = new Client(urls, { ...patient, attemptTimeoutMs: 300, fetch: through });
  await assert.rejects(client.put("last", "v"), OutcomeUnknown);
});

test("keys and values are any bytes", async () => {
  const bytes = Uint8Array.from({ length: 256 }, (_, byte) => byte);
  const { context } = await kv.get(bytes);
  await kv.put(bytes, bytes, { context, contentType: "image/png" });
  assert.deepEqual((await kv.get(bytes)).bytes, bytes);
  await kv.put(bytes, "text", { context });
  const both = await kv.get(bytes);
  assert.deepEqual([both.keyBytes, both.siblings.find((it) => it.contentType === "image/png")?.bytes], [bytes, bytes]);
  assert.throws(() => both.value, Siblings);
});

test("a transaction sees its own writes, and writes nothing if it throws", async () => {
  const failed = kv.transaction(async (tx) => {
    assert.equal(await tx.incr("own", 2).get("own"), "2");
    assert.equal(await tx.delete("own").get("own"), undefined);
    assert.equal(await tx.put("own", "5").incr("own").get("own"), "6");
    throw new RangeError();
  });
  await assert.rejects(failed, RangeError);
  await assert.rejects(kv.commit([{ op: "check", key: "own", value: "6" }]), Conflict);
});

test("a session takes many keys at once, and can be handed on", async () => {
  const session = new Session();
  await Promise.all(Array.from({ length: 40 }, (_, at) => kv.session(session).incr(`session:${at % 35}`)));
  const next = new Session(JSON.parse(JSON.stringify(session)));
  assert.equal(Object.keys(next.toJSON()).length, 35);
  assert.equal((await kv.session(next).get("session:0", { level: "one" })).value, "2");
});

test("a watch leaves a silent node, and ends upon its signal", async () => {
  const silent = (url: string, init: RequestInit) =>
    url.startsWith(`${urls.split(",")[0]}/`)
      ? new Promise<Response>((_, reject) => init.signal?.addEventListener("abort", reject))
      : fetch(url, init);
  await kv.cas("watched", null, "one\n\ntwo\u2028");
  const [stop, seen] = [new AbortController(), [] as unknown[]];
  const watcher = new Client(urls, { ...patient, attemptTimeoutMs: 300, fetch: silent });
  const options = { signal: stop.signal, onUpToDate: () => setTimeout(() => stop.abort()) };
  for await (const read of watcher.watch({ key: "watched" }, options)) seen.push(read.value);
  assert.deepEqual(new Set(seen), new Set(["one\n\ntwo\u2028"]));
});

test("wrong arguments are refused", async () => {
  for (const wrong of ["", [], urls.replaceAll("http://", "")]) assert.throws(() => new Client(wrong), /addresses/);
  assert.throws(() => new Client(urls, { login: { token: "t" } }), /https only/);
  const calls = [
    () => kv.get(".."),
    () => kv.get("wrong", { timeoutMs: NaN }),
    () => kv.get("wrong", { level: "local_quorum@Not a region" }),
    () => kv.put("wrong", null as never),
    () => kv.put("wrong", new Uint8Array(2 << 20)),
    () => kv.put("wrong", "v", { context: "a\nb" }),
    () => kv.put("wrong", "v", { ttlMs: 0 }),
    () => kv.cas("wrong", undefined as never, "v"),
    () => kv.incr("wrong", 0.5),
    () => kv.incr("wrong", 1, { operation: "mine" }),
    () => kv.commit([{ op: "incr", key: "" }]),
    () => kv.bucket("nowhere").get("wrong"),
    () => kv.bucket("nowhere").watch({ prefix: "" }).next(),
  ];
  for (const call of calls) await assert.rejects(call, { name: "NotApplied", retryable: false }, String(call));
  assert.equal((await kv.get("wrong")).value, undefined);
});

test("the outline of a large collection is no value", async () => {
  const body = JSON.stringify(["RPUSH", "outlined", "x".repeat(600_000)]);
  const push = async () => (await fetch(`${urls.split(",")[0]}/v1/command`, { method: "POST", body })).json();
  assert.deepEqual([await push(), await push()], [{ result: 1 }, { result: 2 }]);
  const read = await kv.get("outlined");
  assert.throws(() => read.value, NotApplied);
  assert.throws(() => read.values, NotApplied);
});

test("any view is stored as its bytes", async () => {
  const floats = new Float32Array([7, 0.5, 1.5, 300]).subarray(1);
  const bytes = new Uint8Array(floats.slice().buffer);
  for (const view of [floats, new DataView(floats.buffer, 4)] as unknown as Uint8Array[]) {
    await kv.put(view, view);
    assert.deepEqual((await kv.get(bytes)).bytes, bytes);
    await kv.transaction(async (tx) => tx.put("view", view));
    assert.deepEqual((await kv.get("view")).bytes, bytes);
  }
});

test("a thousand puts at once take few connections, and pass every cache", async () => {
  let [open, most] = [0, 0];
  const through = (url: string, init: RequestInit) => {
    assert.equal(init.cache, "no-store");
    most = Math.max(most, ++open);
    return fetch(url, init).finally(() => open--);
  };
  const client = new Client(urls, { ...patient, timeoutMs: 120_000, fetch: through });
  await Promise.all(Array.from({ length: 1_000 }, (_, number) => client.put(`burst:${number}`, "v")));
  assert.equal(most, 64);
});

test("an operation that waits too long for its turn is never sent", async () => {
  let release = () => {};
  const held = new Promise<void>((resolve) => (release = resolve));
  const client = faulty([(send) => held.then(send)], { concurrency: 1 });
  const first = client.incr("turn");
  await assert.rejects(client.incr("turn", 10, { timeoutMs: 50 }), NotApplied);
  release();
  assert.deepEqual([await first, await client.incr("turn")], [1, 2]);
});

test("a feed goes on from its cursor, and refuses a damaged one", async () => {
  const fed = kv.bucket("fed");
  const drain = async (cursor?: string) => {
    const found: Record<string, string[]> = {};
    for await (const page of fed.feed({ cursor, timeoutMs: 60_000 })) {
      for (const event of page.events) if (event.kind === "key") found[String(event.read.key)] = [...event.read.values];
      if (page.upToDate) return { found, cursor: page.cursor };
    }
    throw new Error("the feed has ended");
  };
  await Promise.all(["a", "b"].map((key) => fed.put(key, "1", { level: "all" })));
  const { found, cursor } = await drain();
  assert.deepEqual(found, { a: ["1"], b: ["1"] });
  await fed.delete("a", { level: "all" });
  assert.deepEqual((await drain(cursor)).found.a, []);
  await assert.rejects(drain(cursor.slice(0, -3)), /damaged/);
});

test("a published write is read alone within a bound", { timeout: 60_000 }, async () => {
  const [session, fed] = [new Session(), kv.bucket("fed")];
  await fed.session(session).put("photo", "cat", { level: "one" });
  await session.publish();
  for (let behindMs; behindMs === undefined; ) {
    const read = await fed.get("photo", { level: "within:1min" });
    assert.equal(read.value, "cat");
    behindMs = read.behindMs;
  }
});

test("a write or a transaction whose answer is lost settles as applied", async () => {
  const calls = [(it: Client) => it.hash("lost").incr("n"), (it: Client) => it.transaction((tx) => tx.incr("lost:n"))];
  for (const call of calls) {
    const error = await call(faulty([loseAnswer, refuse(403)])).catch((it) => it);
    assert.ok(error instanceof OutcomeUnknown && (await error.settle({ timeoutMs: patient.timeoutMs })));
  }
});

test("a call of a collection that is not awaited fails its transaction", async () => {
  await assert.rejects(kv.transaction((tx) => void tx.hash("eager").set("a", 1)), /await each call/);
  await assert.rejects(kv.transaction((tx) => Promise.all([tx.hash("eager").len(), tx.delete("eager")])), /await each/);
  assert.equal(await kv.hash("eager").len(), 0);
});

test("a holder learns that it has lost its lock, and is fenced off a collection", async () => {
  let old = "";
  const lost = kv.lock("job", async ({ token, signal }) => {
    old = token;
    await kv.delete("job", { level: "linearizable" });
    if (!signal.aborted) await new Promise((resolve) => signal.addEventListener("abort", resolve));
  }, { ttlMs: 1_500 });
  await assert.rejects(lost, LockLost);
  await kv.lock("job", ({ token }) => kv.hash("work", { fence: token }).set("a", 1));
  await assert.rejects(kv.hash("work", { fence: old }).set("a", 2), Fenced);
});

test("a listing garbles no key, and a sorted set has one order of scanning", async () => {
  const listed = async <T>(items: AsyncIterable<T>, all: T[] = []) => {
    for await (const item of items) all.push(item);
    return all;
  };
  await kv.put(Uint8Array.of(126, 255), "1");
  await assert.rejects(listed(kv.keys("~")), /binary: true/);
  assert.deepEqual(await listed(kv.keys("~", { binary: true })), [Uint8Array.of(126, 255)]);
  await kv.sortedSet("ordered").addMany({ a: 3, ab: 2, b: 1 });
  const alone = await listed(kv.sortedSet("ordered").scan());
  assert.deepEqual(await kv.transaction((tx) => listed(tx.sortedSet("ordered").scan())), alone);
  assert.equal(await kv.list("no entries").push([]), 0);
});
