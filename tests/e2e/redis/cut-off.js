// A cluster client of Node: node cut-off.js CLIENT PORT. For each line of stdin it prints the sums of 60 INCRs.
const { createInterface } = require("node:readline");
const IoRedis = require("ioredis");
const { createCluster } = require("redis");

async function main(name, port) {
  const client =
    name === "ioredis"
      ? new IoRedis.Cluster([{ host: "127.0.0.1", port }])
      : await createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }] }).connect();
  for await (const prefix of createInterface({ input: process.stdin })) {
    const sums = await Promise.all(Array.from({ length: 60 }, (_, key) => client.incr(`${prefix}:${key}`)));
    console.log(JSON.stringify(sums));
  }
  process.exit(0);
}
main(process.argv[2], Number(process.argv[3]));
