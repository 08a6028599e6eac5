// A shop with accounts, carts, checkout and the newest orders, which stays exact while nodes fail.
// Run it beside `quorate demo`, with QUORATE_HTTP set to its HTTP addresses: `node shop.js [CUSTOMER [ORDERS]]`.
import { setTimeout as sleep } from "node:timers/promises";
import { Client, NotApplied, OutcomeUnknown, type Transaction } from "quorate";

const PRICES: Record<string, number> = { cap: 12, poster: 5 };
const [customer = "kim", orders = "3"] = process.argv.slice(2);

/** Applies a linearizable request exactly once. */
async function once(request: () => Promise<unknown>): Promise<void> {
  for (; ; await sleep(100)) {
    try {
      return void (await request());
    } catch (error) {
      if (error instanceof OutcomeUnknown) {
        if (await untilAnswered(() => error.settle())) return;
      } else if (!(error instanceof NotApplied && error.retryable)) throw error;
    }
  }
}

/** For a request that does no harm if it is applied twice. */
async function untilAnswered<T>(request: () => Promise<T>): Promise<T> {
  for (; ; await sleep(100)) {
    try {
      return await request();
    } catch (error) {
      if (!(error instanceof OutcomeUnknown || (error instanceof NotApplied && error.retryable))) throw error;
    }
  }
}

async function signUp(tx: Transaction): Promise<void> {
  const email = `${customer}@example.com`;
  if ((await tx.get(`email:${email}`)) !== undefined) return;
  tx.put(`email:${email}`, customer);
  await tx.hash(`account:${customer}`).setMany({ email, balance: 100_000 });
}

async function checkOut(tx: Transaction): Promise<void> {
  let total = 0;
  for (const [item, count] of await tx.hash(`cart:${customer}`).all()) {
    total += (PRICES[item] ?? NaN) * Number(count);
    tx.incr(`sold:${item}`, Number(count));
  }
  if ((await tx.hash(`account:${customer}`).incr("balance", -total)) < 0) {
    throw new Error("the balance is too low; nothing was bought");
  }
  const number = String(Number((await tx.get("orders")) ?? 0) + 1);
  tx.put("orders", number).put(`order:${number.padStart(8, "0")}`, JSON.stringify({ customer, total }));
  tx.delete(`cart:${customer}`);
}

async function newestOrders(): Promise<string> {
  const lines = [];
  for await (const order of kv.scan("order:", { reverse: true, limit: 10 })) lines.push(`${order.key} ${order.value}`);
  return lines.join("\n");
}

const kv = new Client(process.env.QUORATE_HTTP ?? "http://127.0.0.1:8400");
await once(() => kv.transaction(signUp));
for (let order = 0; order < Number(orders); order++) {
  await once(() => kv.hash(`cart:${customer}`).incr("cap", 1));
  await once(() => kv.hash(`cart:${customer}`).incr("poster", 2));
  await once(() => kv.transaction(checkOut));
}
console.log(await untilAnswered(newestOrders));
