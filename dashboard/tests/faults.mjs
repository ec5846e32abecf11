// Tests the dashboard of a new default cluster, whose primary is node-1, through node-3 while other nodes fail:
//
//     node tests/faults.mjs http://127.0.0.1:8080 partition|import|delete PID_OF_NODE_1 PID_OF_NODE_2
//
// `import` and `delete` kill node-1. `delete` finally prints the page's command for adding a node.
import { equal, ok } from "node:assert/strict";
import { api, check, click, command, enter, eventually, finish, open, see } from "./browser.mjs";

const scenario = process.argv[3];
const pids = process.argv.slice(4).map(Number);
const UNAVAILABLE = { expected: /50\d/ };
/** An import takes two requests. */
const KEYS = Array.from({ length: 600 }, (_, i) => `bulk:${i}`);

const json = async (page, path) => (await api(page, "GET", path)).json();
const keyCount = async (page) => (await command(page, "DBSIZE")).reply.value;
const writesSucceed = (page) =>
  eventually(page, async () => equal((await command(page, "SET", "probe", "x")).reply.value, "OK"));

/** Kills the primary just before the page's `nth` request to `url` from now on. */
function killPrimaryBefore(page, nth, url) {
  let count = 0;
  return page.route(url, (route) => {
    if (++count === nth) process.kill(pids[0], "SIGKILL");
    return route.continue();
  });
}

// To the node of the page, peers that are paused are the same as peers behind a partition.
const partition = async (page) => {
  await command(page, "SET", "greeting", "before");
  await open(page, "keys?key=greeting");
  await click(page, "Edit");
  const draft = page.getByRole("textbox", { name: "Value" });
  await draft.fill("after");
  for (const pid of pids) process.kill(pid, "SIGSTOP");
  try {
    await click(page, "Save");
    const overview = await page.context().newPage();
    await open(overview, "");
    await see(overview, "Requests are failing. 1 of 3 nodes up.");
    await overview.close();
    await page.getByRole("region", { name: "Selected key" }).getByRole("alert").waitFor();
  } finally {
    for (const pid of pids) process.kill(pid, "SIGCONT");
  }
  await eventually(page, async () => equal((await json(page, "/cluster/overview")).copies.fewest, 3));
  await writesSucceed(page);
  await click(page, "Save");
  await draft.waitFor({ state: "detached" });
  equal((await command(page, "GET", "greeting")).reply.value, "after");
};

const importKeys = async (page) => {
  const lines = KEYS.map((key) => JSON.stringify({ key, value: "x" }));
  const file = { name: "keys.jsonl", mimeType: "text/plain", buffer: Buffer.from(lines.join("\n")) };
  const runImport = async () => {
    await open(page, "keys");
    await click(page, "Import…");
    await page.getByLabel("Exported file").setInputFiles(file);
    await click(page.getByRole("dialog"), /^Import$/);
    await page.getByRole("dialog").getByRole("button", { name: "Close" }).waitFor();
    return page.getByRole("dialog").innerText();
  };
  await killPrimaryBefore(page, 2, "**/commands/base64");
  const report = await runImport();
  const imported = Number(report.match(/(?:Imported|Stopped after) (\d+)/)[1]);
  ok(imported === KEYS.length || /failed:|Stopped after/.test(report), report);
  await eventually(page, async () => ok((await keyCount(page)) >= imported, report));
  // A second import adds what the failover has kept out.
  await eventually(page, async () => {
    if ((await keyCount(page)) < KEYS.length) await runImport();
    equal(await keyCount(page), KEYS.length);
  });
};

const deleteKeys = async (page) => {
  await command(page, "MSET", ...KEYS.flatMap((key) => [key, "x"]));
  await open(page, "keys?pattern=bulk:*");
  await click(page, "Delete all…");
  const dialog = page.getByRole("dialog");
  await see(dialog, `This deletes ${KEYS.length} keys`);
  await killPrimaryBefore(page, 1, "**/keys/delete*");
  await click(dialog, `Delete ${KEYS.length} keys`);
  await see(dialog, /^Deleted .*B\.$|It is unknown how many/);
  const report = await dialog.innerText();
  if (!report.includes("It is unknown how many")) equal(await keyCount(page), 0, report);
  await writesSucceed(page);
};

const withoutOneNode = async (page) => {
  await open(page, "configuration?filter=value-len-max");
  await page.getByRole("contentinfo").getByText("node-1 is down.").waitFor();
  await click(page, "Change value-len-max");
  await enter(page.getByRole("textbox", { name: "value-len-max" }), "1gb");
  await see(page, /^'1gb' is out of range/);
  await open(page, "configuration?filter=slowlog-max-len");
  await click(page, "Change slowlog-max-len");
  await page.getByLabel("On all nodes").check();
  await enter(page.getByRole("textbox", { name: "slowlog-max-len" }), "77");
  await see(page, "node-1 is down. The value is set on the nodes that are up. A restart ends it");
  await eventually(page, async () => {
    const { samples } = await json(page, "/history?cluster=true");
    ok(samples.slice(-2).every((it) => it.replicationLag === 0 && it.replicationLagMs === 0));
  });
  await open(page, "cluster");
  console.log(await page.getByText(/^velodrome .*--join/).textContent());
};

if (scenario === "partition") {
  await check("a partition is named, and an edit that it fails is saved afterwards", partition, UNAVAILABLE);
} else if (scenario === "import") {
  await check(
    "an import across a failover reports only the keys that it has written",
    importKeys,
    UNAVAILABLE,
  );
} else {
  await check("a bulk delete across a failover finishes, or admits that it has not", deleteKeys, UNAVAILABLE);
  await check("with a node down, a change names it, and no write is delayed", withoutOneNode, {
    expected: /400|50\d/,
  });
}
await finish();
