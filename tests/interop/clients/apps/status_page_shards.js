// Watches the status page of one shard while the other dies.
// The arguments are the page's HTTP port, and the pid of the other shard's only member.

const assert = require("node:assert/strict");
const process = require("node:process");
const { browse, shows } = require("./browser.js");

const [port, pid] = process.argv.slice(2);

async function scenario(page) {
  const problems = [];
  page.on("pageerror", (error) => problems.push(error));
  await page.goto(`http://127.0.0.1:${port}/`);
  await shows(page, "#banner", "Healthy: all members of 2 shards");
  await shows(page, "#shards tr:first-child", /shard0this shardup.*75\.0%/);
  await shows(page, "#shards tr:last-child", /12288–1638325\.0%1.*<img.*1 of 1/);
  await shows(page, "#cache", /of 64 MiB.*allkeys-lru, 0 evicted/);

  process.kill(Number(pid), "SIGKILL");
  await shows(page, "#banner", "Degraded: shard1 is down");
  await shows(page, "#shards tr:last-child .badge", "down");
  assert.equal(await page.locator("img").count(), 0);
  assert.ok(await page.evaluate("document.documentElement.scrollWidth <= innerWidth"));
  assert.deepEqual(problems, []);
}

browse(scenario);
