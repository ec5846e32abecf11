// Uses the dashboard of a running node as a person would, in Chromium:
//
//     npm run check -- http://127.0.0.1:8080
//
// Writes and deletes only keys that start with "dashboard-check:" or "test:", and the empty name in database 9 if it is
// free. If the node asks for an API key, give one of role admin in VELODROME_API_KEY.
// CHROMIUM names the browser, if it is not /usr/bin/chromium.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { connect } from "node:net";
import { api, base, check, click, command, controls, finish, open, put, see, used } from "./browser.mjs";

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
];

await check("a node with a key shows charts", async (page) => {
  await put(page, `${FOLDER}first`, "x");
  await open(page, "");
  await see(page, "Hit ratio");
});

await check("reads give a curve of hits, by memory and by items", async (page) => {
  await command(page, "MGET", ...Array(200).fill(`${FOLDER}first`));
  await open(page, "sizes");
  await see(page, /^today: .* hits$/);
  await page.getByRole("cell", { name: FOLDER }).waitFor();
  for (const unit of ["Items", "Memory"])
    await page.getByRole("group", { name: "Size" }).getByText(unit).click();
  await page.getByRole("img", { name: "Hit ratio by size" }).hover({ position: { x: 5, y: 50 } });
  await see(page, /B: .* hits$/);
});

for (const path of PAGES) {
  const looks = ["light", "dark"].map((colorScheme) => {
    const look = async (page) => {
      await open(page, path);
      await page.getByText("live", { exact: true }).waitFor();
      await page.waitForFunction(() => document.querySelector("main")?.children.length > 1);
      await page.evaluate(axe);
      const { violations } = await page.evaluate(() => window.axe.run());
      const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
      if (serious.length > 0)
        throw new Error(serious.map((v) => `${v.id}: ${v.help}\n  ${v.nodes[0].html}`).join("\n"));
    };
    // The page's policy would refuse axe. All other checks run under it.
    return check(`/ui/${path} is accessible in ${colorScheme}`, look, { colorScheme, bypassCSP: true });
  });
  const narrow = async (page) => {
    await open(page, path);
    await page.getByText("live", { exact: true }).waitFor();
    const over = await page.evaluate(() => {
      const main = document.querySelector("main");
      return main.scrollWidth - main.clientWidth;
    });
    if (over > 0) throw new Error(`The page is ${over} px wider than the screen.`);
  };
  const phone = { viewport: { width: 400, height: 800 } };
  await Promise.all([...looks, check(`/ui/${path} fits a phone`, narrow, phone)]);
}

await check("the dashboard shows live figures", async (page) => {
  await open(page, "");
  await see(page, /^now, \d\d:\d\d:\d\d$/);
  const time = await page.getByText(/^now, /).textContent();
  await page.waitForFunction((old) => !document.body.textContent.includes(old), time);
});

await check("pages open by keyboard and the address keeps the view", async (page) => {
  await open(page, "");
  await see(page, "Latency by command");
  await page.keyboard.press("2");
  await see(page, /How long requests waited/);
  await page.getByRole("group", { name: "Measure" }).getByText("CPU").click();
  await page.waitForURL("**/ui/cores?metric=cpu");
  await page.reload();
  await see(page, /How busy each core was/);
  await page.keyboard.press("g");
  await page.keyboard.press("c");
  await page.waitForURL("**/ui/cluster");
});

await check("the console runs commands and says what they cost", async (page) => {
  await open(page, "test");
  const prompt = page.locator("#prompt");
  await prompt.fill(`SET ${FOLDER}console "two words" EX 600`);
  await prompt.press("Enter");
  await see(page, "OK");
  await prompt.fill(`GET ${FOLDER}console`);
  await prompt.press("Enter");
  await see(page, '"two words"');
  await see(page, /^ran .*s$/);
  await prompt.press("ArrowUp");
  if ((await prompt.inputValue()) !== `GET ${FOLDER}console`)
    throw new Error("The history does not have the last line.");
});

await check("a dangerous command asks first, and Cancel means no", async (page) => {
  await open(page, "test");
  await put(page, `${FOLDER}precious`, "1");
  await page.locator("#prompt").fill("FLUSHALL");
  await page.locator("#prompt").press("Enter");
  await see(page, /removes every key of every database/);
  await page.getByRole("button", { name: "Cancel" }).click();
  await see(page, "Not run.");
  const found = await api(page, "GET", `/cache/${encodeURIComponent(`${FOLDER}precious`)}`);
  if (!found.ok()) throw new Error("The key is gone.");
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
  await check("the page asks for an API key", logIn, { expected: /401/ });
}

await import("./keys.mjs");

await check("the forms run their commands", async (page) => {
  await open(page, "test");
  await page.getByLabel("Key", { exact: true }).fill(`${FOLDER}form`);
  await page.getByLabel("Value", { exact: true }).fill("41");
  await page.getByLabel("Expires after").fill("5 min");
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

await check("a busy client is found, slowed down and disconnected", async (page) => {
  const { respPort } = await (await api(page, "GET", "/node")).json();
  const client = connect(respPort, new URL(base).hostname);
  client.write("CLIENT SETNAME dashboard-check\r\n");
  const asking = setInterval(() => client.resume().write(`GET ${FOLDER}hammered\r\n`), 50);
  const ended = new Promise((resolve) => client.on("close", resolve).on("error", resolve));
  await open(page, "clients");
  await page.getByRole("searchbox").fill("dashboard-check");
  await page.getByRole("cell", { name: `${FOLDER}hammered` }).waitFor();
  await click(page, /^Inspect/);
  await page.getByLabel("commands a second").fill("5");
  await click(page, "Slow down");
  await see(page, "Slowed down to 5/s");
  await click(page, "Lift the limit");
  await page.getByLabel("commands a second").waitFor();
  await click(page, "Disconnect");
  await ended;
  clearInterval(asking);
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
  await click(page, "took");
  await click(page, "Clear the log");
  await see(page, /No command was slow/);
});

await check("a setting is changed, and back", async (page) => {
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

await check("charts, tables, colours and help answer to clicks", async (page) => {
  await open(page, "");
  await page.locator("main summary").first().click();
  for (const minutes of [1, 15]) await page.getByText(`${minutes} min`, { exact: true }).click();
  await page.waitForURL(/last=.*15/);
  await command(page, "PING");
  await click(page, "calls");
  await click(page, "Reset");
  await click(page, /^Colours/);
  await click(page, "?");
  await see(page, "Keyboard");
  await click(page, "Close");
  await command(page, "SET", `${FOLDER}choices`, '{"a":1}', "EX", "600");
  for (const path of [...PAGES, `keys?key=${FOLDER}choices`]) {
    await open(page, path);
    await see(page, "live");
    await page.waitForFunction(() => document.querySelector("main")?.children.length > 1);
    if (path.includes("?key=")) await see(page, "Edit");
    const choices = await page.locator("input[type=radio]").all();
    // Of each group one is chosen already, until another one is.
    for (const choice of [...choices, ...choices]) await choice.check({ force: true });
  }
});

await check("no button or field is left that nobody has tried", async (page) => {
  // Headings sort all tables alike, and the frame of the page is the same everywhere.
  await open(page, "nothing");
  await see(page, "live");
  const names = (await controls(page)).map((control) => control.replace(/^\S+ /, ""));
  const forgotten = new Set();
  await put(page, `${FOLDER}tried`, "x");
  for (const path of [...PAGES, `keys?key=${FOLDER}tried`]) {
    await open(page, path);
    await see(page, "live");
    await page.waitForFunction(() => document.querySelector("main")?.children.length > 1);
    if (path.includes("?key=")) await see(page, "Edit");
    const headings = await page.locator("th button").allTextContents();
    for (const control of await controls(page)) {
      const [, , name] = control.split(" ");
      if (
        !used.has(control) &&
        !names.includes(control.replace(/^\S+ /, "")) &&
        !headings.some((it) => it.startsWith(name))
      )
        forgotten.add(control);
    }
  }
  if (forgotten.size > 0) throw new Error(`Nobody has tried ${[...forgotten].join(", ")}`);
});

await finish();
