// Watches the status page of one shard while the other dies.
// The arguments are the page's HTTP port, and the pid of the other shard's only member.

const assert = require("node:assert/strict");
const { execSync } = require("node:child_process");
const process = require("node:process");
const { chromium } = require("playwright-core");

const [port, pid] = process.argv.slice(2);
const shows = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

async function scenario(page) {
  const problems = [];
  page.on("pageerror", (error) => problems.push(error));
  await page.goto(`http://127.0.0.1:${port}/`);
  await shows(page, "#banner", "Healthy: all members of 2 shards");
  await shows(page, "#shards tr:first-child", /shard0this shardup.*75\.0%/);
  await shows(page, "#shards tr:last-child", /12288–1638325\.0%1.*<img.*1 of 1/);

  process.kill(Number(pid), "SIGKILL");
  await shows(page, "#banner", "Degraded: shard1 is down");
  await shows(page, "#shards tr:last-child .badge", "down");
  assert.equal(await page.locator("img").count(), 0);
  assert.ok(await page.evaluate("document.documentElement.scrollWidth <= innerWidth"));
  assert.deepEqual(problems, []);
}

async function main() {
  const executablePath = execSync("command -v chromium").toString().trim();
  const args = ["--disable-gpu", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"];
  const browser = await chromium.launch({ executablePath, args });
  try {
    const page = await browser.newPage({ viewport: { width: 360, height: 740 } });
    page.setDefaultTimeout(60_000);
    await scenario(page);
  } finally {
    await browser.close();
  }
}

main();
