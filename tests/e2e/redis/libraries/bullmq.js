// Uses BullMQ through three nodes: node bullmq.js URL URL URL. Prints "done" if all is right.
const { deepStrictEqual: equal, ok, rejects } = require("node:assert");
const { once } = require("node:events");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");

const [first, second, third] = process.argv.slice(2).map((url) => ({ connection: { url } }));

/** @param {import("bullmq").Job} job */
async function work(job) {
  if (job.attemptsMade < job.data.failures) throw new Error("on purpose");
  if (job.name === "progress") await job.updateProgress(50);
  if (job.name === "parent") return Object.values(await job.getChildrenValues()).sort();
  if (job.name === "delayed") return Date.now() - job.timestamp;
  return job.data.value ?? job.attemptsMade;
}

async function main() {
  const [queue, flows] = [new Queue("paint", first), new FlowProducer(first)];
  const events = new QueueEvents("paint", { ...third, lastEventId: "0" });
  /** @param {import("bullmq").Job} job */
  const result = (job) => job.waitUntilFinished(events);

  const cars = [3, 1, 2].map((value) => ({ name: "car", data: { value }, opts: { priority: value } }));
  const ranked = await queue.addBulk(cars);
  /** @type {number[]} */
  const begun = [];
  const workers = [new Worker("paint", work, second).on("active", (job) => begun.push(job.data.value))];
  equal(await Promise.all(ranked.map(result)), [3, 1, 2]);
  equal(begun, [1, 2, 3]);

  workers.push(new Worker("paint", work, { ...third, concurrency: 2 }));
  ok((await result(await queue.add("delayed", {}, { delay: 300 }))) >= 300);
  equal(await result(await queue.add("flaky", { failures: 2 }, { attempts: 3, backoff: 50 })), 2);
  await rejects(result(await queue.add("broken", { failures: 2 }, { attempts: 2 })), /on purpose/);

  const progress = once(events, "progress");
  await result(await queue.add("progress", {}));
  equal((await progress)[0].data, 50);

  const children = [1, 2].map((value) => ({ name: "child", queueName: "paint", data: { value } }));
  equal(await result((await flows.add({ name: "parent", queueName: "paint", children })).job), [1, 2]);
  equal(await queue.getJobCounts("completed", "failed", "active"), { completed: 9, failed: 1, active: 0 });

  await Promise.all(workers.map((worker) => worker.close()));
  // One script removes these, with several keys each.
  await queue.addBulk(Array.from({ length: 300 }, () => ({ name: "later", opts: { delay: 3_600_000 } })));
  await queue.obliterate();
  equal(await queue.getJobs(), []);
  await Promise.all([queue, flows, events].map((each) => each.close()));
  console.log("done");
}

main();
