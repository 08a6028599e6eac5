// Uses a Redis client of Node as it comes: node clients.js CLIENT PORT. Exits with 0 if all answers are right.
const { deepStrictEqual: equal, rejects } = require("node:assert");
const IoRedis = require("ioredis");
const { createClient, createCluster, WatchError } = require("redis");

const [name, port] = [process.argv[2], Number(process.argv[3])];
const [host, url] = ["127.0.0.1", `redis://127.0.0.1:${port}`];
const key = (word) => `${name}:${port}:${word}`;
const many = Array.from({ length: 100 }, (_, number) => key(`many${number}`)).sort();

async function strings(client) {
  await Promise.all(many.map((each) => client.set(each, each)));
  equal(await Promise.all(many.map((each) => client.get(each))), many);
  equal(await client.incr(key("n")), 1);
  equal(await client.append(key("n"), "0"), 2);
  equal(await client.expire(key("n"), 1000), 1);
  equal(await client.del(key("n")), 1);
  equal(await client.get(key("none")), null);
  await rejects(client.incr(many[0]), /not an integer/);
}

async function scans(pages) {
  const found = new Set();
  for await (const page of pages) page.forEach((each) => found.add(each));
  equal([...found].sort(), many);
}

async function ioredis(client) {
  await strings(client);
  equal(await client.multi().set(key("t"), 1).incr(key("t")).exec(), [[null, "OK"], [null, 2]]);
  if (client.isCluster) {
    equal([client.nodes("master").length, client.nodes("slave").length], [1, 2]);
  } else {
    await scans(client.scanStream({ match: key("many*") }));
    await client.watch(key("t"));
    await client.incr(key("t"));
    equal(await client.multi().incr(key("t")).exec(), null);
  }
  await client.quit();
}

async function nodeRedis(client) {
  await client.connect();
  await strings(client);
  equal(await client.multi().set(key("t"), 1).incr(key("t")).exec(), ["OK", 2]);
  if (client.masters) {
    equal(client.masters.length, 1);
  } else {
    await scans(client.scanIterator({ MATCH: key("many*") }));
    await client.watch(key("t"));
    await client.incr(key("t"));
    await rejects(client.multi().incr(key("t")).exec(), WatchError);
  }
  await client.close();
}

const clients = {
  "ioredis": () => ioredis(new IoRedis(port, host)),
  "ioredis-cluster": () => ioredis(new IoRedis.Cluster([{ host, port }])),
  "node-redis": () => nodeRedis(createClient({ url })),
  "node-redis-cluster": () => nodeRedis(createCluster({ rootNodes: [{ url }] })),
  "node-redis-resp3": () => nodeRedis(createClient({ url, RESP: 3 })),
  "node-redis-resp3-cluster": () => nodeRedis(createCluster({ rootNodes: [{ url }], RESP: 3 })),
};
clients[name]().then(() => console.log("done"));
