// BullMQ and plain commands on ioredis's Cluster, until the input ends. Prints a line per round.

const assert = require("node:assert/strict");
const console = require("node:console");
const process = require("node:process");
const { Queue, QueueEvents, Worker } = require("bullmq");
const { Cluster } = require("ioredis");

const TIMEOUT_MS = 50_000;
const JOBS_PER_ROUND = 10;

async function main() {
  let isRunning = true;
  process.stdin.on("end", () => (isRunning = false)).resume();

  const connection = new Cluster([process.env.REDIS_URL]);
  const options = { connection, prefix: "{jobs}" };
  const runs = new Map();
  const handle = async (job) => runs.set(job.data, (runs.get(job.data) ?? 0) + 1).size;
  const queue = new Queue("jobs", options);
  const events = new QueueEvents("jobs", options);
  const worker = new Worker("jobs", handle, { ...options, concurrency: 4 });
  for (const emitter of [connection, queue, events, worker]) emitter.on("error", assert.ifError);
  await events.waitUntilReady();

  let added = 0;
  for (let round = 1; isRunning; round++) {
    const numbers = Array.from({ length: JOBS_PER_ROUND }, () => added++);
    const jobs = numbers.map((n) => queue.add("count", n, { delay: n % 5 ? 0 : 20 }));
    const counters = numbers.map((n) => connection.incr(`js:${n % JOBS_PER_ROUND}`));
    await Promise.all(jobs.map(async (job) => (await job).waitUntilFinished(events, TIMEOUT_MS)));
    assert.deepEqual(await Promise.all(counters), Array(JOBS_PER_ROUND).fill(round));
    console.log(round);
  }

  assert.deepEqual([...runs.values()], Array(added).fill(1));
  const counts = await queue.getJobCounts("completed", "failed", "active");
  assert.deepEqual(counts, { completed: added, failed: 0, active: 0 });
  await Promise.all([worker, queue, events].map((client) => client.close()));
  connection.disconnect();
}

main();
