// Tests the dashboard of one node in a three-node cluster:
//
//     node tests/cluster.mjs http://127.0.0.1:8080           all nodes are up
//     node tests/cluster.mjs http://127.0.0.1:8080 NAME PID [LAST_PID]
//
// The second form kills node NAME, whose process ID is PID, and then the third node.
import assert from "node:assert/strict";
import { connect } from "node:net";
import { api, base, check, click, command, finish, open, see } from "./browser.mjs";
import { DISPLAYS, watchLayout } from "./layout.mjs";

const [dead, pid, lastPid] = process.argv.slice(3);

const NOTICE_MS_MAX = 3000;

/** The HTTP URL, name and RESP port of a node other than the one that serves the page. */
async function otherNode(page) {
  const { nodes } = await (await api(page, "GET", "/cluster/overview")).json();
  const { url, name } = nodes.find((node) => node.url !== base);
  const { respPort } = await (await page.request.get(`${url}/node`)).json();
  const run = (...args) => page.request.post(`${url}/command`, { data: { args } });
  return { name, respPort, run };
}

/** With SCREENSHOTS set to a directory, saves the page there. */
const capture = (page, name) =>
  process.env.SCREENSHOTS && page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}.png` });

if (dead) {
  const phone = DISPLAYS[1];
  const killNode = async (page) => {
    const findLayoutIssues = await watchLayout(page, phone);
    const { nodes } = await (await api(page, "GET", "/cluster/overview")).json();
    await page.goto(`${nodes.find(({ name }) => name === dead).url}/ui/?last=5`);
    await see(page, /^now, /);
    const survivor = await page.context().newPage();
    await open(survivor, "?last=5");
    await see(survivor, "3 of 3 nodes up.");
    process.kill(Number(pid), "SIGKILL");
    await survivor.getByText("2 of 3 nodes up.").waitFor({ timeout: NOTICE_MS_MAX });
    await survivor.close();
    const banner = page.getByRole("alert").filter({ hasText: `${dead} is not responding.` });
    await banner.waitFor();
    assert.deepEqual(await findLayoutIssues("unreachable"), []);
    await banner.getByRole("link", { name: nodes.find(({ url }) => url === base).name }).click();
    await page.waitForURL(`${base}/ui/?last=5`);
    await see(page, "2 of 3 nodes up. Every key has 2 of 3 replicas.");
  };
  await check("the page of a failed node links to the other nodes", killNode, {
    ...phone.options,
    expected: /net::ERR/,
  });

  await check("a failed node is reported promptly on every page", async (page) => {
    await open(page, "");
    await page.getByRole("contentinfo").getByText(`${dead} is down.`).waitFor({ timeout: 20_000 });
    await page.getByRole("main").getByText(`${dead} is down.`).waitFor();
    await open(page, "cluster");
    await page.getByRole("main").getByText(`${dead} is down.`).waitFor();
    await see(page, "Every key has 2 of 3 replicas.");
    await click(page, `Forget ${dead}`);
    await click(page, "Cancel");
    await open(page, "clients");
    await see(page, `${dead} is down. This list lacks its clients.`);
  });

  const loseMajority = async (page) => {
    await open(page, "?last=5");
    const faults = page.getByRole("list", { name: "Faults" });
    await faults.getByText(`velodrome cluster forget ${dead}`).waitFor();
    await see(page, `failover from ${dead}`);
    await page
      .getByRole("table", { name: "Nodes" })
      .getByText(/^\d+\.\d+\.\d+ /)
      .first()
      .waitFor();
    await page
      .getByRole("table", { name: "Persistence" })
      .getByText(/iB of /)
      .first()
      .waitFor();
    await capture(page, "one-node-down");
    process.kill(Number(lastPid), "SIGKILL");
    await see(page, "Requests are failing. 1 of 3 nodes up.");
    await faults.getByText("Requests fail for all keys").waitFor();
    const writes = setInterval(() => command(page, "SET", "k", "v").catch(() => {}), 500);
    await faults
      .getByText(/Errors in the last 10 s/)
      .waitFor()
      .finally(() => clearInterval(writes));
    await capture(page, "outage");
    await open(page, "queues");
    await see(page, /of the keys are not served/);
    await open(page, "cluster");
    await click(page, `Forget ${dead}`);
    await see(page, "Going on without a majority can lose acknowledged writes");
  };
  if (lastPid)
    await check("an outage is named on the first page, with its cure", loseMajority, { expected: /50\d/ });
} else {
  await check("clients and slow commands of another node are listed and managed", async (page) => {
    const { name, respPort, run } = await otherNode(page);
    const client = connect(respPort, "127.0.0.1").resume();
    const ended = new Promise((resolve) => client.on("close", resolve).on("error", resolve));
    client.write("CLIENT SETNAME elsewhere\r\n");
    await open(page, "clients?filter=elsewhere");
    await page.getByRole("cell", { name, exact: true }).waitFor();
    await click(page, /^Inspect/);
    await click(page, "Disconnect");
    await ended;
    await run("CONFIG", "SET", "slowlog-log-slower-than", "0");
    await run("ECHO", "slow-elsewhere\0");
    await run("CONFIG", "SET", "slowlog-log-slower-than", "10000000");
    await open(page, "slow-log?filter=slow-elsewhere");
    await page.getByRole("cell", { name, exact: true }).waitFor();
    await see(page, 'ECHO "slow-elsewhere\\x00"');
    await click(page, "Reset slow log");
    await page.getByRole("cell", { name, exact: true }).waitFor({ state: "detached" });
  });

  await check("queues show their backlog, consumers and blocked clients", async (page) => {
    const worker = connect((await otherNode(page)).respPort, "127.0.0.1").resume();
    worker.write("BLPOP mails 0\r\n");
    await command(page, "RPUSH", "thumbnails", "a", "b");
    for (const id of ["1-1", "1-2", "1-3"]) await command(page, "XADD", "orders", id, "item", "bell");
    await command(page, "XGROUP", "CREATE", "orders", "billing", "0");
    await command(page, "XREADGROUP", "GROUP", "billing", "ann", "COUNT", "1", "STREAMS", "orders", ">");
    await open(page, "queues");
    for (const name of [
      /^orders 0 stream \S+ 3 steady 0 billing 2 1 ann \(1 pending/,
      /^thumbnails 0 list \S+ 2 steady 0/,
      /^mails 0 list \S+ 0 steady 1/,
    ])
      await page.getByRole("row", { name }).waitFor();
    await capture(page, "queues");
    worker.destroy();
  });

  await check("Sizing says whose share it shows", async (page) => {
    await open(page, "sizes");
    await see(page, "This page shows only the share of node-1");
  });

  await check("a sorted set opens at its highest score, or at any other", async (page) => {
    await open(page, "keys");
    await click(page, "New key…");
    await page.getByRole("dialog").getByLabel("Name").fill("scores");
    await page.getByRole("dialog").getByLabel("Type").selectOption("zset");
    await page.getByRole("dialog").getByLabel("Member").fill("m0");
    await page.getByRole("dialog").getByRole("textbox", { name: "Score" }).fill("0");
    await capture(page, "new-key");
    await click(page, "Create");
    await see(page, "1 of 1 member");
    await command(
      page,
      "EVAL",
      "for i = 1, 500 do redis.call('ZADD', KEYS[1], i, 'm' .. i) end",
      "1",
      "scores",
    );
    const first = page.getByRole("table", { name: "Elements" }).getByRole("row").nth(1);
    await page.getByText("Highest first").click();
    await first.getByText("m500").waitFor();
    await page.getByLabel("Go to a score").fill("250.5");
    await first.getByText("m250").waitFor();
    await capture(page, "scores");
  });

  await check("an alert of another node is shown with its name", async (page) => {
    const { name, run } = await otherNode(page);
    await run("CONFIG", "SET", "maxmemory", "20mb");
    // Only the lists beyond half of the memory are evicted.
    for (let i = 0; i < 300; i++) await command(page, "RPUSH", `filler:${i}`, "x".repeat(100000));
    await open(page, "?last=5");
    await page
      .getByRole("listitem")
      .filter({ hasText: new RegExp(`^${name}: .*jobs`) })
      .waitFor();
    await capture(page, "alerts");
    await command(page, "FLUSHALL");
    await run("CONFIG", "RESETSTAT");
  });

  await check("manual failover works, and removing a node requires confirmation", async (page) => {
    await open(page, "cluster");
    const topology = await (await api(page, "GET", "/cluster/topology")).json();
    const other = topology.nodes.find(({ name }) => name !== topology.thisNode).name;
    await see(page, /slots are assigned and balanced/);
    await see(page, "Every key has 3 of 3 replicas.");
    await click(page, `Fail over ${other}`);
    await click(page, /^Fail over$/);
    await see(page, "handing over");
    // Cancel: the removal would complete at once, because the other nodes replicate all slots.
    await click(page, `Remove ${other}`);
    await see(page, /every key has only 2 of 3 .* then stops/);
    await see(page, "Warning: automatic failover needs three nodes");
    await click(page, "Cancel");
  });
}
await finish();
