// What the options and handles of the client do, and which mistakes of plain JavaScript it refuses.
// tests/e2e/clients/test_typescript.py runs it.
import assert from "node:assert/strict";
import { test } from "node:test";
import { type Bucket, Client, Fenced, Inexact, NotApplied, OutcomeUnknown, Session, Siblings } from "quorate";

const urls = process.env.QUORATE_HTTP ?? "";
const patient = { timeoutMs: 60_000, attemptTimeoutMs: 20_000 };
const kv = new Client(urls, patient);
const hour = { ttlMs: 3_600_000 };

const stored = async (key: string | Uint8Array) => (await kv.get(key, { level: "linearizable" })).siblings[0];
const expires = async (key: string | Uint8Array) => (await stored(key))?.expiresMs !== undefined;

async function listed<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all = [];
  for await (const item of items) all.push(item);
  return all;
}

async function writeSiblings<T>(bucket: Bucket<T, unknown>, key: string, ...values: T[]): Promise<void> {
  const { context } = await bucket.get(key);
  for (const value of values) await bucket.put(key, value, { context, level: "all" });
}

test("a mistake of plain JavaScript throws, and names what is wrong", async () => {
  const mistakes: [string, RegExp][] = [
    ['kv.set("m", "x")', /put\(key, value\)/],
    ['kv.set("m", { name: "x" })', /use put/],
    ['kv.put("m", "x", { ttl: 60 })', /"ttl": write ttlMs/],
    ['kv.put("m", "x", { expireIn: 60000 })', /write ttlMs/],
    ['kv.put("m", "x", 60000)', /options is an object/],
    ['kv.put("m", "x", {}, { ttlMs: 1 })', /argument 4 is one too many/],
    ['kv.put("m", "x", { ttlMs: "60" })', /"ttlMs", which is a number/],
    ['kv.put("m", { a: 1 })', /string or a Uint8Array/],
    ['kv.get("m", "linearizable")', /options is an object/],
    ['kv.get("m", new AbortController().signal)', /options is an object/],
    ['kv.get("m", { level: "quorom" })', /"quorom"/],
    ['kv.delete("m", "n")', /options is an object/],
    ['kv.delete("m", { ttlMs: 1 })', /ttlMs/],
    ['kv.cas("m", null, null, { ttlMs: 1 })', /ttlMs/],
    ['kv.incr("m", { ttlMs: 1 })', /by is a number/],
    ['kv.incr("m", 1, { level: "one" })', /level/],
    ['kv.incr("m", 1, { context: "c" })', /context/],
    ['kv.incr("m", 1, { idempotencyKey: "" })', /idempotencyKey/],
    ['kv.setIfGreater("m", 1, { ttlMs: 1 })', /ttlMs/],
    ['kv.update("m", () => "x", { idempotencyKey: "a" })', /idempotencyKey/],
    ['kv.putMany({ m: "x" }, { idempotencyKey: "a" })', /idempotencyKey/],
    ['kv.putMany(["mx"])', /pair/],
    ['kv.putMany({ m: "x", n: 5 })', /string or a Uint8Array/],
    ['kv.readMany("m")', /array/],
    ['kv.scan({ prefix: "m" })', /prefix is a string/],
    ['kv.watch("m")', /key, prefix/],
    ['kv.watch({ key: "m", prefix: "m" })', /either/],
    ['kv.session().watch({ key: "m" })', /session/],
    ['kv.feed({ level: "all" })', /level/],
    ['kv.hash("m", { ttlMs: 1 })', /ttlMs/],
    ['kv.hash("m").set("a", 1, "b", 2)', /one too many/],
    ['kv.hash("m").set({ a: 1 })', /field/],
    ['kv.set("m").add(["a", "b"])', /member/],
    ['kv.set("m").remove("a", "b")', /one too many/],
    ['kv.list("m").push("a", "b")', /one array/],
    ['kv.list("m").pop(2)', /options/],
    ['kv.sortedSet("m").add(1, "a")', /score/],
    ['kv.log("m").push("a", { fence: "0.0.0.0.1" })', /more/],
    ['kv.lock("m", () => {}, { ttl: 5 })', /write ttlMs/],
    ['kv.lock("m", { ttlMs: 5 })', /function/],
    ['kv.transaction((tx) => void tx.set("m", "x"))', /put\(key, value\)/],
    ['kv.transaction((tx) => void tx.put("m", "x", { ttl: 1 }))', /write ttlMs/],
    ['kv.transaction((tx) => void tx.delete("m", { fence: "0.0.0.0.1" }))', /one too many/],
    ['kv.transaction((tx) => void (tx.claim("a") && tx.put("m", "x")))', /await/],
    ['kv.transaction((tx) => void tx.put("m", "x"), { idempotencyKey: "a" })', /tx.claim/],
    ['kv.commit([{ op: "put", key: "m", value: "x", ttlMs: 1 }])', /ttlMs/],
    ['kv.json().put("m", { at: new Date("soon") })', /invalid Date/],
    ['kv.json().put("m", undefined)', /JSON cannot hold/],
    ['kv.json().put("m", { seen: new Set([1]) })', /JSON cannot hold/],
    ['kv.bucket("default", { ttlMs: 1 })', /ttlMs/],
    ['kv.bucket("default", { resolve: "latest" })', /"newest"/],
    ['kv.createBucket("m", { feed: "1h" })', /feedMs/],
    ['new Client(urls, { level: "strong" })', /"strong"/],
    ['new Client(urls, { bucket: "m" })', /bucket/],
    ['new Client({ urls })', /addresses/],
    ['new Client(urls, { login: { username: "a", password: "b" } })', /\{ user, password \}/],
    ['new Session("token")', /toJSON/],
  ];
  for (const [code, message] of mistakes) {
    const run = new Function("kv", "Client", "Session", "urls", `return ${code}`);
    await assert.rejects(async () => run(kv, Client, Session, urls), { name: "NotApplied", message }, code);
  }
  assert.equal(await stored("m"), undefined);
});

test("a count, an append, a batch and a transaction set an expiry", async () => {
  await Promise.all([kv.incr("e:1", 1, hour), kv.append("e:2", "x", hour), kv.putMany({ "e:3": "x" }, hour)]);
  await kv.putMany({ "e:stays": "x" }, { ...hour, level: "linearizable" });
  await kv.transaction(async (tx) => {
    tx.incr("e:4", 1, hour).expire("e:5", hour.ttlMs).incr("e:5").expire("e:6", hour.ttlMs).persist("e:stays");
    await tx.hash("e:6").set("user", "kim");
    assert.equal(await tx.expire("e:put", hour.ttlMs).put("e:put", "x").get("e:5"), "1");
  });
  for (const number of [1, 2, 3, 4, 5, 6]) assert(await expires(`e:${number}`), `e:${number}`);
  assert.deepEqual([await expires("e:stays"), await expires("e:put")], [false, false]);
});

test("an update keeps the time of expiry and the content type, unless it is given others", async () => {
  for (const level of ["quorum", "linearizable"] as const) {
    await kv.put(level, "1", { ...hour, contentType: "text/plain", level });
    const before = await stored(level);
    await kv.update(level, () => "1", { level });
    assert.deepEqual(await stored(level), before);
    await kv.update(level, () => "2", { level, ttlMs: 2 * hour.ttlMs });
    assert(Number((await stored(level)).expiresMs) > Number(before.expiresMs));
  }
  const { context } = await kv.get("mixed");
  await kv.put("mixed", "stays", { context });
  await kv.put("mixed", "goes", { context, ...hour });
  await kv.merge("mixed", (values) => values.join());
  assert.equal(await expires("mixed"), false);
});

test("the transaction of a holder that has lost its lock changes nothing", async () => {
  const old = await kv.lock("f:lock", ({ token }) => token);
  await kv.lock("f:lock", ({ token }) => kv.transaction((tx) => tx.put("f:a", "new"), { fence: token }));
  const late = kv.bucket("default", { fence: old });
  await assert.rejects(late.transaction((tx) => tx.put("f:a", "old").put("f:b", "old")), Fenced);
  await assert.rejects(kv.commit([{ op: "delete", key: "f:a" }], { fence: old }), Fenced);
  assert.deepEqual((await late.readMany(["f:a", "f:b"])).map((read) => read.value), ["new", undefined]);
});

test("every read through a handle uses its resolver", async () => {
  const plain = await kv.createBucket("resolved", { feedMs: 3_600_000 });
  await writeSiblings(plain, "k", "a", "b");
  const joined = plain.bucket("resolved", { resolve: (values) => values.join("+") });
  const watch = joined.watch({ key: "k" });
  const watched = (await watch.next()).value.value;
  await watch.return(undefined);
  const fed = [];
  for await (const { events, upToDate } of joined.feed()) {
    fed.push(...events.flatMap((event) => (event.kind === "key" ? [event.read.value] : [])));
    if (upToDate) break;
  }
  const reads = [await joined.get("k"), ...(await joined.readMany(["k"])), ...(await listed(joined.scan()))];
  const [snapshot] = await joined.commit([{ op: "get", key: "k" }]);
  const ofTransactions = [await joined.transaction((tx) => tx.get("k")), snapshot.read?.value];
  assert.deepEqual([...reads.map((read) => read.value), watched, fed[0], ...ofTransactions], Array(7).fill("a+b"));
  assert.deepEqual(reads[0].values, ["a", "b"]);
  assert.equal((await new Client(urls, { resolve: "newest" }).bucket("resolved").get("k")).value, "b");
  await assert.rejects(async () => (await plain.get("k")).value, Siblings);
  assert.equal(await joined.update("k", ([value]) => `${value}!`), "a+b!");
});

test("JSON values need no encoding", async () => {
  const carts = kv.json<string[]>({ resolve: (all) => all.flat() });
  await writeSiblings(carts, "j:1", ["cap"], ["süß"]);
  await carts.update("j:1", ([cart = []]) => [...cart, "jam"]);
  await carts.putMany({ "j:2": [] });
  await carts.cas("j:3", null, ["tea"]);
  await kv.commit([{ op: "put", key: "j:4", json: ["oat"] }]);
  await carts.transaction(async (tx) => tx.put("j:2", [...((await tx.get("j:3")) ?? []), "rye"]));
  const reads = await listed(carts.scan("j:"));
  assert.deepEqual(reads.map((read) => read.value), [["cap", "süß", "jam"], ["tea", "rye"], ["tea"], ["oat"]]);
  assert.deepEqual(new Set(reads.map((read) => read.siblings[0].contentType)), new Set(["application/json"]));
  assert.equal((await kv.get("j:2")).value, '["tea","rye"]');
  await kv.put("j:text", "no JSON");
  await assert.rejects(async () => (await carts.get("j:text")).value, /"j:text" cannot be read as JSON/);
  await kv.put("large id", '{"id":9223372036854775809,"text":"9223372036854775809"}');
  await assert.rejects(async () => (await kv.json().get("large id")).value, /cannot hold 9223372036854775809/);
  await kv.put("large id", '{"id":1700000000000000,"text":"9223372036854775809"}');
  assert.deepEqual((await kv.json().get("large id")).value, { id: 1.7e15, text: "9223372036854775809" });
});

test("a call with an idempotency key is applied once, whichever client repeats it", async () => {
  const once = { idempotencyKey: "order 7" };
  for (const client of [kv, new Client(urls.split(",").reverse(), patient)]) {
    assert.equal(await client.incr("i:count", 5, once), 5);
    assert.equal((await client.cas("i:cas", null, "x", once)).applied, true);
    assert.equal(await client.list("i:list", { ...once, level: "one" }).push("x"), 1);
    assert.equal(await client.log("i:log", once).push("x"), 0);
    await client.commit([{ op: "incr", key: "i:commit" }], once);
    await client.transaction(async (tx) => (await tx.claim("order 8")) && tx.incr("i:commit"));
  }
  assert.equal(await kv.incr("i:commit", 0), 2);
  assert.equal(await kv.transaction((tx) => tx.claim("order 7")), false);
  assert.equal((await kv.commit([], { idempotencyKey: "order 8" })).repeated, true);
  const receipt = await (await fetch(`${urls.split(",")[0]}/v1/receipt?text=order+8`)).json();
  assert(await expires(Buffer.from(receipt.key_base64, "base64")));
  assert.equal(await kv.count("idempotency:"), 0);
});

test("an idempotency key with other content is refused, and JSON in another order is the same content", async () => {
  const once = { idempotencyKey: "order 9" };
  const isReused = (error: unknown) => error instanceof NotApplied && /other content/.test(error.message);
  await kv.json().put("i:order", { id: 7, state: "paid" }, once);
  await kv.put("i:order", "shipped", { level: "linearizable" });
  await kv.json().put("i:order", { state: "paid", id: 7 }, once);
  await assert.rejects(kv.json().put("i:order", { id: 8 }, once), isReused);
  assert.equal((await kv.get("i:order")).value, "shipped");
  await kv.commit([{ op: "incr", key: "i:paid" }], once);
  await assert.rejects(kv.commit([{ op: "incr", key: "i:paid", by: 900 }], once), isReused);
});

test("a command merges only if a level says so", async () => {
  const sent: boolean[] = [];
  const through = (url: string, init: RequestInit) => {
    if (url.includes("/v1/command")) sent.push(new Headers(init.headers).has("idempotency-key"));
    return fetch(url, init);
  };
  const client = new Client(urls, { ...patient, fetch: through });
  const weak = await client.createBucket("weak", { level: "one" });
  const hasId = async (push: Promise<number>) => (await push, sent.at(-1));
  assert.equal(await hasId(client.list("rule").push("x")), true);
  assert.equal(await hasId(client.list("rule", { level: "quorum" }).push("x")), false);
  assert.equal(await hasId(weak.list("rule").push("x")), false);
  assert.equal(await hasId(weak.list("rule", { level: "linearizable" }).push("x")), true);
  assert.equal(await weak.list("rule", { level: "all" }).len(), 2);
});

test("creating a bucket twice succeeds, unless the settings differ", async () => {
  await kv.createBucket("made", { level: "linearizable", replicas: 3 });
  const made = await kv.createBucket("made", { level: "linearizable", replicas: 3 });
  assert((await made.put("a", "1")).token);
  await assert.rejects(kv.createBucket("made", { level: "one" }), NotApplied);
  await kv.enableFeed("made", 3_600_000);
  assert((await made.feed().next()).value.cursor);
  const lossy = (url: string, init: RequestInit) => fetch(url, init).then(() => Promise.reject(new Error("lost")));
  await assert.rejects(new Client(urls, { fetch: lossy, timeoutMs: 500 }).createBucket("made"), OutcomeUnknown);
});

test("a refused connection proves nothing behind another fetch than that of Node", async () => {
  const refused = Object.assign(new Error("refused"), { code: "ECONNREFUSED" });
  let puts = 0;
  const resending = async (url: string, init: RequestInit) => {
    const response = await fetch(url, init);
    if (init.method === "PUT" && puts++ === 0) throw new TypeError("fetch failed", { cause: refused });
    return response;
  };
  const client = new Client(urls, { ...patient, level: "linearizable", fetch: resending });
  assert.equal(await client.update("resent", ([value = "100"]) => `${Number(value) + 1}`), "101");
});

test("a sum above 2^53 is not rounded", async () => {
  const big = 2n ** 60n;
  await kv.put("big", String(big));
  await kv.hash("bigs").set("next", String(big));
  const sum = (exact: bigint) => (error: unknown) => error instanceof Inexact && error.exact === exact;
  await assert.rejects(kv.incr("big"), sum(big + 1n));
  await assert.rejects(kv.hash("bigs").incr("next"), sum(big + 1n));
  const [counted] = await kv.commit([{ op: "incr", key: "big" }]);
  assert.throws(() => counted?.number, sum(big + 2n));
  await kv.transaction((tx) => void tx.incr("big"));
  assert.equal((await kv.get("big")).value, String(big + 3n));
});

test("an update keeps the digits of the numbers that it does not change", async () => {
  const stored = (visits: number) => `{"amounts":[1.000000000000000001,98765432109876.543,1e400],"visits":${visits}}`;
  const json = kv.json<{ visits: number }>();
  await kv.put("account", stored(5));
  await json.update("account", ([old]) => ({ ...old, visits: 6 }));
  assert.equal((await kv.get("account")).value, stored(6));
  await json.transaction(async (tx) => void tx.put("account", { ...(await tx.get("account")), visits: 7 }));
  assert.equal((await kv.get("account")).value, stored(7));
  await kv.put("account", stored(1));
  await assert.rejects(json.update("account", ([old]) => ({ ...old, visits: 1 })), /cannot tell/);
});

test("a trim spares what a consumer has not processed, unless it is forced", async () => {
  await kv.log("trimmed").push("a", "b", "c");
  await kv.put("trimmed/consumer/billing", "1");
  await assert.rejects(kv.log("trimmed").trim(2), /billing.* from position 1 on/);
  await kv.log("trimmed").trim(2, { force: true });
  await assert.rejects(kv.log("trimmed").read(1), NotApplied);
});
