// Runs a scenario in Chromium, on a page as narrow as a phone's.

const { execSync } = require("node:child_process");
const { chromium } = require("playwright-core");

const shows = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

async function browse(scenario) {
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

module.exports = { browse, shows };
