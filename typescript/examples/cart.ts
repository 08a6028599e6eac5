// The cart of docs/manual/first-hour.md: two devices write at the same time, and a reader merges their siblings.
import { Client } from "quorate";

const kv = new Client(process.env.QUORATE_HTTP ?? "http://127.0.0.1:8400");
const old = await kv.get("cart:kim");
await kv.put("cart:kim", "cap", { context: old.context });

const { context } = await kv.get("cart:kim"); // both devices read this
await kv.put("cart:kim", "cap,poster", { context }); // the phone adds a poster
await kv.put("cart:kim", "cap,shirt", { context }); // the laptop adds a shirt
console.log(`siblings: ${(await kv.get("cart:kim")).values.sort().join(" | ")}`);

await kv.merge("cart:kim", (carts) => [...new Set(carts.flatMap((cart) => cart.split(",")))].sort().join(","));
console.log(`merged: ${(await kv.get("cart:kim")).value}`);
