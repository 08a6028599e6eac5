// A worst-case cluster, the faults of one write, and the calls whose results cannot be misread.
// tests/e2e/consistency/test_worst_case.py runs it.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { NotApplied, OutcomeUnknown, Session } from "quorate";
import { Cluster, ClusterError } from "quorate/testing";

const cluster = await Cluster.start({ worstCase: true });
after(() => cluster.close());

const kv = cluster.client({ timeoutMs: 60_000 });

test("a read at one is stale until the sync", async () => {
  const began = performance.now();
  await cluster.clientAt("n3").put("login", "yes");
  const { value } = await kv.get("login", { level: "one" });
  assert(value === undefined || performance.now() - began > 1_000);
  await cluster.sync();
  assert.equal((await kv.get("login", { level: "one" })).value, "yes");
  assert.throws(() => cluster.clientAt("n9"), ClusterError);
});

test("a write whose answer is lost is applied once", async () => {
  await cluster.loseAnswer("it's");
  const error = await kv.incr("it's sold").catch((error) => error);
  assert(error instanceof OutcomeUnknown);
  assert.equal(await kv.incr("it's sold", 1, { operation: error.operation }), 1);
  await cluster.loseAnswer("plain");
  await assert.rejects(kv.put("plain", "yes"), OutcomeUnknown);
  assert.equal((await kv.get("plain")).value, "yes");
});

/** Runs `rival` between the read and the write of `first`. */
async function overtaken<T>(key: string, first: () => Promise<T>, rival: () => Promise<unknown>): Promise<T> {
  await cluster.holdWrite(key);
  const result = first();
  await cluster.waitUntilHeld();
  await rival();
  await cluster.release();
  return result;
}

test("the loser of a race gets false, and a change is not lost", async () => {
  const rival = cluster.clientAt("n2");
  assert.equal(await overtaken("seat", () => kv.putIfAbsent("seat", "Ann"), () => rival.put("seat", "Bob")), false);
  const swap = () => kv.putIfEquals("seat", "Bob", "Ann");
  assert.equal(await overtaken("seat", swap, () => rival.put("seat", "Bob")), true);
  assert.deepEqual([await swap(), await kv.putIfEquals("absent", "", "x")], [false, false]);
  const add = (item: string) => (old?: string) => (old ? `${old},${item}` : item);
  const cart = overtaken("cart", () => kv.modify("cart", add("jam")), () => rival.modify("cart", add("tea")));
  assert.equal(await cart, "tea,jam");
  await assert.rejects(kv.cas("seat", "Ann", "Bob"), /putIfEquals/);
});

test("a token has the calls that were under way, and a damaged one is refused", async () => {
  const session = new Session();
  const put = kv.session(session).put("profile", "Ada", { level: "one" });
  const [token] = await Promise.all([session.token(), put]);
  assert.match(token, /^[\w.-]+$/);
  assert.equal((await kv.session(new Session(token)).get("profile", { level: "one" })).value, "Ada");
  for (const damaged of ["", "new", token.slice(0, -1), token.slice(0, -4), `${token}!`]) {
    assert.throws(() => new Session(damaged), NotApplied);
  }
});
