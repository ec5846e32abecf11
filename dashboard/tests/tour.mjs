// Checks the layout of every page and each of its tabs, in light and dark themes, at desktop and phone widths:
//
//     VELODROME_SCREENSHOTS=DIRECTORY node tests/tour.mjs http://127.0.0.1:8080
//
// It changes nothing on the node.
import assert from "node:assert/strict";
import { check, finish, open } from "./browser.mjs";
import { DISPLAYS, watchLayout } from "./layout.mjs";

const fileName = (text) => text.toLowerCase().replace(/\W+/g, "-");

async function tour(page, display) {
  const findLayoutIssues = await watchLayout(page, display);
  await open(page, "");
  const links = page.getByRole("navigation", { name: "Pages" }).getByRole("link");
  await links.first().waitFor();
  const issues = [];
  for (const [name, url] of await links.evaluateAll((all) => all.map((link) => [link.text, link.href]))) {
    await page.goto(url);
    issues.push(...(await findLayoutIssues(fileName(name))));
    const choices = page.locator("main label:has([type=radio])");
    for (const text of await choices.filter({ hasNot: page.locator(":checked") }).allTextContents()) {
      const choice = choices.getByText(text, { exact: true }).first();
      // An earlier choice may have hidden it.
      if (!(await choice.isVisible())) continue;
      await choice.click();
      issues.push(...(await findLayoutIssues(fileName(`${name} ${text}`))));
    }
  }
  assert.deepEqual(issues, []);
}

await Promise.all(
  DISPLAYS.map((display) =>
    check(`every page at ${display.name}`, (page) => tour(page, display), display.options),
  ),
);
await finish();
