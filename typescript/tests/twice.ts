// Every kind of write, behind a proxy that sends each request twice: tests/e2e/support/doubling.py describes its modes.
// tests/e2e/clients/test_typescript.py runs this under Node, Bun and Deno.
import assert from "node:assert/strict";
import process from "node:process";
import { Client, Conflict, type Level, OutcomeUnknown } from "quorate";

const [proxy, direct, runtime] = process.argv.slice(2);
const patient = { timeoutMs: 120_000, attemptTimeoutMs: 30_000 };
const witness = new Client(direct, patient);
const LEVELS: Level[] = ["any", "one", "quorum", "all", "linearizable"];

/** Writes through the proxy, and checks the answers. Returns the check of what the keys hold. */
async function write(mode: string): Promise<() => Promise<void>> {
  const kv = new Client(`${proxy}/${mode}`, patient);
  const key = (name: string) => `${runtime}:${mode}:${name}`;
  const expected: Record<string, string[]> = {};

  for (const level of LEVELS) {
    await kv.put(key(level), "once", { level });
    expected[level] = ["once"];
  }
  const { context } = await kv.get(key("context"));
  await kv.put(key("context"), "once", { context });
  await kv.putMany({ [key("many:1")]: "1", [key("many:2")]: "2" });
  Object.assign(expected, { context: ["once"], "many:1": ["1"], "many:2": ["2"] });

  assert.equal((await kv.cas(key("cas"), null, "100")).applied, true);
  assert.equal((await kv.cas(key("cas"), null, "0")).applied, false);
  assert.equal(await kv.update(key("cas"), ([it]) => `${Number(it) + 1}`, { level: "linearizable" }), "101");
  assert.deepEqual([await kv.incr(key("incr")), await kv.incr(key("incr"), 1, { ttlMs: 600_000 })], [1, 2]);
  await kv.transaction(async (tx) => tx.put(key("tx"), `${await tx.get(key("incr"))}0`).incr(key("incr")));
  const order = () => kv.commit([{ op: "incr", key: key("incr") }], { idempotencyKey: key("order") });
  assert.deepEqual([(await order())[0].number, (await order()).repeated], [4, true]);
  await assert.rejects(kv.commit([{ op: "delete", key: key("tx"), if_none_match: "*" }]), Conflict);
  // After a lost answer, a refusal says nothing of the attempt before.
  if (mode !== "broken") {
    await assert.rejects(kv.bucket("nowhere").incr("a"), { name: "NotApplied", message: /not applied/ });
  }
  assert.equal(await kv.lock(key("lock"), ({ token }) => kv.incr(key("fenced"), 1, { fence: token })), 1);
  assert.equal(await kv.set(key("set")).add("new"), 1);
  Object.assign(expected, { cas: ["101"], incr: ["4"], tx: ["20"], lock: [], fenced: ["1"] });

  // A released client gives a merging command no name, so no node can tell its copies.
  const pushes = mode === "released" ? [] : ["a", "b"];
  const list = kv.list(key("list"), { level: "quorum" });
  for (const [at, it] of pushes.entries()) assert.equal(await list.push(it), at + 1);

  return async () => {
    for (const [name, values] of Object.entries(expected)) {
      assert.deepEqual((await witness.get(key(name), { level: "all" })).values, values, key(name));
    }
    assert.deepEqual(await witness.list(key("list"), { level: "all" }).range(), pushes, mode);
  };
}

for (const mode of ["same", "together", "other", "spread", "broken", "released"]) await (await write(mode))();

const check = await write("late");
await fetch(`${proxy}/replay`, { method: "POST" });
await check();

// Behind this balancer no request reaches its addressee. The client learns that, and then pushes by consensus.
const list = new Client(`${proxy}/hashed`, patient).list(`${runtime}:hashed`, { level: "quorum" });
if (runtime === "node") {
  for (const lost of ["a", "b"]) await assert.rejects(list.push(lost), OutcomeUnknown);
  assert.deepEqual([await list.push("c"), await list.range()], [1, ["c"]]);
}
