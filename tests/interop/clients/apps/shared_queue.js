// BullMQ beside a full cache, through a failover. Its oldest jobs wait, and one holds its lock, for the
// whole time, so they are what a policy without prefixes would evict first.

const assert = require("node:assert/strict");
const process = require("node:process");
const { text } = require("node:stream/consumers");
const { setTimeout } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const WAITING_JOBS = 500;
const LOCK_MS = 600_000;

const sentinels = process.env.SENTINEL_PORTS.split(" ").map((port) => ({
  host: "127.0.0.1",
  port: Number(port),
}));
const connection = { name: "mymaster", sentinels };
const report = (error) => process.stdout.write(`${error}\n`);

async function main() {
  const ended = text(process.stdin);
  const [waiting, locked, busy] = ["waiting", "locked", "busy"].map((name) =>
    new Queue(name, { connection }).on("error", report),
  );
  const submitted = new Set();
  const processed = new Set();
  const record = async (job) => processed.add(job.id) && null;
  const submit = async (queue, jobId) => {
    await queue.add("job", { padding: "x".repeat(1000) }, { jobId });
    submitted.add(jobId);
  };

  for (let n = 0; n < WAITING_JOBS; n++) await submit(waiting, `waiting-${n}`);
  await submit(locked, "locked-0");
  const holder = new Worker("locked", null, { connection, lockDuration: LOCK_MS }).on("error", report);
  const held = await holder.getNextJob("token");
  const workers = [new Worker("busy", record, { connection }).on("error", report)];
  process.stdout.write("ready for the kill\n");

  let hasEnded = false;
  ended.then(() => (hasEnded = true));
  for (let n = 0; !hasEnded; n++) {
    await submit(busy, `busy-${n}`).catch(report);
    await setTimeout(20);
  }

  // This fails if the lock has gone.
  await held.moveToCompleted("done", "token", false);
  processed.add(held.id);
  workers.push(new Worker("waiting", record, { connection }).on("error", report));
  while (!submitted.isSubsetOf(processed)) await setTimeout(100);
  assert.ok(submitted.size > WAITING_JOBS + 1);
  await Promise.all([holder, ...workers].map((worker) => worker.close()));
  await Promise.all([waiting, locked, busy].map((queue) => queue.close()));
}

main();
