// Tests the figures and edits of a default cluster with 64 MiB on each node, through a node that is not its primary:
//
//     node tests/follower.mjs http://127.0.0.1:8080 PRIMARY_PID
//
// It flushes the cluster, and finally stops the primary, which is node-1.
import { deepEqual, equal, ok } from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { connect } from "node:net";
import { api, check, click, command, enter, eventually, finish, open, see } from "./browser.mjs";

const json = async (page, path) => (await api(page, "GET", path)).json();
const value = async (page, ...args) => (await command(page, ...args)).reply.value;
const row = (page, name) => page.getByRole("row", { name }).first().waitFor();
const field = (page, name) => page.getByRole("textbox", { name, exact: true });
const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
const repeat = (page, times, call) =>
  command(page, "EVAL", `for i = 1, ${times} do redis.call(${call}) end`, "0");

/** Runs a line in the Console, and returns its output. */
async function type(page, line) {
  await page.locator("#prompt").waitFor();
  const outputs = page.getByRole("log").locator("pre, p.bad");
  const count = await outputs.count();
  await enter(page.locator("#prompt"), line);
  return outputs.nth(count).textContent();
}

async function change(page, name, text, onAllNodes) {
  await open(page, `configuration?filter=${name}`);
  await page.getByRole("button", { name: `Change ${name}`, exact: true }).click();
  if (onAllNodes) await page.getByLabel("On all nodes").check();
  await enter(field(page, name), text);
}

await check(
  "the primary is named, and shown with its replicas and their lag, without a ring",
  async (page) => {
    await command(page, "SET", "k", "v");
    await open(page, "");
    await see(page, "The primary is node-1.");
    await open(page, "cluster?key=k");
    await see(page, /node-1 is the primary of all/);
    await see(page, /replicas on/);
    for (const name of [/^node-1 .* primary/, /^node-2 .* replica in sync/, /^node-3 .* replica in sync/])
      await row(page, name);
    ok(!/balanced|\bring\b/.test(await page.getByRole("main").innerText()));
  },
);

await check("a change of the memory limit is shown as understood, with what it evicts", async (page) => {
  await repeat(page, 3000, "'SET', 'page:' .. i, string.rep('x', 10000)");
  await repeat(page, 500, "'SET', 'brief:' .. i, 'x', 'PX', 300");
  await eventually(page, async () =>
    equal((await json(page, "/history?cluster=true")).samples.at(-1).items, 3001),
  );
  await change(page, "max-memory", "512");
  await see(page, /“512” means 512.B\. This evicts up to [\d.]+.MiB/);
  await click(page.getByRole("dialog"), "Cancel");
  await change(page, "max-memory", "20mb", true);
  await see(page, /“20mb” means 20(\.0)?.MiB\. This evicts up to/);
  await click(page, "Apply");
  await field(page, "max-memory").waitFor({ state: "detached" });
  await see(page, "The nodes agree.");
});

await check("the totals count each key once, and equal INFO and the metrics of all nodes", async (page) => {
  for (let i = 0; i < 20; i++) await command(page, "GET", "absent");
  const urls = (await json(page, "/cluster/overview")).nodes.map(({ url }) => url);
  const onAll = (path, data) =>
    Promise.all(
      urls.map(async (url) =>
        (await page.request.fetch(url + path, { method: data && "POST", data })).json(),
      ),
    );
  await eventually(page, async () => {
    const items = await value(page, "DBSIZE");
    const expected = { items, evicted: 3001 - items, expired: 500, misses: 20 };
    ok(items < 2500);
    const infos = (await onAll("/command", { args: ["INFO", "stats"] })).map(({ reply }) => reply.value);
    const info = (name) => sum(infos.map((text) => Number(text.match(`\n${name}:(\\d+)`)[1])));
    deepEqual(
      {
        items,
        evicted: info("evicted_keys"),
        expired: info("expired_keys"),
        misses: info("keyspace_misses"),
      },
      expected,
    );
    const metrics = await onAll("/metrics/json");
    const metric = (name) =>
      sum(metrics.flatMap((it) => it[`velodrome_database_${name}`].map(({ value }) => value)));
    deepEqual(
      {
        ...expected,
        items: metric("items"),
        evicted: metric("evicted_items_total"),
        misses: metric("misses_total"),
      },
      expected,
    );
    for (const { totalSize, totalEvictions, totalMisses, perNode } of await onAll("/cluster/stats"))
      deepEqual(
        {
          items: totalSize,
          evicted: totalEvictions,
          expired: sum(perNode.map((it) => it.expired)),
          misses: totalMisses,
        },
        expected,
      );
    // The charts have rates over about a second each.
    for (const { samples } of await onAll("/history?cluster=true")) {
      equal(samples.at(-1).items, items);
      ok(sum(samples.map(({ expired }) => expired)) < 1000);
    }
  });
});

await check("Sizing is the primary's, with reserves, and survives a reset of the latencies", async (page) => {
  await command(page, "FLUSHALL");
  await command(page, "CONFIG", "SET", "reserve-databases", "2=4mb");
  await command(page, "SET", "hot:1", "x");
  await command(page, "MGET", ...Array(5000).fill("hot:1"));
  await open(page, "");
  await row(page, /^MGET/);
  await click(page, "Reset");
  await page.getByRole("row", { name: /^MGET/ }).waitFor({ state: "detached" });
  await open(page, "sizes");
  await see(page, "Estimated for the primary, node-1,");
  await see(page, /^current, (99|100)/);
  await row(page, /^2 0 0.B 4(\.00)?.MiB/);
  const { url } = (await json(page, "/cluster/overview")).nodes.find(({ name }) => name === "node-1");
  await page.request.post(`${url}/command`, { data: { args: ["LATENCY", "RESET", "commandstats"] } });
  ok((await json(page, "/memory/sizes")).reads > 1000);
});

await check("value-len-max is changed without an error", async (page) => {
  for (const [text, understood] of [
    ["300", "300 bytes"],
    ["65536kb", "64mb"],
  ]) {
    await change(page, "value-len-max", text);
    await see(page, `means ${understood}.`);
    await click(page, "Apply");
    await field(page, "value-len-max").waitFor({ state: "detached" });
  }
});

await check("a slow response makes the page stale, and it goes on afterwards", async (page) => {
  await open(page, "cluster");
  await row(page, /^node-1/);
  let respond;
  const late = new Promise((resolve) => {
    respond = resolve;
  });
  await page.route("**/cluster/stats", (route) => late.then(() => route.continue()), { times: 1 });
  await page.getByText("stale", { exact: true }).waitFor();
  respond();
  await page.getByText("live", { exact: true }).waitFor();
  // By the slow response, the next poll would be a minute away. By the one before, it is seconds away on a busy host.
  await page.waitForRequest("**/cluster/stats");
});

await check("HTTP clients, a slow client's name and the time of users are listed", async (page) => {
  const { respPort } = await json(page, "/node");
  const { url } = (await json(page, "/cluster/overview")).nodes.find(({ name }) => name === "node-3");
  const http = connect(new URL(url).port, "127.0.0.1").resume();
  await open(page, "clients?filter=HTTP");
  await row(page, new RegExp(`:${http.localPort} node-3 .*HTTP`));
  http.destroy();
  await command(page, "ACL", "SETUSER", "reports", "on", "nopass", "+@all");
  const client = connect(respPort, "127.0.0.1").resume();
  client.write('AUTH reports x\r\nCLIENT SETNAME nightly\r\nEVAL "for i = 1, 2e7 do end" 0\r\n');
  await open(page, "slow-log?filter=nightly");
  await row(page, /EVAL .* nightly/);
  await open(page, "");
  await page.getByRole("table", { name: "Time by user" }).getByText("reports").waitFor();
  client.destroy();
});

await check("a client's dialog stays closed when its id returns", async (page) => {
  const client = connect((await json(page, "/node")).respPort, "127.0.0.1").resume();
  client.write("CLIENT SETNAME reused\r\n");
  await open(page, "clients?filter=reused");
  await click(page, /^Inspect/);
  await page.route("**/clients?*", (route) => route.fulfill({ json: { clients: [] } }), { times: 1 });
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await row(page, /reused/);
  equal(await page.getByRole("dialog").count(), 0);
  client.destroy();
});

await check("a queue shows its database, its stuck consumer and its growth", async (page) => {
  const run = (line) => api(page, "POST", "/command", { args: line.split(" "), db: 4 });
  for (const line of [
    "XADD jobs * n 1",
    "XGROUP CREATE jobs workers 0",
    "XREADGROUP GROUP workers ann STREAMS jobs >",
  ])
    await run(line);
  await page.route(/:\d+\/queues$/, async (route) => {
    const text = await (await route.fetch()).text();
    await route.fulfill({
      body: text.replace('"isStuck":false', '"isStuck":true').replace('"isCut":false', '"isCut":true'),
    });
  });
  await open(page, "queues");
  await row(page, /^jobs ann is stuck: 1 pending, idle .* 4 stream .* steady/);
  await see(page, "There are more queues than this list shows.");
  await run("XADD jobs * n 2");
  await row(page, /^jobs .* growing/);
  await page.unrouteAll({ behavior: "wait" });
});

await check("the Console prints what redis-cli prints, and keeps its database", async (page) => {
  const lines = String.raw`SELECT 5
    FLUSHDB-not
    SET bytes "\x80\xff\n\a\"q"
    GET bytes
    STRLEN bytes
    MSET a"b c" Zoë 'it\'s' 'a\nb'
    MGET "ab c" "it's" none
    HSET h f 1.5
    HGETALL h
    ZADD z 1.5 m
    ZRANGE z 0 -1 WITHSCORES
    SMEMBERS none
    EVAL "return {1,2,3,4,5,6,7,8,9,{'a',{}},true}" 0
    SELECT 99
    EXEC
    MULTI
    GET
    EXEC
    MULTI
    MULTI
    DEL bytes h z
    SELECT 6
    EXEC
    SET where six`.split(/\n */);
  const { respPort } = await json(page, "/node");
  const expected = execFileSync("redis-cli", ["-p", respPort, "--no-raw"], { input: lines.join("\n") });
  await open(page, "test");
  const outputs = [];
  for (const line of lines) outputs.push(await type(page, line));
  equal(`${outputs.join("\n")}\n`, String(expected));
  for (const name of ["Keys", "Console"]) await page.getByRole("link", { name, exact: true }).click();
  equal(await type(page, "GET where"), '"six"');
});

await check("the Console locates a key in its database", async (page) => {
  await command(page, "CONFIG", "SET", "colocate-databases", "7");
  const slotIn = async (db) => (await json(page, `/cluster/locate/greeting?db=${db}`)).slot;
  await eventually(page, async () => ok((await slotIn(7)) !== (await slotIn(0))));
  const slot = await slotIn(7);
  await open(page, "test");
  await type(page, "SELECT 7");
  await click(page, "Locate");
  await see(page, `slot ${slot},`);
  await page.getByRole("link", { name: "Show it on the ring" }).click();
  await page
    .getByRole("listitem")
    .filter({ hasText: `slot ${slot}` })
    .waitFor();
});

await check("a value keeps the bytes that were not edited, and a new TTL is no conflict", async (page) => {
  for (const text of ['{ "a":1,\t"b": [1.0] }\n', '{"a":1,"b":"\\u00e4"}', '{\r\n "a": 1\r\n}']) {
    await command(page, "SET", "text", text);
    await open(page, "keys?key=text");
    await click(page, "Edit");
    await field(page, "Value").fill((await field(page, "Value").inputValue()).replace("1", "2"));
    await enter(page.getByLabel("New TTL"), "2 h");
    await see(page, "Expires in");
    await click(page, "Save");
    await field(page, "Value").waitFor({ state: "detached" });
    equal(await value(page, "GET", "text"), text.replace("1", "2"));
  }
});

await check("a JSON document is edited, and a Bloom filter described", async (page) => {
  await command(page, "JSON.SET", "doc", "$", '{"id":1234567890123456789,"name":"Zoë"}');
  await command(page, "EXPIRE", "doc", "600");
  await open(page, "keys?key=doc");
  await click(page, "Edit");
  await field(page, "Document").fill((await field(page, "Document").inputValue()).replace("Zoë", "Ann"));
  await click(page, "Save");
  await click(page, "Edit");
  equal(await value(page, "JSON.GET", "doc"), '{"id":1234567890123456789,"name":"Ann"}');
  ok((await value(page, "TTL", "doc")) > 0);
  await command(page, "JSON.SET", "doc", "$.id", "2");
  await click(page, "Save");
  await see(page, "Another client changed or removed this document");
  await command(page, "BF.RESERVE", "seen", "0.01", "777");
  await open(page, "keys?key=seen");
  await page.getByText("777", { exact: true }).waitFor();
});

const deleteKeys = async (page) => {
  await command(page, "MSET", "gone:1", "x", "gone:2", "x", "gone:3", "x");
  await open(page, "keys?pattern=gone:&key=gone:1");
  await see(page, "3 keys match");
  await click(page, "Delete key…");
  await click(page.getByRole("dialog"), "Delete");
  await see(page, "2 keys match");
  await click(page, "Delete all…");
  await see(page, "This deletes 2 keys");
  await page.route("**/keys/delete*", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await click(page, "Delete 2 keys");
  await see(page, "It is unknown how many keys");
  await see(page, "No keys are left.");
};
await check("deleted keys leave the results, and a lost reply is admitted", deleteKeys, {
  expected: /net::ERR|404/,
});

await check(
  "a draining primary is shown, and then its successor",
  async (page) => {
    const { url } = (await json(page, "/cluster/overview")).nodes.find(({ name }) => name === "node-1");
    await open(page, "");
    await see(page, "The primary is node-1.");
    // A node with clients waits a second for whatever has probed it.
    await page.request.get(`${url}/serving`);
    const { respPort } = await (await page.request.get(`${url}/node`)).json();
    const client = connect(respPort, "127.0.0.1");
    client.write("HELLO 3\r\nCLIENT SETINFO LIB-NAME ioredis\r\nCLIENT MAINT_NOTIFICATIONS ON\r\n");
    await once(client, "data");
    // The state takes up to 3 s to reach the page. The node waits 3 s more for a client that does not move, and
    // whose request keeps arriving.
    client.on("error", () => {}).write("*2\r\n$4\r\nECHO\r\n$100000\r\n");
    const trickle = setInterval(() => client.write("x"), 50);
    client.on("close", () => clearInterval(trickle));
    // A locator polls, and could miss a state that lasts for one refresh.
    await page.evaluate(() => {
      const isDraining = (line) => /^node-1\s*draining/.test(line.textContent);
      new MutationObserver(() => {
        window.wasDraining ||= [...document.querySelectorAll("tr")].some(isDraining);
      }).observe(document.body, { childList: true, subtree: true });
    });
    process.kill(Number(process.argv[3]), "SIGTERM");
    await page.waitForFunction(() => window.wasDraining);
    client.destroy();
    await see(page, /The primary is node-[23]\./);
  },
  { expected: /50\d/ },
);

await finish();
