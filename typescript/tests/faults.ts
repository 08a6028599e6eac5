// Cancelled calls, and sessions beside a stale node, in a cluster of `quorate/testing`.
// tests/e2e/clients/test_typescript.py runs it.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { BatchError, Client, LockTaken, NotApplied, OutcomeUnknown, QuorateError, Session } from "quorate";
import { Cluster, ClusterError } from "quorate/testing";

const cluster = await Cluster.start();
after(() => cluster.close());

const patient = { timeoutMs: 60_000, attemptTimeoutMs: 20_000 };
const kv = cluster.client(patient);

/** A lease that outlasts the test, so that only a release frees its lock. */
const long = { ttlMs: 3_600_000 };

async function eventually(holds: () => Promise<boolean>): Promise<void> {
  for (const end = Date.now() + 60_000; !(await holds().catch(() => false)); await sleep(20)) {
    assert(Date.now() < end, `it did not happen in time: ${holds}`);
  }
}

const isFree = async (name: string) => (await kv.get(name, { level: "linearizable" })).value === undefined;
const isReady = async (url: string, level: string) => (await fetch(`${url}/readyz?level=${level}`)).ok;
const healed = () => Promise.all(cluster.urls.map((url) => eventually(() => isReady(url, "all"))));

/** A client whose signal aborts at its request of this number: before that is sent, or before its answer is seen. */
function abortingAt(number: number, isSent: boolean) {
  const stop = new AbortController();
  const through = async (url: string, init: RequestInit) => {
    if (number-- !== 0) return fetch(url, init);
    if (isSent) await fetch(url, init);
    stop.abort();
    throw stop.signal.reason;
  };
  return { client: cluster.client({ ...patient, fetch: through }), signal: stop.signal };
}

test("an attempt to take a lock leaves none, wherever it is aborted", async () => {
  for (const number of [0, 1, 2]) {
    for (const isSent of [false, true]) {
      const { client, signal } = abortingAt(number, isSent);
      await assert.rejects(client.lock("aborted", () => assert.fail("it has run"), { ...long, signal }), QuorateError);
      await eventually(() => isFree("aborted"));
    }
  }
});

test("a lock is freed although the answers to its writes are lost for a while", async () => {
  let failures = 2;
  const through = async (url: string, init: RequestInit) => {
    const response = await fetch(url, init);
    if (init.method !== "PUT" || failures-- <= 0) return response;
    const problem = JSON.stringify({ status: 504, detail: "lost", outcome: "unknown" });
    return new Response(problem, { status: 504, headers: { "content-type": "application/problem+json" } });
  };
  await assert.rejects(cluster.client({ ...patient, fetch: through }).lock("failed", () => {}, long), QuorateError);
  await eventually(() => isFree("failed"));
});

test("a signal ends the wait for a lock, and reaches the function that holds one", async () => {
  const stop = new AbortController();
  const work = async ({ signal }: { signal: AbortSignal }) => {
    await assert.rejects(kv.lock("held", () => {}, { waitMs: 0 }), LockTaken);
    await assert.rejects(kv.lock("held", () => {}, { signal: AbortSignal.timeout(100) }), /aborted/);
    stop.abort();
    return signal.aborted;
  };
  assert.equal(await kv.lock("held", work, { ...long, signal: stop.signal }), true);
  assert(await isFree("held"));
});

test("an aborted write is not applied before it is sent, and unknown afterwards", async () => {
  const signal = AbortSignal.abort();
  const calls = [
    kv.put("never", "x", { signal }),
    kv.hash("never", { signal }).set("a", 1),
    kv.transaction((tx) => tx.put("never", "x"), { signal }),
    kv.count("", { signal }),
  ];
  await Promise.all(calls.map((call) => assert.rejects(call, NotApplied)));
  assert(await isFree("never"));
  const late = abortingAt(1, true);
  const error = await late.client.incr("sent", 1, { signal: late.signal }).catch((it) => it);
  assert(error instanceof OutcomeUnknown && (await error.settle()));
});

test("transactions whose connections close midway hold no key", async () => {
  await cluster.slow("n1", 20);
  for (let waitMs = 10; waitMs < 100; waitMs += 15) {
    const steps = [`from:${waitMs}`, `to:${waitMs}`].map((key) => ({ op: "incr", key }) as const);
    await kv.commit(steps, { signal: AbortSignal.timeout(waitMs) }).catch((it) => assert(it instanceof QuorateError));
    const [from, to] = await kv.commit(steps);
    assert.equal(from.number, to.number);
  }
  await cluster.heal();
});

test("a session covers scans, batches and transactions, also at a stale node", async () => {
  await kv.putMany({ "s:1": "old", "s:2": "old", "s:4": "old" }, { level: "all" });
  await cluster.partition("n1,n2", "n3");
  await eventually(async () => !(await isReady(cluster.urls[2], "quorum")));
  const session = new Session();
  await kv.session(session).putMany({ "s:3": "new" });
  await kv.session(session).transaction((tx) => tx.put("s:1", "new").delete("s:2"));
  for (const reverse of [false, true]) {
    const stale = new Client([...cluster.urls].reverse(), { ...patient, level: "one" }).session(session);
    const found = [];
    for await (const { key, value } of stale.scan("s:", { reverse, limit: 3 })) found.push(`${key}=${value}`);
    assert.deepEqual(reverse ? found.reverse() : found, ["s:1=new", "s:3=new", "s:4=old"]);
  }
  const stale = new Client([...cluster.urls].reverse(), { ...patient, level: "one" }).session(session);
  assert.deepEqual((await stale.readMany(["s:1", "s:2"])).map((read) => read.value), ["new", undefined]);
  await cluster.heal();
  await healed();
});

test("the cluster kills and pauses nodes, and a merging push outlives a restart", async () => {
  const client = cluster.client({ ...patient, attemptTimeoutMs: 1_000 });
  const pusher = cluster.client(patient).list("jobs", { level: "quorum" });
  await pusher.push("a");
  await cluster.kill("n1");
  assert.equal(await client.incr("faulty"), 1);
  await cluster.restart("n1");
  await healed();
  await cluster.pause("n2");
  assert.equal(await client.incr("faulty"), 2);
  await cluster.resume("n2");
  await healed();
  assert.equal(await pusher.push("b"), 2);
  assert.match(await cluster.run("get", "faulty"), /2/);
  await assert.rejects(cluster.kill("n9"), ClusterError);
  await assert.rejects(Cluster.start({ binary: "/nonexistent/quorate" }), ClusterError);
});

test("putMany shares requests, keeps the order of a key, and survives a lost answer or a refusal", async () => {
  const sent: string[] = [];
  const through = async (url: string, init: RequestInit) => {
    const answer = await fetch(url, init);
    if (!url.endsWith("/v1/clients") && sent.push(new URL(url).pathname) === 1) throw new TypeError("fetch failed");
    return answer;
  };
  const client = cluster.client({ ...patient, attemptTimeoutMs: 2_000, fetch: through });
  const keys = Array.from({ length: 100 }, (_, index) => `many:${index}`);
  await healed();
  await client.putMany([...keys.map((key) => [key, "old"] as const), ["many:0", "new"], ["many:1", "new"]]);
  assert(sent.filter((path) => path === "/v1/batch").length >= 3);
  const found = (await kv.readMany(keys)).map((read) => read.value);
  assert.deepEqual(found, ["new", "new", ...keys.slice(2).map(() => "old")]);
  const failed = await client.putMany({ "many:good": "x", ["k".repeat(2_000)]: "x" }).catch((error) => error);
  assert(failed instanceof BatchError && failed.results[1] instanceof NotApplied);
  assert.equal((await kv.get("many:good")).value, "x");
});
