// Submits BullMQ jobs while the leader fails, and counts the acknowledged jobs that never run.

import console from "node:console";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Queue, Worker } from "bullmq";
import { startKvd, startRedis, stopServers } from "./servers.mjs";

/**
 * @typedef {import("./servers.mjs").Deployment} Deployment
 * @typedef {(deployment: Deployment) => Promise<void>} Fault
 */

// Together these give up to 500 jobs a second.
const PRODUCERS = 25;
const SUBMIT_INTERVAL_MS = 50;

const PARTITION_MS = 3000;
const NO_PROGRESS_MS = 120_000;

/** @type {Record<string, Fault>} */
const FAULTS = {
  async killed(deployment) {
    deployment.killLeader();
  },
  async "cut off, then killed"(deployment) {
    deployment.cutOffLeader();
    await sleep(PARTITION_MS);
    deployment.killLeader();
  },
};

/**
 * Submits the jobs, and starts the fault after a third of them.
 * @param {Queue} queue
 * @param {number} jobs
 * @param {() => Promise<void>} fault
 * @returns {Promise<number[]>} The acknowledged jobs.
 */
async function submit(queue, jobs, fault) {
  /** @type {number[]} */
  const acknowledged = [];
  let faultEnded = Promise.resolve();
  let next = 0;
  const produce = async () => {
    while (next < jobs) {
      const job = next++;
      if (job === Math.floor(jobs / 3)) faultEnded = fault();
      // ioredis sends unanswered commands again when it reconnects. The id makes that harmless.
      const added = queue.add("job", { job }, { jobId: `job-${job}` });
      const [outcome] = await Promise.allSettled([added, sleep(SUBMIT_INTERVAL_MS)]);
      if (outcome.status === "fulfilled") acknowledged.push(job);
    }
  };
  await Promise.all(Array.from({ length: PRODUCERS }, produce));
  await faultEnded;
  return acknowledged;
}

/**
 * Waits until the server has no job left to run.
 * @param {Queue} queue
 */
async function drain(queue) {
  let [fewest, progressAt] = [Infinity, Date.now()];
  while (fewest > 0) {
    await sleep(500);
    const left = await queue.getJobCountByTypes("waiting", "active").catch(() => Infinity);
    if (left < fewest) [fewest, progressAt] = [left, Date.now()];
    if (Date.now() - progressAt > NO_PROGRESS_MS) throw new Error("the queue does not drain");
  }
}

/**
 * @param {Deployment} deployment
 * @param {Fault} fault
 * @param {number} jobs
 * @returns {Promise<{acknowledged: number, completed: number, lost: number}>}
 */
async function run(deployment, fault, jobs) {
  /** @type {Set<number>} */
  const completed = new Set();
  const queue = new Queue("jobs", { connection: deployment.producer });
  const worker = new Worker("jobs", async ({ data }) => void completed.add(data.job), {
    connection: deployment.worker,
    concurrency: PRODUCERS,
    // A job whose reply died with the leader is then picked up in seconds instead of a minute.
    lockDuration: 10_000,
    stalledInterval: 2000,
  });
  // Connection errors are expected, and the clients reconnect.
  queue.on("error", () => {});
  worker.on("error", () => {});

  const acknowledged = await submit(queue, jobs, () => fault(deployment));
  await drain(queue);
  await Promise.all([worker.close(true), queue.close()]);
  if (acknowledged.length === 0) throw new Error("the server accepted no job");
  return {
    acknowledged: acknowledged.length,
    completed: completed.size,
    lost: acknowledged.filter((job) => !completed.has(job)).length,
  };
}

/** @param {(string | number)[]} cells */
function printRow(...cells) {
  const [system, fault, ...counts] = cells.map(String);
  console.log(system.padEnd(17), fault.padEnd(21), ...counts.map((count) => count.padStart(12)));
}

/** @returns {Promise<boolean>} Whether kvd lost nothing. */
async function main() {
  const { values } = parseArgs({
    options: {
      kvd: { type: "string", default: "target/release/kvd" },
      jobs: { type: "string", default: "10000" },
    },
  });
  const jobs = Number(values.jobs);
  if (!Number.isSafeInteger(jobs) || jobs < 1) throw new Error("--jobs must be a positive integer");

  let passed = true;
  const systems = { kvd: () => startKvd(values.kvd), "Redis + Sentinel": startRedis };
  printRow("system", "leader", "acknowledged", "completed", "lost");
  for (const [system, start] of Object.entries(systems)) {
    for (const [name, fault] of Object.entries(FAULTS)) {
      const { acknowledged, completed, lost } = await run(await start(), fault, jobs);
      stopServers();
      printRow(system, name, acknowledged, completed, lost);
      if (system === "kvd" && lost > 0) passed = false;
    }
  }
  return passed;
}

try {
  process.exit((await main()) ? 0 : 1);
} catch (error) {
  console.error(`job-queue: ${error}`);
  process.exit(2);
}
