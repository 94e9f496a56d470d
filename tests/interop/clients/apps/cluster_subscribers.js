// Subscribers of three cluster clients on the shard of the last port, until the input ends. Prints
// "ready", and then each client's messages as "CLIENT PAYLOAD".

const console = require("node:console");
const process = require("node:process");
const { GlideClusterClient } = require("@valkey/valkey-glide");
const { Cluster } = require("ioredis");
const { createCluster } = require("redis");

const host = "127.0.0.1";
const ports = process.env.SENTINEL_PORTS.split(" ").map(Number);
const channel = process.argv[2];

// node-redis picks a node at random, so it subscribes until it has the last one.
async function subscribeNodeRedis(name, RESP) {
  for (;;) {
    const cluster = createCluster({ rootNodes: [{ socket: { host, port: ports[0] } }], RESP });
    cluster.on("error", () => {});
    await cluster.connect();
    await cluster.subscribe(channel, (payload) => console.log(name, payload));
    if (cluster.pubSubNode.address === `${host}:${ports.at(-1)}`) return;
    cluster.destroy();
  }
}

// ioredis subscribes on the first node that it knows.
async function subscribeIoredis() {
  const cluster = new Cluster([{ host, port: ports.at(-1) }]);
  cluster.on("error", () => {});
  cluster.on("message", (_, payload) => console.log("ioredis", payload));
  await cluster.subscribe(channel);
}

// GLIDE subscribes at the owner of the channel's slot.
async function subscribeGlide() {
  const client = await GlideClusterClient.createClient({
    addresses: [{ host, port: ports[0] }],
    requestTimeout: 50_000,
    advancedConfiguration: { connectionTimeout: 50_000 },
    pubsubSubscriptions: {
      channelsAndPatterns: {},
      callback: ({ message }) => console.log("glide", String(message)),
    },
  });
  await client.subscribe(new Set([channel]), 50_000);
}

async function main() {
  process.stdin.on("end", () => process.exit(0)).resume();
  await subscribeNodeRedis("node-redis-2", 2);
  await subscribeNodeRedis("node-redis-3", 3);
  await subscribeIoredis();
  await subscribeGlide();
  console.log("ready");
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
