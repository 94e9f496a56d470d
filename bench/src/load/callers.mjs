// callers.mjs PORT CALL CALLERS SECONDS ROUNDS
//
// Runs concurrent callers on one ioredis connection, and prints each round as a line of JSON.
// The first round is the warm-up.

import console from "node:console";
import { createRequire } from "node:module";
import { performance } from "node:perf_hooks";
import process from "node:process";
import { URL } from "node:url";

// The example pins both libraries.
const require = createRequire(new URL("../../../examples/job-queue/", import.meta.url));

const KEYS = 1000;
const VALUE = "x".repeat(100);

// BullMQ's warm-up is this much longer, because its rate rises over the first thousands of jobs.
const JOB_WARM_UP_FACTOR = 6;

const [port, name, callers, seconds, rounds] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(port) };

function fail(error) {
  console.error(`callers: ${error}`);
  process.exit(1);
}

function connect() {
  const Redis = require("ioredis");
  return new Redis(connection).on("error", fail);
}

const below = (bound) => Math.floor(Math.random() * bound);

// Each prepares its data, and returns the function that makes one call.
const CALLS = {
  set() {
    const redis = connect();
    return () => redis.set(`key:${below(KEYS)}`, VALUE);
  },

  multi() {
    const redis = connect();
    return async () => {
      const key = `counter:${below(KEYS)}`;
      for (const [error] of await redis.multi().incr(key).expire(key, 86400).exec()) {
        if (error) throw error;
      }
    };
  },

  async hash() {
    const redis = connect();
    const fields = { a: VALUE, b: VALUE, c: VALUE };
    await Promise.all(Array.from({ length: KEYS }, (_, n) => redis.hset(`hash:${n}`, fields)));
    return () => {
      const key = `hash:${below(KEYS)}`;
      return below(4) === 0 ? redis.hset(key, "a", VALUE) : redis.hgetall(key);
    };
  },

  publish() {
    const redis = connect();
    return () => {
      const key = `list:${below(KEYS)}`;
      return Promise.all([redis.rpush(key, VALUE), redis.publish(key, VALUE)]);
    };
  },

  async job() {
    const { Queue, Worker } = require("bullmq");
    const waiting = new Map();
    const run = async ({ data }) => {
      waiting.get(data.id)();
      waiting.delete(data.id);
    };
    // An earlier process may have left jobs that ran but were not yet completed.
    const queue = new Queue(`callers-${process.pid}`, { connection }).on("error", fail);
    const worker = new Worker(queue.name, run, { connection, concurrency: Number(callers) });
    worker.on("error", fail).on("failed", (_, error) => fail(error));
    await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);
    let added = 0;
    return () => {
      const id = added++;
      const ran = new Promise((resolve) => waiting.set(id, resolve));
      return Promise.all([ran, queue.add("job", { id, value: VALUE }, { removeOnComplete: true })]);
    };
  },
};

async function round(call, durationMs) {
  const latencies = [];
  const began = performance.now();
  const caller = async () => {
    do {
      const called = performance.now();
      await call();
      latencies.push(performance.now() - called);
    } while (performance.now() - began < durationMs);
  };
  await Promise.all(Array.from({ length: Number(callers) }, caller));
  const ended = performance.now();
  const sorted = Float64Array.from(latencies).sort();
  const quantile = (share) => sorted[Math.ceil(share * sorted.length) - 1];
  return {
    count: sorted.length,
    seconds: (ended - began) / 1000,
    p50_ms: quantile(0.5),
    p99_ms: quantile(0.99),
    p999_ms: quantile(0.999),
    max_ms: quantile(1),
  };
}

const call = await CALLS[name]();
for (let n = 0; n < Number(rounds); n++) {
  const factor = n === 0 && name === "job" ? JOB_WARM_UP_FACTOR : 1;
  console.log(JSON.stringify(await round(call, factor * 1000 * Number(seconds))));
}
process.exit(0);
