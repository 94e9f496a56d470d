// Watches the status page of a follower while the leader, the third member and that follower die.
// The argument lists the members as JSON: name, pid, client port and HTTP port.

const assert = require("node:assert/strict");
const { execSync } = require("node:child_process");
const process = require("node:process");
const { clearInterval, setInterval } = require("node:timers");
const Redis = require("ioredis");
const { browse, shows } = require("./browser.js");

const members = JSON.parse(process.argv[2]);
const url = (member) => `http://127.0.0.1:${member.http}/`;

async function plotsWritesTo(member, page) {
  const redis = new Redis(member.port, "127.0.0.1");
  // An election may fail a write.
  const load = setInterval(() => redis.incr("counter").catch(() => {}), 50);
  try {
    await shows(page, "#throughput span.write b", /^[1-9]/);
    await shows(page, "#latency span.write b", /^\d.*s$/);
    assert.match(await page.getAttribute("#throughput path.write", "d"), /^M[\d.]+ [\d.]+/);
  } finally {
    clearInterval(load);
    redis.disconnect();
  }
}

async function scenario(page) {
  const problems = [];
  page.on("pageerror", (error) => problems.push(error));
  page.on("request", (request) => {
    if (!members.some((member) => request.url().startsWith(url(member)))) problems.push(request.url());
  });
  await page.goto(url(members[0]));
  const leaderName = await page.textContent("#members tr:has(.leader) b");
  const leader = members.find(({ name }) => name === leaderName);
  const [other, own] = members.filter((member) => member !== leader);

  await page.goto(url(own));
  await shows(page, "#banner", "Healthy");
  await shows(page, "#members", /redb.*fjall.*sled/);
  assert.ok(await page.isHidden("#shards-section"));
  const names = await page.locator("#members b").allTextContents();
  assert.deepEqual(names, members.map(({ name }) => name));
  await plotsWritesTo(other, page);
  await shows(page, "#keys", /^1$/);
  await shows(page, "#members [data-title=Memory]", /\d MiB$/);
  await shows(page, "#backup", "none");
  execSync(`redis-cli -p ${other.port} BGSAVE`);
  await shows(page, "#backup", /^\d+ s ago$/);

  process.kill(leader.pid, "SIGKILL");
  await shows(page, "#banner", `Degraded: ${leader.name} is unreachable`);
  await shows(page, "#members .leader", "leader");
  await page.locator("#elections li:first-child b", { hasNotText: leader.name }).waitFor();

  process.kill(other.pid, "SIGKILL");
  await shows(page, "#banner", "No quorum: this node reaches 1 of 3 voters");
  assert.equal(await page.locator("#members .leader").count(), 0);

  process.kill(own.pid, "SIGKILL");
  await shows(page, "#banner", "This page's node is unreachable");
  assert.equal(await page.locator("img").count(), 0);
  assert.ok(await page.evaluate("document.documentElement.scrollWidth <= innerWidth"));
  assert.deepEqual(problems, []);
}

browse(scenario);
