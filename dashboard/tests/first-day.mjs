// Onboarding on an empty, password-protected node: connecting a client, then browsing the metric history.
//
//     VELODROME_API_KEY=PASSWORD node tests/first-day.mjs http://127.0.0.1:8080
import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { api, check, finish, open, see } from "./browser.mjs";
import { DISPLAYS, watchLayout } from "./layout.mjs";

const onEachDisplay = (name, body) =>
  Promise.all(
    DISPLAYS.map((display) =>
      check(
        `${name} at ${display.name}`,
        async (page) => body(page, await watchLayout(page, display)),
        display.options,
      ),
    ),
  );
const follow = (page, name) => page.getByRole("link", { name, exact: true }).click();

await onEachDisplay("a fresh node shows how to connect", async (page, findLayoutIssues) => {
  await open(page, "");
  await see(page, "Clients must authenticate");
  assert.deepEqual(await findLayoutIssues("fresh"), []);
});

await check("the examples work, and charts replace them", async (page) => {
  await open(page, "");
  const example = (name) => page.getByRole("figure", { name }).locator("pre").textContent();
  const [cli, curl, python] = await Promise.all(["redis-cli", "curl", "redis-py"].map(example));
  const run = (line) => String(execSync(line.replace("PASSWORD", process.env.VELODROME_API_KEY)));
  assert.match(run(cli), /OK/);
  assert.match(run(curl), /success/);
  assert.match(run(`redis-cli -u ${python.match(/"redis:.*"/)} GET greeting`), /hello/);
  await see(page, /^now, /);
  await follow(page, "Connect a client");
  await see(page, "redis-py");
});

await check("a pinned time survives a reload and carries over to the Shards page", async (page) => {
  await open(page, "");
  await follow(page, "Pin this time");
  const pinned = await page.getByText(/^at .*\d\d:\d\d:\d\d$/).textContent();
  await page.reload();
  await see(page, pinned);
  await follow(page, "Shards");
  await see(page, /Mean time that requests were queued/);
  await see(page, pinned);
  await follow(page, "Back to live");
  await see(page, /^now, /);
  await page.getByRole("slider").click();
  await page.waitForURL(/at=/);
  await open(page, "?at=2001-01-01T03:00Z");
  await see(page, /^no data for/);
  await open(page, "cores?at=soon&last=-1&metric=toString");
  await see(page, /^now, /);
});

await onEachDisplay("an overnight peak is visible in the 24 h view", async (page, findLayoutIssues) => {
  // Synthesise a day of history by repeating the node's first minute.
  const [first] = (await (await api(page, "GET", "/history/day")).json()).minutes;
  const minutes = Array.from({ length: 1440 }, (_, i) => {
    const ops = Math.round(20_000 + 10_000 * Math.sin(i / 200));
    const cores = { ...first.peak.cores, queuedUs: [5, i === 500 ? 7000 : 5] };
    const peak = {
      ...first.peak,
      atMs: first.peak.atMs - (1439 - i) * 60_000,
      ops: i === 500 ? 99_000 : ops * 1.2,
      cores,
    };
    return { ...first, seconds: 60, ops: ops * 60, peak };
  });
  await page.route("**/history/day*", (route) => route.fulfill({ json: { minutes } }));
  await open(page, `?last=1440&at=${new Date(minutes[500].peak.atMs - 20_000).toISOString()}`);
  await see(page, /^99.0.k\/s$/);
  assert.deepEqual(await findLayoutIssues("day"), []);
  await follow(page, "Shards");
  await page.getByRole("cell", { name: /^7.00.ms$/ }).waitFor();
  assert.deepEqual(await findLayoutIssues("day-shards"), []);
});

await finish();
