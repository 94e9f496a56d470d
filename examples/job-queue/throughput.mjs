// Adds and completes BullMQ jobs on a local server, and prints the seconds that it took.
// The `bullmq` row of bench/ runs this.

import console from "node:console";
import { performance } from "node:perf_hooks";
import process from "node:process";
import { parseArgs } from "node:util";
import { Queue, Worker } from "bullmq";

/** @param {unknown} error */
function fail(error) {
  console.error(`throughput: ${error}`);
  process.exit(1);
}

/** @returns {Promise<number>} Seconds from the first submission to the last completion. */
async function main() {
  const { values } = parseArgs({
    options: {
      port: { type: "string" },
      jobs: { type: "string", default: "10000" },
      concurrency: { type: "string", default: "50" },
      bytes: { type: "string", default: "100" },
    },
  });
  /** @param {keyof typeof values} name */
  const positive = (name) => {
    const number = Number(values[name]);
    if (Number.isSafeInteger(number) && number > 0) return number;
    throw new Error(`--${name} must be a positive integer`);
  };
  const [jobs, concurrency] = [positive("jobs"), positive("concurrency")];
  const payload = "x".repeat(positive("bytes"));
  const connection = { host: "127.0.0.1", port: positive("port") };

  const queue = new Queue("throughput", { connection }).on("error", fail);
  const worker = new Worker(queue.name, async () => {}, { connection, concurrency });
  worker.on("error", fail).on("failed", (_, error) => fail(error));
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);

  let [submitted, completed] = [0, 0];
  const { promise: allCompleted, resolve } = Promise.withResolvers();
  worker.on("completed", () => {
    if (++completed === jobs) resolve(undefined);
  });
  const produce = async () => {
    while (submitted++ < jobs) await queue.add("job", { payload }, { removeOnComplete: true });
  };
  const began = performance.now();
  await Promise.all([allCompleted, ...Array.from({ length: concurrency }, produce)]);
  return (performance.now() - began) / 1000;
}

console.log(await main().catch(fail));
process.exit(0);
