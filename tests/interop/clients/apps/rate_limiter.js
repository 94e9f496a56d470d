// rate-limiter-flexible: two connections share one limit.

const assert = require("node:assert/strict");
const process = require("node:process");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");
const { RateLimiterRedis, RateLimiterRes } = require("rate-limiter-flexible");

async function allows(limiter, key) {
  try {
    await limiter.consume(key);
    return true;
  } catch (refusal) {
    if (refusal instanceof RateLimiterRes) return false;
    throw refusal;
  }
}

async function main() {
  const clients = [0, 1].map(() => new Redis(process.env.REDIS_URL));
  const limiters = clients.map(
    (storeClient) => new RateLimiterRedis({ storeClient, points: 10, duration: 600 }),
  );
  const attempts = Array.from({ length: 50 }, (_, n) => allows(limiters[n % 2], "burst"));
  assert.equal((await Promise.all(attempts)).filter(Boolean).length, 10);

  const [limiter] = limiters;
  const state = await limiter.get("burst");
  assert.equal(state.consumedPoints, 50);
  assert(state.msBeforeNext > 0 && state.msBeforeNext <= 600_000);
  assert.equal((await limiter.reward("burst", 45)).remainingPoints, 5);
  assert.equal((await limiter.penalty("burst", 2)).remainingPoints, 3);
  assert(await limiter.delete("burst"));

  await limiter.block("blocked", 600);
  assert(!(await allows(limiter, "blocked")));
  await limiter.block("blocked", 1);
  while (!(await allows(limiter, "blocked"))) await sleep(100);

  await Promise.all(clients.map((client) => client.quit()));
}

main();
