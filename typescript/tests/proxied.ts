// The client behind nginx. tests/e2e/http/test_behind_nginx.py runs it.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, NotApplied, OutcomeUnknown } from "quorate";

const url = process.argv[2] ?? "";
const patient = { timeoutMs: 60_000, attemptTimeoutMs: 20_000 };

test("values, counts, transactions, watches and feeds pass", async () => {
  const kv = new Client(url, patient).bucket("fed");
  await kv.put("k", "first");
  const watch = kv.watch({ key: "k" });
  assert.equal((await watch.next()).value?.value, "first");
  await kv.update("k", ([old]) => `${old} second`);
  assert.equal((await watch.next()).value?.value, "first second");
  await watch.return(undefined);
  await kv.transaction(async (tx) => void tx.put("copy", (await tx.get("k")) ?? "").incr("n", 2));
  assert.deepEqual([await kv.incr("n"), (await kv.get("copy")).value], [3, "first second"]);
  for await (const page of kv.feed()) if (page.events.some((it) => it.kind === "key")) break;
});

for (const answer of ["page", "empty", "redirect"]) {
  test(`the proxy's own answer is no success: ${answer}`, async () => {
    const calls: ((kv: Client) => Promise<unknown>)[] = [
      (kv) => kv.put("kept", "new"),
      (kv) => kv.delete("kept"),
      (kv) => kv.cas("kept", null, "new"),
      (kv) => kv.get("kept"),
      (kv) => kv.update("kept", () => "new"),
      (kv) => kv.incr("kept"),
      (kv) => kv.commit([{ op: "put", key: "kept", value: "new" }]),
      (kv) => kv.watch({ key: "kept" }).next(),
    ];
    for (const call of calls) {
      let login = "valid";
      const sent = (url: string, init: RequestInit) =>
        fetch(url, { ...init, headers: { ...(init.headers as Record<string, string>), "x-login": login } });
      const kv = new Client(url, { ...patient, fetch: sent });
      await kv.put("kept", "old");
      login = answer;
      const isOwn = (error: unknown) => error instanceof NotApplied || error instanceof OutcomeUnknown;
      await assert.rejects(call(kv), (error: Error) => isOwn(error) && /a proxy may want a login/.test(error.message));
    }
  });
}
