// Looks at a cluster of three from one of its nodes, as somebody would who looks after it:
//
//     node tests/cluster.mjs http://127.0.0.1:8080           all nodes are up
//     node tests/cluster.mjs http://127.0.0.1:8080 NAME PID  kills the node NAME, which has this process
import assert from "node:assert/strict";
import { api, base, check, click, finish, open, see } from "./browser.mjs";
import { LOOKS, watch } from "./looks.mjs";

const [dead, pid] = process.argv.slice(3);

if (dead) {
  const phone = LOOKS[1];
  const die = async (page) => {
    const judge = await watch(page, phone);
    const { nodes } = await (await api(page, "GET", "/cluster/overview")).json();
    await page.goto(`${nodes.find(({ name }) => name === dead).url}/ui/?last=5`);
    await see(page, /^now, /);
    process.kill(Number(pid), "SIGKILL");
    const banner = page.getByRole("alert").filter({ hasText: `${dead} does not answer.` });
    await banner.waitFor();
    assert.deepEqual(await judge("gone"), []);
    await banner.getByRole("link", { name: nodes.find(({ url }) => url === base).name }).click();
    await page.waitForURL(`${base}/ui/?last=5`);
    await see(page, "2 of 3 nodes up. Every key has 2 of 3 copies.");
  };
  await check("the page of a node that dies leads to the others", die, {
    ...phone.options,
    expected: /net::ERR/,
  });

  await check("a dead node is seen at once, on every page", async (page) => {
    await open(page, "");
    await page.getByRole("contentinfo").getByText(`${dead} is down.`).waitFor({ timeout: 20_000 });
    await page.getByRole("main").getByText(`${dead} is down.`).waitFor();
    await open(page, "cluster");
    await page.getByRole("main").getByText(`${dead} is down.`).waitFor();
    await see(page, "Every key has 2 of 3 copies.");
    await click(page, `Forget ${dead}`);
    await click(page, "Cancel");
  });
} else {
  await check("a node hands over, and is not removed by mistake", async (page) => {
    await open(page, "cluster");
    const topology = await (await api(page, "GET", "/cluster/topology")).json();
    const other = topology.nodes.find(({ name }) => name !== topology.thisNode).name;
    await see(page, /slots are in their place/);
    await see(page, "Every key has 3 of 3 copies.");
    await click(page, `Fail over ${other}`);
    await click(page, /^Fail over$/);
    await see(page, "handing over");
    // It would be gone in a moment, as the others have copies of everything.
    await click(page, `Remove ${other}`);
    await click(page, "Cancel");
  });
}
await finish();
