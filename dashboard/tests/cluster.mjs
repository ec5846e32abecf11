// Tests the dashboard of one node in a three-node cluster:
//
//     node tests/cluster.mjs http://127.0.0.1:8080           all nodes are up
//     node tests/cluster.mjs http://127.0.0.1:8080 NAME PID  kills node NAME, whose process ID is PID
import assert from "node:assert/strict";
import { api, base, check, click, finish, open, see } from "./browser.mjs";
import { DISPLAYS, watchLayout } from "./layout.mjs";

const [dead, pid] = process.argv.slice(3);

if (dead) {
  const phone = DISPLAYS[1];
  const killNode = async (page) => {
    const findLayoutIssues = await watchLayout(page, phone);
    const { nodes } = await (await api(page, "GET", "/cluster/overview")).json();
    await page.goto(`${nodes.find(({ name }) => name === dead).url}/ui/?last=5`);
    await see(page, /^now, /);
    process.kill(Number(pid), "SIGKILL");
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
  });
} else {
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
    await click(page, "Cancel");
  });
}
await finish();
