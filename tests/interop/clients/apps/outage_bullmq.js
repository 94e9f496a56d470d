// Submits and runs BullMQ jobs until it is killed, and prints when each finished job was submitted.
//
//     outage_bullmq.js sentinel|cluster [timeouts]

const process = require("node:process");
const { setInterval } = require("node:timers");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

const [mode, hasTimeouts] = process.argv.slice(2);
const nodes = process.env.SENTINEL_PORTS.split(" ").map((port) => ({
  host: "127.0.0.1",
  port: Number(port),
}));

// As in docs/develop/clients.md.
const timeouts = hasTimeouts && { connectTimeout: 2000, socketTimeout: 12_000 };
const sentinelTimeouts = hasTimeouts && { sentinelCommandTimeout: 3000 };

function connection() {
  return mode === "cluster"
    ? new Redis.Cluster(nodes, { redisOptions: { ...timeouts } })
    : { name: "mymaster", sentinels: nodes, ...timeouts, ...sentinelTimeouts };
}

const report = (error) => process.stdout.write(`${new Date().toISOString()} ${error}\n`);
const name = `{${mode}}`;
const queue = new Queue(name, { connection: connection() }).on("error", report);
new Worker(name, async (job) => job.data, { connection: connection() })
  .on("completed", (job) => process.stdout.write(`done ${job.data.submitted}\n`))
  .on("error", report);
setInterval(() => queue.add("job", { submitted: Date.now() }).catch(report), 250);
