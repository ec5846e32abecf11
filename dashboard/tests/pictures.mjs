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
const PAGES = { sizes: "sizes", clients: "clients", dashboard: "?last=1" };

mkdirSync(folder, { recursive: true });
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  args: ["--no-sandbox"],
});
const page = await browser.newPage({ colorScheme: "light" });
for (const [name, path] of Object.entries(PAGES)) {
  await page.goto(`${base}/ui/${path}`);
  await page.setViewportSize({ width: 1280, height: name === "clients" ? 340 : 800 });
  // Live figures arrive each second.
  await page.waitForTimeout(2500);
  await page.screenshot({ path: `${folder}/${name}.png` });
}
await browser.close();
