// End-to-end tests of a running node's dashboard, in Chromium:
//
//     npm run check -- http://127.0.0.1:8080
//
// They write and delete only keys that start with "dashboard-check:" or "test:", and the empty key in database 9 if it
// does not exist. If the node requires an API key, set VELODROME_API_KEY to one with the admin role. Set CHROMIUM if
// the browser is not /usr/bin/chromium.
import { deepEqual, equal, ok } from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { connect } from "node:net";
import {
  api,
  base,
  check,
  click,
  command,
  controls,
  enter,
  eventually,
  finish,
  open,
  put,
  see,
  used,
} from "./browser.mjs";

const axe = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");
const FOLDER = "dashboard-check:";
const PAGES = [
  "",
  "cores",
  "keys",
  "keys?tab=hot",
  "keys?tab=big",
  "keys?tab=memory",
  "cluster",
  "test",
  "clients",
  "slow-log",
  "configuration",
  "sizes",
  "queues",
];

await check("a node with a key shows charts", async (page) => {
  await put(page, `${FOLDER}first`, "x");
  await open(page, "");
  await see(page, "Hit ratio");
});

await check("reads produce a hit-ratio curve, by memory and by items", async (page) => {
  await command(page, "MGET", ...Array(200).fill(`${FOLDER}first`));
  await open(page, "sizes");
  await see(page, /^current: .* hits$/);
  await page.getByRole("cell", { name: FOLDER }).waitFor();
  for (const unit of ["Items", "Memory"])
    await page.getByRole("group", { name: "Size" }).getByText(unit).click();
  await page.getByRole("img", { name: "Hit ratio by size" }).hover({ position: { x: 5, y: 50 } });
  await see(page, /B: .* hits$/);
});

for (const path of PAGES) {
  const accessibilityChecks = ["light", "dark"].map((colorScheme) => {
    const audit = async (page) => {
      await open(page, path);
      await page.getByText("live", { exact: true }).waitFor();
      await page.waitForFunction(() => document.querySelector("main")?.children.length > 1);
      await page.evaluate(axe);
      const { violations } = await page.evaluate(() => window.axe.run());
      const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
      if (serious.length > 0)
        throw new Error(serious.map((v) => `${v.id}: ${v.help}\n  ${v.nodes[0].html}`).join("\n"));
    };
    // The content security policy would block axe. The other tests run with it enforced.
    return check(`/ui/${path} is accessible in ${colorScheme}`, audit, { colorScheme, bypassCSP: true });
  });
  const narrow = async (page) => {
    await open(page, path);
    await page.getByText("live", { exact: true }).waitFor();
    const overflowPx = await page.evaluate(() => {
      const main = document.querySelector("main");
      return main.scrollWidth - main.clientWidth;
    });
    if (overflowPx > 0) throw new Error(`The page is ${overflowPx} px wider than the screen.`);
  };
  const phone = { viewport: { width: 400, height: 800 } };
  await Promise.all([...accessibilityChecks, check(`/ui/${path} fits a phone`, narrow, phone)]);
}

await check("the overview shows live metrics", async (page) => {
  await open(page, "");
  await see(page, /^now, \d\d:\d\d:\d\d$/);
  const time = await page.getByText(/^now, /).textContent();
  await page.waitForFunction((old) => !document.body.textContent.includes(old), time);
});

await check("pages open by keyboard and the URL stores the view", async (page) => {
  await open(page, "");
  await see(page, "Latency by command");
  await page.keyboard.press("2");
  await see(page, /Mean time that requests were queued/);
  await page.getByRole("group", { name: "Metric" }).getByText("CPU").click();
  await page.waitForURL("**/ui/cores?metric=cpu");
  await page.reload();
  await see(page, /CPU utilisation of each shard/);
  await page.keyboard.press("g");
  await page.keyboard.press("c");
  await page.waitForURL("**/ui/cluster");
});

await check("the console runs commands and shows their timing", async (page) => {
  await open(page, "test");
  const prompt = page.locator("#prompt");
  await prompt.fill(`SET ${FOLDER}console "two words" EX 600`);
  await prompt.press("Enter");
  await see(page, "OK");
  await prompt.fill(`GET ${FOLDER}console`);
  await prompt.press("Enter");
  await see(page, '"two words"');
  await see(page, /^executed .*s$/);
  await prompt.press("ArrowUp");
  if ((await prompt.inputValue()) !== `GET ${FOLDER}console`)
    throw new Error("The last command is missing from the history.");
});

await check("a dangerous command requires confirmation, and Cancel aborts it", async (page) => {
  await open(page, "test");
  await put(page, `${FOLDER}precious`, "1");
  await page.locator("#prompt").fill("FLUSHALL");
  await page.locator("#prompt").press("Enter");
  await see(page, /deletes every key in every database/);
  await page.getByRole("button", { name: "Cancel" }).click();
  await see(page, "Cancelled.");
  const found = await api(page, "GET", `/cache/${encodeURIComponent(`${FOLDER}precious`)}`);
  if (!found.ok()) throw new Error("The key was deleted.");
});

await check("a transaction in the console runs only at EXEC", async (page) => {
  await open(page, "test");
  await put(page, `${FOLDER}queued`, "1");
  for (const line of [
    "MULTI",
    `DEL ${FOLDER}queued`,
    "DISCARD",
    "MULTI",
    `INCRBY ${FOLDER}queued 76`,
    "EXEC",
  ]) {
    await page.locator("#prompt").fill(line);
    await page.locator("#prompt").press("Enter");
  }
  await see(page, "1) (integer) 77");
});

await check("pasted lines are separate commands, and a blocked one is stopped", async (page) => {
  const [a, b, jobs] = ["a", "b", "jobs"].map((name) => `${FOLDER}pasted:${name}`);
  await command(page, "SET", b, "kept", "EX", "600");
  await open(page, "test");
  await enter(page.locator("#prompt"), `DEL ${a}\nGET ${b}\nBLPOP ${jobs} 0\nDEL ${b}`);
  await see(page, "Running… 1 more will run afterwards.");
  const isBlocked = async () => (await (await api(page, "GET", "/queues")).text()).includes(jobs);
  await eventually(page, async () => equal(await isBlocked(), true));
  await click(page, "Stop");
  await see(page, "Not run.");
  await eventually(page, async () => equal(await isBlocked(), false));
  await enter(page.locator("#prompt"), `GETDEL ${b}`);
  const outputs = page.getByRole("log").locator("pre");
  await outputs.nth(2).waitFor();
  deepEqual(await outputs.allTextContents(), ["(integer) 0", '"kept"', '"kept"']);
});

await check("a key is created, and an existing one is kept", async (page) => {
  await command(page, "DEL", `${FOLDER}created`);
  for (const [type, outcome] of [
    ["list", "1 of 1 element"],
    ["string", "This key already exists."],
  ]) {
    await open(page, "keys");
    await click(page, "New key…");
    await page.getByRole("dialog").getByLabel("Name").fill(`${FOLDER}created`);
    await page.getByRole("dialog").getByLabel("Type").selectOption(type);
    await page.getByRole("dialog").getByRole("textbox", { name: "Value" }).fill("job");
    await click(page, "Create");
    await see(page, outcome);
  }
  await open(page, "queues");
  await page.getByRole("searchbox").fill(`${FOLDER}created`);
  await page.getByRole("cell", { name: `${FOLDER}created` }).waitFor();
  await command(page, "DEL", `${FOLDER}created`);
});

await check("a key is located", async (page) => {
  await open(page, "cluster");
  await page.getByLabel("Key to locate").fill("greeting");
  await page.getByRole("button", { name: "Locate" }).click();
  await page.getByRole("listitem").filter({ hasText: "slot 12714" }).waitFor();
});

if (process.env.VELODROME_API_KEY) {
  const logIn = async (page) => {
    await page.context().clearCookies();
    await open(page, "");
    await page.getByRole("textbox", { name: "API key" }).fill("wrong");
    await page.getByRole("button", { name: "Log in" }).click();
    await page.getByRole("alert").filter({ hasText: /./ }).waitFor();
    await page.getByRole("textbox", { name: "API key" }).fill(process.env.VELODROME_API_KEY);
    await page.getByRole("button", { name: "Log in" }).click();
    await see(page, /^now, /);
  };
  await check("the page prompts for an API key", logIn, { expected: /401/ });
}

await import("./keys.mjs");

await check("the forms run their commands", async (page) => {
  await open(page, "test");
  await page.getByLabel("Key", { exact: true }).fill(`${FOLDER}form`);
  await page.getByLabel("Value", { exact: true }).fill("41");
  await page.getByLabel("TTL").fill("5 min");
  const printed = page.getByRole("log");
  for (const [name, shown] of [
    ["Set", "OK"],
    ["Incr", "42"],
    ["Get", '"42"'],
    ["Locate", /^slot \d+, /],
    ["Delete", "1"],
  ]) {
    await page.getByRole("button", { name, exact: true }).click();
    await printed.getByText(shown).last().waitFor();
  }
  await click(page, /Insert 100/);
  await see(page, /test:1 to test:100/);
  await page.locator("#prompt").fill("GETRAN");
  await click(page, "GETRANGE");
  await page.locator("#prompt").fill("PING");
  await click(page, "Run");
  await see(page, "PONG");
});

await check("a busy client is found, throttled and disconnected", async (page) => {
  const { respPort } = await (await api(page, "GET", "/node")).json();
  const client = connect(respPort, new URL(base).hostname);
  client.write("CLIENT SETNAME dashboard-check\r\n");
  const traffic = setInterval(() => client.resume().write(`GET ${FOLDER}hammered\r\n`), 50);
  const ended = new Promise((resolve) => client.on("close", resolve).on("error", resolve));
  await open(page, "clients");
  await page.getByRole("searchbox").fill("dashboard-check");
  await page.getByRole("cell", { name: `${FOLDER}hammered` }).waitFor();
  await click(page, /^Inspect/);
  await page.getByLabel("commands per second").fill("5");
  await click(page, "Throttle");
  await see(page, "Throttled to 5/s");
  await click(page, "Remove limit");
  await page.getByLabel("commands per second").waitFor();
  await click(page, "Disconnect");
  await ended;
  clearInterval(traffic);
  await see(page, "No client");
});

await check("slow commands are listed and cleared", async (page) => {
  const setting = "slowlog-log-slower-than";
  await command(page, "CONFIG", "SET", setting, "0");
  await command(page, "SET", `${FOLDER}slow`, "x", "EX", "60");
  await command(page, "CONFIG", "SET", setting, "10000");
  await open(page, "slow-log");
  await page.getByRole("searchbox").fill(`${FOLDER}slow`);
  await see(page, `SET ${FOLDER}slow x EX 60`);
  await click(page, "duration");
  await click(page, "Reset slow log");
  await see(page, /The slow log is empty/);
});

await check("long names and narrow windows hide nothing", async (page) => {
  const { respPort } = await (await api(page, "GET", "/node")).json();
  const name = "n".repeat(100);
  const client = connect(respPort, new URL(base).hostname).resume();
  const threshold = (us) => `CONFIG SET slowlog-log-slower-than ${us}`;
  const lines = [`CLIENT SETNAME ${name}`, threshold(0), `BLPOP ${FOLDER}${name} 0.01`, threshold(10000)];
  client.write(`${lines.join("\r\n")}\r\nBLPOP ${FOLDER}${name} 0\r\n`);
  for (const [path, text] of [
    ["clients", "Inspect"],
    ["slow-log", /^[\d.]+:\d+$/],
    ["queues", "steady"],
  ]) {
    await open(page, `${path}?filter=${name}`);
    for (const width of [1280, 390]) {
      await page.setViewportSize({ width, height: 800 });
      const element = page.getByRole("table").getByText(text).first();
      await element.waitFor();
      const box = await element.boundingBox();
      ok(box.x + box.width <= width, `${text} has left ${path} at ${width} px`);
    }
  }
  client.destroy();
});

await check("a setting is changed and restored", async (page) => {
  await open(page, "configuration");
  await page.getByRole("searchbox").fill("slowlog-max-len");
  const value = page.getByRole("textbox", { name: "slowlog-max-len" });
  await click(page, "Change slowlog-max-len");
  const before = await value.inputValue();
  for (const next of ["77", before]) {
    await value.fill(next);
    await click(page, "Save");
    await page.getByText(next, { exact: true }).first().waitFor();
    await click(page, "Change slowlog-max-len");
  }
  await click(page, "Cancel");
});

await check("charts, tables, theme and help respond to clicks", async (page) => {
  await open(page, "");
  await page.locator("main summary").first().click();
  for (const minutes of [1, 15]) await page.getByText(`${minutes} min`, { exact: true }).click();
  await page.waitForURL(/last=.*15/);
  await command(page, "PING");
  await click(page, "calls");
  await click(page, "Reset");
  await click(page, /^Theme/);
  await click(page, "?");
  await see(page, "Keyboard shortcuts");
  await click(page, "Close");
  await command(page, "SET", `${FOLDER}choices`, '{"a":1}', "EX", "600");
  for (const path of [...PAGES, `keys?key=${FOLDER}choices`]) {
    await open(page, path);
    await see(page, "live");
    await page.waitForFunction(() => document.querySelector("main")?.children.length > 1);
    if (path.includes("?key=")) await see(page, "Edit");
    const choices = await page.locator("input[type=radio]").all();
    // Two passes, because the initially checked option of a group can be clicked only after another one.
    for (const choice of [...choices, ...choices]) await choice.check({ force: true });
  }
});

await check("every button and field is covered by a test", async (page) => {
  // Column headings behave the same in all tables, and the shell's controls are the same on all pages.
  await open(page, "nothing");
  await see(page, "live");
  const shellControls = (await controls(page)).map((control) => control.replace(/^\S+ /, ""));
  const untested = new Set();
  await put(page, `${FOLDER}tried`, "x");
  for (const path of [...PAGES, `keys?key=${FOLDER}tried`]) {
    await open(page, path);
    await see(page, "live");
    await page.waitForFunction(() => document.querySelector("main")?.children.length > 1);
    if (path.includes("?key=")) await see(page, "Edit");
    // A table may appear between these two reads.
    const found = await controls(page);
    const headings = await page.locator("th button").allTextContents();
    for (const control of found) {
      const [, , name] = control.split(" ");
      if (
        !used.has(control) &&
        !shellControls.includes(control.replace(/^\S+ /, "")) &&
        !headings.some((it) => it.startsWith(name))
      )
        untested.add(control);
    }
  }
  if (untested.size > 0) throw new Error(`No test uses ${[...untested].join(", ")}`);
});

await finish();
