// Visits every page of the navigation and makes each of its choices, in light and dark, on a desk and on a phone:
//
//     VELODROME_SCREENSHOTS=FOLDER node tests/tour.mjs http://127.0.0.1:8080
//
// It changes nothing on the node.
import assert from "node:assert/strict";
import { check, finish, open } from "./browser.mjs";
import { LOOKS, watch } from "./looks.mjs";

const fileName = (text) => text.toLowerCase().replace(/\W+/g, "-");

async function tour(page, look) {
  const judge = await watch(page, look);
  await open(page, "");
  const links = page.getByRole("navigation", { name: "Pages" }).getByRole("link");
  await links.first().waitFor();
  const flaws = [];
  for (const [name, url] of await links.evaluateAll((all) => all.map((link) => [link.text, link.href]))) {
    await page.goto(url);
    flaws.push(...(await judge(fileName(name))));
    const choices = page.locator("main label:has([type=radio])");
    for (const text of await choices.filter({ hasNot: page.locator(":checked") }).allTextContents()) {
      const choice = choices.getByText(text, { exact: true }).first();
      // An earlier choice may have taken it away.
      if (!(await choice.isVisible())) continue;
      await choice.click();
      flaws.push(...(await judge(fileName(`${name} ${text}`))));
    }
  }
  assert.deepEqual(flaws, []);
}

await Promise.all(
  LOOKS.map((look) => check(`every page at ${look.name}`, (page) => tour(page, look), look.options)),
);
await finish();
