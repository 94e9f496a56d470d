// Starts the two deployments: three kvd nodes, and Redis with a replica and three Sentinels.

import { Buffer } from "node:buffer";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";
import { HOST, Network, freePort } from "./network.mjs";

/**
 * @typedef {import("node:child_process").ChildProcess} ChildProcess
 * @typedef {import("bullmq").RedisOptions} Connection
 *
 * @typedef {object} Deployment
 * @property {Connection} producer Stays on the leader's side of a partition.
 * @property {Connection} worker Stays on the majority's side.
 * @property {() => void} cutOffLeader
 * @property {() => void} killLeader
 */

const root = mkdtempSync(join(tmpdir(), "job-queue-"));
/** @type {ChildProcess[]} */
const running = [];

export function stopServers() {
  for (const server of running.splice(0)) server.kill("SIGKILL");
}

process.on("exit", () => {
  stopServers();
  rmSync(root, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

/**
 * @param {string} program The kvd executable.
 * @returns {Promise<Deployment>}
 */
export async function startKvd(program) {
  const network = new Network();
  let [cutOff, killed] = [false, false];
  // A peer connection starts with the ids of its ends; see docs/internals/peer-protocol.md.
  let leaderId = Buffer.alloc(0);
  const nodes = [];
  for (const name of ["node0", "node1", "node2"]) {
    const [port, raftPort] = [await freePort(), await freePort()];
    const relay = await network.relay((greeting) =>
      cutOff && (name === "node0" || greeting.includes(leaderId)) ? null : raftPort,
    );
    const server = await start(program, port, [
      `--name=${name}`,
      `--addr=${HOST}:${port}`,
      `--raft-addr=${HOST}:${raftPort}`,
      `--announce-raft-addr=${HOST}:${relay}`,
      join(root, `kvd-${port}`),
    ]);
    nodes.push({ port, server });
    if (name !== "node0") await waitFor(nodes[0].port, `JOIN ${name} ${HOST}:${relay}`, /OK/);
  }
  const [leader, follower] = nodes;
  await waitFor(leader.port, "INFO raft", /raft_role:leader/);
  const [, id] = await waitFor(leader.port, "INFO raft", /raft_node_id:(\w+)/);
  leaderId = Buffer.from(id, "hex").reverse();

  // Any node serves any command, so clients only need a load balancer that skips unreachable nodes.
  const producer = await network.relay(() => (killed ? follower : leader).port);
  const worker = await network.relay(() => (killed || cutOff ? follower : leader).port);
  return {
    producer: { host: HOST, port: producer },
    worker: { host: HOST, port: worker },
    cutOffLeader() {
      cutOff = true;
      network.reroute();
    },
    killLeader() {
      killed = leader.server.kill("SIGKILL");
    },
  };
}

/** @returns {Promise<Deployment>} */
export async function startRedis() {
  const network = new Network();
  let cutOff = false;
  const durable = ["appendonly yes", "appendfsync always", "repl-diskless-sync-delay 0"];
  const primary = await startRedisServer(durable);
  const relay = await network.relay(() => (cutOff ? null : primary.port));
  const replica = await startRedisServer([...durable, `replicaof ${HOST} ${relay}`]);
  await waitFor(replica.port, "INFO replication", /master_link_status:up/);

  const monitor = [
    `sentinel monitor jobs ${HOST} ${relay} 2`,
    "sentinel down-after-milliseconds jobs 1000",
    "sentinel failover-timeout jobs 5000",
  ];
  const sentinels = [];
  while (sentinels.length < 3) {
    const { port } = await startRedisServer(monitor, "--sentinel");
    sentinels.push({ host: HOST, port });
  }
  for (const { port } of sentinels) await waitFor(port, "INFO sentinel", /slaves=1,sentinels=3/);

  const worker = { name: "jobs", sentinels };
  return {
    producer: { ...worker, natMap: { [`${HOST}:${relay}`]: { host: HOST, port: primary.port } } },
    worker,
    cutOffLeader() {
      cutOff = true;
      network.reroute();
    },
    killLeader() {
      primary.server.kill("SIGKILL");
    },
  };
}

/**
 * @param {string[]} settings
 * @param {string[]} flags
 * @returns {Promise<{port: number, server: ChildProcess}>}
 */
async function startRedisServer(settings, ...flags) {
  const port = await freePort();
  const dir = join(root, `redis-${port}`);
  const config = join(dir, "redis.conf");
  mkdirSync(dir);
  writeFileSync(config, [`bind ${HOST}`, `port ${port}`, `dir "${dir}"`, ...settings].join("\n"));
  return { port, server: await start("redis-server", port, [config, ...flags]) };
}

/**
 * @param {string} program
 * @param {number} port
 * @param {string[]} args
 * @returns {Promise<ChildProcess>}
 */
async function start(program, port, args) {
  const server = spawn(program, args, { stdio: "ignore" });
  await once(server, "spawn");
  running.push(server);
  await waitFor(port, "PING", /PONG/);
  return server;
}

/**
 * Repeats a command until its reply matches, for up to a minute.
 * @param {number} port
 * @param {string} command
 * @param {RegExp} expected
 * @returns {Promise<RegExpMatchArray>}
 */
async function waitFor(port, command, expected) {
  const [name, ...args] = command.split(" ");
  const deadline = Date.now() + 60_000;
  // The server may not listen yet.
  const client = new Redis(port, HOST).on("error", () => {});
  try {
    for (;;) {
      const reply = await client.call(name, ...args).then(String, String);
      const match = reply.match(expected);
      if (match) return match;
      if (Date.now() > deadline) throw new Error(`${command} on port ${port}: ${reply}`);
      await sleep(100);
    }
  } finally {
    client.disconnect();
  }
}
