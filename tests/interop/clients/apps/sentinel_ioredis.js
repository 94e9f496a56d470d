// ioredis's Sentinel client through the leader's death. It is given only the leader's address,
// and has to discover the other nodes.

const assert = require("node:assert/strict");
const process = require("node:process");
const { text } = require("node:stream/consumers");
const Redis = require("ioredis");

async function main() {
  const port = Number(process.env.SENTINEL_PORTS.split(" ")[0]);
  const clients = [false, true].map(
    (failoverDetector) =>
      new Redis({ name: "mymaster", sentinels: [{ host: "127.0.0.1", port }], failoverDetector }),
  );
  let count = 0;
  for (const client of clients) assert.equal(await client.incr("ioredis"), ++count);

  process.stdout.write("ready for the kill\n");
  await text(process.stdin);

  for (const client of clients) {
    assert.equal(await client.incr("ioredis"), ++count);
    client.disconnect();
  }
}

main();
