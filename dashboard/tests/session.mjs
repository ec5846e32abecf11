// Tests logging in and out, and a restricted user, on a node with a password:
//
//     VELODROME_API_KEY=PASSWORD node tests/session.mjs https://127.0.0.1:8443
import { deepEqual, equal, ok } from "node:assert/strict";
import { api, check, click, command, finish, open, see } from "./browser.mjs";

const UNAUTHORISED = { expected: /401/ };

async function logIn(page, user, path) {
  await page.context().clearCookies();
  await open(page, path);
  await page.getByLabel("User name").fill(user);
  await page.getByLabel("Password or API key").fill("a:secret");
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: `Log out ${user}` }).waitFor();
}

const ENDINGS = {
  "logging out": (page) => click(page, "Log out"),
  "losing the session": (page) => api(page, "DELETE", "/session"),
  "losing the session while away": async (page) => {
    await page.goto("about:blank");
    await api(page, "DELETE", "/session");
    await open(page, "test");
  },
};
for (const [name, end] of Object.entries(ENDINGS)) {
  const leaveNothing = async (page) => {
    await command(page, "ACL", "SETUSER", "ann", "on", ">a:secret", "~*", "+@all");
    await logIn(page, "ann", "test");
    for (const line of ["ECHO confidential", "MULTI"]) {
      await page.locator("#prompt").fill(line);
      await page.keyboard.press("Enter");
    }
    await see(page, "db0(TX)>");
    await end(page);
    await see(page, "Log in to this node");
    for (let i = 0; i < 3; i++) await page.keyboard.press("Escape");
    await see(page, "Log in to this node");
    ok(!(await page.content()).includes("confidential"));
    equal(await page.evaluate(() => sessionStorage.length), 0);
  };
  await check(`${name} leaves nothing`, leaveNothing, UNAUTHORISED);
}

const goBack = async (page) => {
  await command(page, "MSET", "private-1", "x", "private-2", "x");
  await open(page, "keys");
  for (const key of ["private-1", "private-2"]) {
    await click(page, key);
    await page.getByRole("heading", { name: key }).waitFor();
  }
  await page.getByRole("link", { name: "Queues" }).click();
  await click(page, "Log out");
  await see(page, "Log in to this node");
  for (const index of [2, 1]) {
    await page.evaluate(() => void setTimeout(() => history.back()));
    await page.waitForFunction(
      (index) =>
        navigation.currentEntry.index === index && !location.search && document.querySelector("dialog"),
      index,
    );
  }
};
await check("Back after logging out shows no key name", goBack, UNAUTHORISED);

const tryToEdit = async (page) => {
  await command(page, "ACL", "SETUSER", "eve", "on", ">a:secret", "~*", "+@all", "-@write", "-@admin");
  await command(page, "SET", "readable", "x");
  await logIn(page, "eve", "keys?key=readable");
  await see(page, "You cannot edit keys.");
  await page.getByRole("button", { name: "Edit" }).press("Enter");
  await page.getByRole("alert").getByText("This requires the “write” role").waitFor();
};
await check("a link survives the login, and a reader sees why it cannot edit", tryToEdit, {
  expected: /40[13]/,
});

const endStream = async (page) => {
  await open(page, "nothing");
  await page.route("**/node", () => {});
  await page.evaluate(async () => {
    const events = (await fetch("/live")).text();
    await fetch("/session", { method: "DELETE" });
    await Promise.race([events, new Promise((_, fail) => setTimeout(fail, 10_000, "The stream goes on."))]);
  });
};
await check("the node ends the live stream with its session", endStream, UNAUTHORISED);

const editHash = async (page) => {
  const rules = ["on", ">a:secret", "~user:*", "%R~other", "+@hash", "+@read", "+info", "+memory|usage"];
  await command(page, "ACL", "SETUSER", "bob", ...rules);
  for (const key of ["user:1", "other"]) await command(page, "HSET", key, "name", "Ann");
  await logIn(page, "bob", "keys?key=user:1");
  for (const [key, outcome] of [
    ["user:1", "Bob"],
    ["other", /no permissions/],
  ]) {
    await open(page, `keys?key=${key}`);
    await page
      .getByRole("table", { name: "Elements" })
      .getByRole("button", { name: "name", exact: true })
      .click();
    await page.getByRole("textbox", { name: "Value" }).fill("Bob");
    await page.getByRole("textbox", { name: "Field" }).press("Enter");
    await page
      .getByRole(key === "other" ? "alert" : "cell")
      .filter({ hasText: outcome })
      .first()
      .waitFor();
  }
  const { replies } = await (
    await api(page, "POST", "/commands/base64", { commands: [["HVALS", "other"].map((it) => btoa(it))] })
  ).json();
  deepEqual(replies, [[btoa("Ann")]]);
};
await check("a user without EVAL edits the hashes that it may write", editHash, { expected: /40[13]/ });

await finish();
