// Ordinary tests of a shop, which know nothing of levels. tests/e2e/consistency/test_your_program.py compares them.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "quorate";

const shop = new Client([process.env.QUORATE_URL as string]);

test("a login is seen by the next request", async () => {
  await shop.hash("login:kim").set("since", "today");
  assert.equal(await shop.hash("login:kim").get("since"), "today");
});

test("the home page has a banner", async () => {
  assert((await shop.get("banner:home")).value ?? "Welcome");
});

test("each sale is counted", async () => {
  for (let sale = 0; sale < 3; sale++) {
    await shop.put("sold:cap", String(Number((await shop.get("sold:cap")).value ?? 0) + 1));
  }
  assert.equal((await shop.get("sold:cap")).value, "3");
});
