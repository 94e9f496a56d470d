// Writes with node-redis until it is killed, and prints when each successful write was submitted.

const process = require("node:process");
const { setInterval } = require("node:timers");
const { setTimeout: sleep } = require("node:timers/promises");
const { createCluster } = require("redis");

const rootNodes = process.env.SENTINEL_PORTS.split(" ").map((port) => ({
  url: `redis://127.0.0.1:${port}`,
}));
const report = (error) => process.stdout.write(`${new Date().toISOString()} ${error}\n`);

// As in docs/develop/clients.md.
function connect() {
  const defaults = { socket: { connectTimeout: 2000, socketTimeout: 5000 }, pingInterval: 1000 };
  return createCluster({ rootNodes, defaults }).on("error", report).connect();
}

async function main() {
  let client = await connect();
  setInterval(() => {
    const submitted = Date.now();
    client.incr("node-redis").then(() => process.stdout.write(`done ${submitted}\n`), report);
  }, 250);

  // Every write restarts socketTimeout, so a busy client needs a watchdog.
  for (;;) {
    await sleep(1000);
    const probe = client.exists("probe").then(() => true, () => false);
    if (await Promise.race([probe, sleep(5000, false)])) continue;
    const stale = client;
    client = await connect().catch(() => stale);
    if (client !== stale) stale.destroy();
  }
}

main();
