// Tests the Cluster page of three nodes whose primary is node-1:
//
//     node tests/one-primary.mjs http://127.0.0.1:8080
import assert from "node:assert/strict";
import { check, command, finish, open, see } from "./browser.mjs";

await check("one primary is shown with its replicas and their lag, and without a ring", async (page) => {
  await command(page, "SET", "k", "v");
  await open(page, "cluster?key=k");
  await see(page, /node-1 is the primary of all/);
  await see(page, /replicas on/);
  for (const name of [/^node-1 .* primary/, /^node-2 .* replica in sync/, /^node-3 .* replica in sync/])
    await page.getByRole("row", { name }).waitFor();
  assert.doesNotMatch(await page.getByRole("main").innerText(), /balanced|\bring\b/);
});
await finish();
