// Takes the pictures of the documentation from a running node that has something to show:
//
//     npm run pictures -- http://127.0.0.1:8080 ../docs/images
import { mkdirSync } from "node:fs";
import { chromium } from "playwright-core";

const [base, folder] = process.argv.slice(2);
if (!folder) {
  console.error("usage: npm run pictures -- http://127.0.0.1:8080 FOLDER");
  process.exit(2);
}
const PAGES = {
  dashboard: "?last=1",
  sizes: "sizes",
  cores: "cores",
  keys: "keys",
  memory: "keys?tab=memory",
  cluster: "cluster?key=greeting",
  test: "test",
  clients: "clients",
  "slow-log": "slow-log",
  configuration: "configuration",
};

mkdirSync(folder, { recursive: true });
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  args: ["--no-sandbox"],
});
const page = await browser.newPage({ viewport: { width: 1280, height: 800 }, colorScheme: "light" });
for (const [name, path] of Object.entries(PAGES)) {
  await page.goto(`${base}/ui/${path}`);
  if (name === "test") {
    for (const command of ["GET greeting", "MGET user:1:name user:2:name", "TTL session:1"]) {
      await page.locator("#prompt").fill(command);
      await page.locator("#prompt").press("Enter");
    }
  }
  // Live figures arrive each second.
  await page.waitForTimeout(2500);
  await page.screenshot({ path: `${folder}/${name}.png` });
}
await browser.close();
