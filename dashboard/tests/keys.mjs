// Tests of the Keys page. check.mjs imports them.
import { deepEqual, equal, ok } from "node:assert/strict";
import { createRequire } from "node:module";
import { api, check, click, command, enter, open, put, see } from "./browser.mjs";

const FOLDER = "dashboard-check:";

/** A folder or key in the tree. Folder names are preceded by a disclosure marker. */
const treeRow = (page, name) =>
  page
    .getByRole("list", { name: "Keys by folder" })
    .getByRole("button", { name: new RegExp(`^(\\S )?${name}$`) });

const edit = async (page) => {
  const key = `${FOLDER}edited`;
  await put(page, key, '{"a":1}');
  await open(page, `keys?key=${encodeURIComponent(key)}`);
  await see(page, '"a": 1');
  await page.getByRole("button", { name: "Edit" }).click();
  await page.getByRole("textbox", { name: "Value" }).fill('{ "a": 2 }');
  await page.getByRole("button", { name: "Save" }).click();
  await see(page, '"a": 2');

  await page.getByRole("button", { name: "Edit" }).click();
  await page.getByRole("textbox", { name: "Value" }).fill('{ "a": 3 }');
  await put(page, key, '{"theirs":true}');
  await page.getByRole("button", { name: "Save" }).click();
  await see(page, /Another client changed this value/);
  await see(page, '"theirs": true');
  await page.getByRole("button", { name: "Overwrite with mine" }).click();
  await see(page, '"a": 3');

  await page.getByRole("button", { name: "Edit" }).click();
  await api(page, "DELETE", `/cache/${encodeURIComponent(key)}`);
  await page.getByRole("button", { name: "Save" }).click();
  await see(page, /deleted or expired while you were editing/);
  await page.getByRole("button", { name: "Recreate the key" }).click();
  await see(page, '"a": 3');
};
// The browser reports the missing key as an error.
await check("a value is edited, and a conflict shows both sides", edit, { expected: /404/ });

await check("a JSON document is a tree that follows its changes", async (page) => {
  const key = `${FOLDER}document`;
  await command(page, "JSON.SET", key, "$", '{"id":12345678901234567890,"user":{"name":"Zoë"}}');
  await open(page, `keys?key=${encodeURIComponent(key)}`);
  await see(page, '"id": 12345678901234567890');
  await page.getByText("{1 member}").click();
  await see(page, '"name": "Zoë"');
  await command(page, "JSON.SET", key, "$.user.age", "30");
  await see(page, '"age": 30');
  await page.getByText("Text", { exact: true }).click();
  await see(page, '"user": {');
  await page.goto("about:blank");
  await command(page, "UNLINK", key);
});

await check("a key's TTL is changed and removed", async (page) => {
  const key = `${FOLDER}expiring`;
  await put(page, key, "x");
  await open(page, `keys?key=${encodeURIComponent(key)}`);
  await enter(page.getByLabel("New TTL"), "1 h 30");
  await page.getByRole("alert").getByText("Enter a duration").waitFor();
  await page.getByLabel("New TTL").fill("5 hours");
  await page.getByRole("button", { name: "Set", exact: true }).click();
  await see(page, /Expires in (5|4).h/);
  await page.getByRole("button", { name: "Remove TTL" }).click();
  await see(page, "Never expires");
});

await check("a folder is deleted after a dry run", async (page) => {
  await Promise.all(Array.from({ length: 40 }, (_, i) => put(page, `${FOLDER}folder:${i}`, "x")));
  await open(page, `keys?folder=${encodeURIComponent(FOLDER)}`);
  await page.getByRole("button", { name: `Delete ${FOLDER}`, exact: true }).click();
  await see(page, /This deletes \d+ keys/);
  await page.getByRole("button", { name: /^Delete \d+ keys/ }).click();
  await see(page, /^Deleted \d+ keys/);
  await page.getByRole("button", { name: "Close" }).click();
  const left = await (await api(page, "GET", `/keys?pattern=${encodeURIComponent(`${FOLDER}*`)}`)).json();
  if (left.totalCount !== 0) throw new Error(`${left.totalCount} keys are left.`);
});

await check("a search finds more than one page of keys", async (page) => {
  const names = Array.from({ length: 1200 }, (_, i) => [`${FOLDER}many:${i}`, "x"]);
  await command(page, "MSET", ...names.flat());
  await open(page, "keys");
  await page.getByRole("searchbox").fill(`${FOLDER}many:*`);
  const rows = page.getByRole("list", { name: "Keys that match" });
  await rows.getByRole("button").first().waitFor();
  // Scrolling loads more results.
  const height = () => rows.evaluate((list) => list.parentElement.scrollTo(0, 1e9) ?? list.clientHeight);
  while ((await height()) < 1200 * 24) await page.waitForTimeout(50);
  await rows.getByRole("button").last().click();
  await page
    .getByRole("region", { name: "Selected key" })
    .getByText("never expires", { exact: false })
    .waitFor();
  await click(page, "Close this key");
  await click(page, "Delete all…");
  await see(page, /This deletes 1.?200 keys/);
  await click(page, /^Delete 1/);
  await see(page, /^Deleted 1.?200 keys/);
  await click(page, "Close");
});

await check("the tree lists the largest keys, and opens folders", async (page) => {
  const small = Array.from({ length: 1100 }, (_, i) => [`${FOLDER}tree:a${i}`, "x"]);
  await command(page, "MSET", ...small.flat(), `${FOLDER}tree:zebra`, "x".repeat(5000));
  await open(page, "keys");
  const row = (name) => treeRow(page, name);
  await row(FOLDER).click();
  await row("tree:").click();
  await row("zebra").click();
  await click(page, "Delete key…");
  await page.getByRole("dialog").getByRole("button", { name: "Delete" }).click();
  const end = page.getByText("smaller entries omitted; search to find them");
  const tree = page.getByRole("list", { name: "Keys by folder" });
  while ((await end.count()) === 0) await tree.evaluate((list) => list.parentElement.scrollBy(0, 300));
  await command(page, "UNLINK", ...small.map(([name]) => name));
});

await check("keys of other databases can be read and changed", async (page) => {
  const run = (...args) => api(page, "POST", "/command", { args, db: 3 });
  await run("SET", `${FOLDER}third`, "of database 3", "EX", "600");
  await open(page, "keys");
  await page.getByRole("combobox", { name: "Database" }).selectOption("3");
  await treeRow(page, FOLDER).click();
  await treeRow(page, "third").click();
  await see(page, "of database 3");
  await click(page, "Edit");
  await page.getByRole("textbox", { name: "Value" }).fill("changed");
  await click(page, "Save");
  await page.getByRole("textbox", { name: "Value" }).waitFor({ state: "detached" });
  await see(page, "changed");
  const { reply } = await (await run("GET", `${FOLDER}third`)).json();
  if (reply.value !== "changed") throw new Error(`Database 3 has ${JSON.stringify(reply)}.`);
  await click(page, "Delete key…");
  await click(page, "Cancel");
  await run("UNLINK", `${FOLDER}third`);
});

/** Runs a command in a database. Arguments and replies are binary strings. */
async function runIn(page, db, ...args) {
  const commands = [args.map((arg) => btoa(arg))];
  const { replies } = await (await api(page, "POST", `/commands/base64?db=${db}`, { commands })).json();
  ok(!replies[0]?.error, replies[0]?.error);
  const decoded = (reply) => reply?.map?.(decoded) ?? (typeof reply === "string" ? atob(reply) : reply);
  return decoded(replies[0]);
}

/** A test with exclusive use of the prefix in databases 9 and 10. Its `run` runs a command in database 9. */
function checkIsolated(name, body, options) {
  const runAndCleanUp = async (page) => {
    try {
      await body(page, (...args) => runIn(page, 9, ...args));
    } finally {
      await page.goto("about:blank");
      for (const db of [9, 10]) await api(page, "POST", `/keys/delete?db=${db}`, { pattern: `${FOLDER}*` });
    }
  };
  return check(name, runAndCleanUp, { permissions: ["clipboard-read", "clipboard-write"], ...options });
}

const KEY = `${FOLDER}key`;
const visit = (page, view) => open(page, `keys?${new URLSearchParams({ db: 9, ...view })}`);
const button = (within, name) => within.getByRole("button", { name, exact: true });
const cell = (page, name) => page.getByRole("cell", { name, exact: true });
const closed = (page) => page.locator("dialog").first().waitFor({ state: "detached" });
const find = (page, text) =>
  page.getByRole("region", { name: "Selected key" }).getByRole("searchbox").fill(text);
const numbers = (length) => Array.from({ length }, (_, i) => i);

/** Opens a form, fills it in and saves it. Waits for it to close, or for `expectedError`. */
async function save(page, opener, fields, expectedError) {
  await button(page, opener).click();
  for (const [name, text] of Object.entries(fields)) await page.getByRole("textbox", { name }).fill(text);
  await click(page, "Save");
  if (expectedError) {
    await see(page, expectedError);
    await click(page, "Cancel");
  }
  await button(page, "Save").waitFor({ state: "detached" });
}

async function remove(page, name) {
  await button(page, name).click();
  await click(page.getByRole("dialog"), /^Delete/);
  await button(page, "Delete").click();
  await closed(page);
}

async function copied(page, what) {
  await button(page, `Copy ${what}`).click();
  await see(button(page, `Copy ${what}`), "Copied");
  return page.evaluate(() => navigator.clipboard.readText());
}

async function exported(page, opener, outcome) {
  await click(page, opener);
  const [download] = await Promise.all([page.waitForEvent("download"), click(page, "Download")]);
  await see(page, outcome);
  await button(page, "Close").click();
  return download.path();
}

async function importFile(page, file, outcome) {
  await page.getByLabel("Exported file").setInputFiles(file);
  await button(page, "Import").click();
  await see(page, outcome);
}

await checkIsolated("binary key names are distinguished, copied, found and deleted", async (page, run) => {
  await run("MSET", `${FOLDER}\xff:\0`, "\xfe\r\n", `${FOLDER}\xfe:\0`, "twin");
  await visit(page, { folder: FOLDER });
  await treeRow(page, "\\\\xff:").click();
  await treeRow(page, "\\\\x00").click();
  await see(page, "fe 0d 0a");
  await page.reload();
  equal(await copied(page, "name"), `${FOLDER}\\xff:\\x00`);
  await page.evaluate(() => {
    // Simulate an insecure context (plain HTTP).
    navigator.clipboard.writeText = undefined;
  });
  equal(await copied(page, "value"), "\\xfe\\x0d\n");
  await save(page, "Edit", { Value: "\\x80ä" });
  equal(await run("GET", `${FOLDER}\xff:\0`), "\x80\xc3\xa4");
  await page.getByRole("searchbox").fill(`${FOLDER}\\xfe`);
  await see(page, "1 key matches");
  await click(page, "Delete all…");
  await click(page, /^Delete 1/);
  await see(page, /^Deleted 1/);
  deepEqual(await run("KEYS", `${FOLDER}*`), [`${FOLDER}\xff:\0`]);
});

await checkIsolated(
  "text follows the rule for escapes, and an edit is not lost unasked",
  async (page, run) => {
    await run("MSET", KEY, "a\0b\\x41", `${KEY}2`, "other");
    await visit(page, { folder: FOLDER, key: KEY });
    await see(page, "a\\x00b\\x5cx41");
    await click(page, "Edit");
    const draft = page.getByRole("textbox", { name: "Value" });
    await draft.fill(`${await draft.inputValue()}\\x21`);
    await treeRow(page, "key2").click();
    await click(page.getByRole("dialog", { name: "Discard your edit?" }), "Cancel");
    await click(page, "Save");
    await draft.waitFor({ state: "detached" });
    equal(await run("GET", KEY), "a\0b\\x41!");
    await click(page, "Edit");
    await draft.fill("unwanted");
    await treeRow(page, "key2").click();
    await button(page, "Discard").click();
    await page.getByText("other", { exact: true }).waitFor();
  },
);

await checkIsolated("editing the empty key preserves its flags and TTL", async (page, run) => {
  equal(await run("SET", "", "nameless", "NX", "EX", 600, "FLAGS", 7), "OK");
  await visit(page);
  await click(page, "(empty name)");
  await save(page, "Edit", { Value: "still" });
  const [, ttlMs, ...rest] = await run("GETITEM", "");
  await page.goto("about:blank");
  await run("DEL", "");
  deepEqual([ttlMs > 0, ...rest], [true, 7, "still"]);
});

await checkIsolated(
  "a custom separator defines folders, whose largest keys are listed",
  async (page, run) => {
    await run("MSET", `${KEY}//a`, "x", `${KEY}//b//deep`, "x".repeat(200), `${KEY}s`, "x".repeat(300));
    await visit(page);
    await page.getByLabel("Separator").fill("//");
    await treeRow(page, `${KEY}//`).click();
    await treeRow(page, "b//").waitFor();
    await see(page, `Prefix ${KEY}//`);
    await click(page, "Largest keys");
    await button(page, `${KEY}//a`).click();
    deepEqual(await page.locator("td button").allTextContents(), [`${KEY}//b//deep`, `${KEY}//a`]);
    await see(page, "Never expires");
  },
);

await checkIsolated("the fields of a hash are paged, found and edited", async (page, run) => {
  await run("HSET", KEY, "\xff", "\0", ...numbers(300).flatMap((i) => [`f${i}`, i]));
  await run("HEXPIRE", KEY, 600, "FIELDS", 1, "\xff");
  await visit(page, { key: KEY });
  const seen = new Set();
  for (;;) {
    await see(page, "of 301 fields");
    for (const name of await page.locator("td button").allTextContents()) seen.add(name);
    if (await button(page, "Next").isDisabled()) break;
    await click(page, "Next");
  }
  equal(seen.size, 301);
  await find(page, "\\xff");
  await see(page, /^1 of 301/);
  await save(page, "\\xff", { Value: "\\xfe" });
  await cell(page, "\\xfe").waitFor();
  ok((await run("HTTL", KEY, "FIELDS", 1, "\xff"))[0] > 0);
  await save(page, "Add field…", { Field: "f1", Value: "x" }, "already exists");
  await save(page, "Add field…", { Field: "", Value: "new" });
  await remove(page, "\\xff");
  deepEqual(await run("HMGET", KEY, "\xff", "f1", ""), [null, "1", "new"]);
});

await checkIsolated("a list is edited by index, unless its elements have shifted", async (page, run) => {
  await run("RPUSH", KEY, ...numbers(5000), "twin", "between", "twin");
  await visit(page, { key: KEY });
  await click(page, "Next");
  await button(page, "100").waitFor();
  await click(page, "Previous");
  await button(page, "0").waitFor();
  await find(page, "last");
  await see(page, "The index must be an integer");
  await find(page, "-3");
  await remove(page, "5002");
  await save(page, "Add element…", { Value: "end" });
  await save(page, "5001", { Value: "edited" });
  await button(page, "5000").click();
  equal(await copied(page, "Value"), "twin");
  await run("LPOP", KEY);
  await click(page, "Save");
  await see(page, "Another client changed or removed this element");
  deepEqual(await run("LRANGE", KEY, -3, -1), ["twin", "edited", "end"]);
});

await checkIsolated(
  "the members of a set are edited, and changes by other clients appear",
  async (page, run) => {
    await run("SADD", KEY, "only");
    await run("EXPIRE", KEY, 600);
    await visit(page, { key: KEY });
    await save(page, "only", { Member: "\\xff" });
    await save(page, "Add member…", { Member: "mine" });
    await run("SADD", KEY, "theirs");
    await save(page, "theirs", { Member: "mine" }, "already has this member");
    await remove(page, "theirs");
    deepEqual((await run("SMEMBERS", KEY)).sort(), ["mine", "\xff"]);
    ok((await run("TTL", KEY)) > 0);
  },
  { expected: /409/ },
);

await checkIsolated("the scores of a sorted set are edited", async (page, run) => {
  await run("ZADD", KEY, ...numbers(150).flatMap((i) => [i + 0.1, `m${i}`]));
  await visit(page, { key: KEY });
  await click(page, "Next");
  await remove(page, "m100");
  await find(page, "m0");
  await save(page, "m0", { Score: "high" }, "The score must be a number");
  await save(page, "m0", { Score: "inf" });
  await save(page, "Add member…", { Member: "new", Score: "-2.5" });
  deepEqual(await run("ZMSCORE", KEY, "m100", "m0", "new"), [null, "inf", "-2.5"]);
});

await checkIsolated("a stream shows its newest entries first, and accepts new ones", async (page, run) => {
  await run("EVAL", "for i = 1, 150 do redis.call('XADD', KEYS[1], i, 'n', i) end", 1, KEY);
  await visit(page, { key: KEY });
  await save(page, "Add entry…", { Fields: "oops" }, "Line 1 has no");
  await save(page, "Add entry…", { Fields: "a=b=c\n\\xff=" });
  deepEqual((await run("XREVRANGE", KEY, "+", "-", "COUNT", 1))[0][1], ["a", "b=c", "\xff", ""]);
  await see(page, "100 of 151 entries");
  await click(page, "Next");
  await see(page, "51 of 151 entries");
  await find(page, "7");
  await remove(page, "7-0");
  await see(page, "6 of 150 entries");
});

await checkIsolated(
  "keys of all types are exported, and imported into another database",
  async (page, run) => {
    const all = String.fromCharCode(...numbers(256));
    const [string, hash, list, set, zset, stream] = numbers(6).map((i) => `${FOLDER}\xff${i}`);
    await run("MSET", ...numbers(1100).flatMap((i) => [`${FOLDER}many:${i}`, i]));
    await run("SET", string, all, "FLAGS", 7, "EX", 600);
    await run("HSETEX", hash, "EX", 600, "FIELDS", 1, all, all);
    await run("RPUSH", list, all, "");
    await run("EXPIRE", list, 600);
    await run("SADD", set, all);
    await run("ZADD", zset, "-inf", all);
    await run("XADD", stream, "*", all, all);
    await run("XGROUP", "CREATE", stream, "workers", 0);
    await visit(page, { folder: FOLDER, key: `${FOLDER}many:7` });
    const folder = await exported(page, "Export…", /Exported 1.106 keys\./);
    const one = await exported(page, "Export key…", "Exported 1 key.");
    await page.getByRole("searchbox").fill(`${FOLDER}\\xff`);
    await see(page, "6 keys match");
    const found = await exported(page, "Export…", "Exported 6 keys.");

    const runInTarget = (...args) => runIn(page, 10, ...args);
    await page.getByRole("searchbox").fill("");
    await page.getByRole("combobox", { name: "Database" }).selectOption("10");
    await click(page, "Import…");
    await see(page, "into database 10");
    await runInTarget("SET", set, "in the way");
    await importFile(page, one, "Imported 1 key.");
    await importFile(page, folder, /Imported 1.104 keys\. Skipped 2 keys/);
    equal(await runInTarget("GET", set), "in the way");
    await page.getByLabel("Overwrite existing keys").check();
    await importFile(page, found, "Imported 6 keys.");
    for (const key of [string, hash, list, set, zset, stream]) {
      equal(await runInTarget("DUMP", key), await run("DUMP", key));
      const ttl = await runInTarget("TTL", key);
      ok([string, list].includes(key) ? ttl > 300 && ttl <= 600 : ttl === -1, `${key} has a TTL of ${ttl} s`);
    }
    equal((await runInTarget("GETITEM", string))[2], 7);
  },
);

await checkIsolated("an import reports invalid lines and failed keys", async (page, run) => {
  const file = (text) => ({ name: "keys.jsonl", mimeType: "text/plain", buffer: Buffer.from(text) });
  const validLine = `{"key":"${KEY}","value":"x"}\n`;
  await visit(page);
  await click(page, "Import…");
  await importFile(page, file(`${validLine.repeat(600)}{"key":`), "Line 601 is not an exported key");
  equal(await run("EXISTS", KEY), 0);
  await importFile(
    page,
    file(`{"key":"${KEY}2","dump":"AAAA"}\n${validLine}`),
    "Imported 1 key. 1 key failed",
  );
  await see(page, `${KEY}2: DUMP payload`);
});

const onPhone = async (page, run) => {
  const long = "long".repeat(40);
  await run("HSET", KEY + long, long, long);
  await visit(page, { key: KEY + long });
  await page.addScriptTag({ path: createRequire(import.meta.url).resolve("axe-core/axe.min.js") });
  for (const next of [long, "Cancel"]) {
    await button(page, next).waitFor();
    const { violations } = await page.evaluate(() => window.axe.run());
    deepEqual(
      violations.filter(({ impact }) => impact === "serious" || impact === "critical"),
      [],
    );
    const fit = (frames) => frames.every((frame) => frame.scrollWidth <= frame.clientWidth);
    ok(await page.locator("main, section, dialog").evaluateAll(fit), "Something is wider than the screen.");
    await button(page, next).click();
  }
};
await checkIsolated("elements and their form are accessible and fit a phone", onPhone, {
  viewport: { width: 400, height: 800 },
  bypassCSP: true,
});
