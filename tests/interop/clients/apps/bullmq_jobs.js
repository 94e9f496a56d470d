// BullMQ: priorities, delays, retries, flows, events and a crashed worker.

const assert = require("node:assert/strict");
const { fork } = require("node:child_process");
const { once } = require("node:events");
const process = require("node:process");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");

const options = { connection: { url: process.env.REDIS_URL } };
const TIMEOUT_MS = 200_000;

let sequence = 0;
const handlers = {
  sequence: () => ++sequence,
  echo: (job) => job.data,
  now: () => Date.now(),
  flaky(job) {
    if (job.attemptsMade < 2) throw new Error("planned failure");
    return job.attemptsMade;
  },
  sum: async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b),
};

async function main() {
  const queue = new Queue("jobs", options);
  const events = new QueueEvents("jobs", options);
  const flows = new FlowProducer(options);
  await events.waitUntilReady();
  const result = (job) => job.waitUntilFinished(events, TIMEOUT_MS);

  // First, so that the other checks run while the dead worker's lock expires.
  const interrupted = await queue.add("echo", "recovered");
  assert.deepEqual(await once(fork(module.filename, ["crash"]), "exit"), [null, "SIGKILL"]);
  assert.equal(await interrupted.getState(), "active");

  const priorities = [3, 1, 2];
  const ranked = await queue.addBulk(
    priorities.map((priority) => ({ name: "sequence", opts: { priority } })),
  );
  const worker = new Worker("jobs", async (job) => handlers[job.name](job), options);
  for (const emitter of [queue, events, worker]) emitter.on("error", assert.ifError);
  assert.deepEqual(await Promise.all(ranked.map(result)), priorities);

  const due = Date.now() + 2000;
  assert((await result(await queue.add("now", {}, { delay: 2000 }))) >= due);
  assert.equal(await result(await queue.add("flaky", {}, { attempts: 3, backoff: 200 })), 2);
  await assert.rejects(result(await queue.add("flaky", {})), /planned failure/);

  const children = [20, 22].map((data) => ({ name: "echo", queueName: "jobs", data }));
  const flow = await flows.add({ name: "sum", queueName: "jobs", children });
  assert.equal(await result(flow.job), 42);

  assert.equal(await result(interrupted), "recovered");
  const counts = await queue.getJobCounts("completed", "failed", "active");
  assert.deepEqual(counts, { completed: 9, failed: 1, active: 0 });
  await worker.close();
  await queue.obliterate();
  await Promise.all([queue, events, flows].map((client) => client.close()));
}

if (process.argv[2] === "crash") {
  new Worker("jobs", async () => process.kill(process.pid, "SIGKILL"), options);
} else {
  main();
}
