// Joins one Socket.IO server for each node: node socket-io.js ADAPTER URL URL URL. Prints "done" if all is right.
const { deepStrictEqual: equal } = require("node:assert");
const { once } = require("node:events");
const { createServer } = require("node:http");
const adapters = require("@socket.io/redis-adapter");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");

const [adapter, ...urls] = process.argv.slice(2);
const PATIENCE_MS = 60_000;

/**
 * A server, and its one client, which is in a room of its own.
 * @param {string} url
 * @param {number} number
 */
async function start(url, number) {
  const [publisher, subscriber] = await Promise.all([createClient({ url }).connect(), createClient({ url }).connect()]);
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const options = { requestsTimeout: PATIENCE_MS };
  const server = new Server(http, { adapter: adapters[adapter](publisher, subscriber, options) });
  const client = io(`http://127.0.0.1:${http.address().port}`).on("who", (answer) => answer(number));
  const [socket] = await once(server, "connection");
  socket.join(`room${number}`);
  // The adapter does not wait for its subscriptions. This answer follows theirs.
  await subscriber.ping();
  return { server, client };
}

async function main() {
  const all = await Promise.all(urls.map(start));
  const [first, second, third] = all;

  const news = Promise.all(all.map(({ client }) => once(client, "news")));
  first.server.emit("news", Buffer.from([0, 255]));
  for (const heard of await news) equal(heard, [Buffer.from([0, 255])]);

  const whisper = once(third.client, "whisper");
  second.server.to("room2").emit("whisper", "hello");
  equal(await whisper, ["hello"]);

  equal((await third.server.fetchSockets()).length, 3);
  equal((await first.server.timeout(PATIENCE_MS).emitWithAck("who")).sort(), [0, 1, 2]);
  console.log("done");
  process.exit();
}

main();
