// Takes the manual's screenshots from a running node that has data and traffic:
//
//     npm run screenshots -- http://127.0.0.1:8080 ../docs/images
import { mkdirSync } from "node:fs";
import { chromium } from "playwright-core";

const [base, directory] = process.argv.slice(2);
if (!directory) {
  console.error("usage: npm run screenshots -- http://127.0.0.1:8080 DIRECTORY");
  process.exit(2);
}
const PAGES = { sizes: "sizes", clients: "clients", dashboard: "?last=1" };

mkdirSync(directory, { recursive: true });
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  args: ["--no-sandbox"],
});
const page = await browser.newPage({ colorScheme: "light" });
for (const [name, path] of Object.entries(PAGES)) {
  await page.goto(`${base}/ui/${path}`);
  await page.setViewportSize({ width: 1280, height: name === "clients" ? 340 : 800 });
  // Live metrics arrive once per second.
  await page.waitForTimeout(2500);
  await page.screenshot({ path: `${directory}/${name}.png` });
}
await browser.close();
