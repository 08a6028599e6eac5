// BullMQ for lab/benchmarks/jobs, with the arguments and the output of celery_load.py.
const { setTimeout: pause } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const [role, url, count] = process.argv.slice(2);
const connection = { url };
/** @param {Error} error */
const complain = (error) => console.error(error.message);

async function work() {
  // By default, a stalled job returns after a minute, and only once.
  const options = { connection, concurrency: 8, lockDuration: 15_000, stalledInterval: 5_000, maxStalledCount: 100 };
  const worker = new Worker("load", async (job) => console.log(`${job.data.number}`), options);
  await worker.on("error", complain).waitUntilReady();
  console.log("ready");
}

async function add() {
  const queue = new Queue("load", { connection }).on("error", complain);
  let next = 0;
  async function produce() {
    while (next < Number(count)) {
      const number = next++;
      while (!(await queue.add("say", { number }, { jobId: `job${number}` }).catch(complain))) await pause(100);
    }
  }
  console.log("adding");
  await Promise.all(Array.from({ length: 8 }, produce));
  process.exit();
}

({ work, add })[role]();
