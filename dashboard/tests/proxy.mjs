// Tests sessions on a cluster with a password: through a reverse proxy that balances its nodes, and on two of them:
//
//     node tests/proxy.mjs PROXY_URL PASSWORD NODE_URL NODE_URL
import { base, check, click, enter, finish, see } from "./browser.mjs";

const [password, ...nodeUrls] = process.argv.slice(3);
const UNAUTHORISED = { expected: /401/ };

async function logIn(page, url) {
  await page.goto(`${url}/ui/test`);
  await enter(page.getByLabel("Password or API key"), password);
  await page.getByRole("button", { name: "Log out" }).waitFor();
}

const workThroughProxy = async (page) => {
  await logIn(page, base);
  await enter(page.locator("#prompt"), "SET proxied 40\nINCR proxied\nINCR proxied");
  await see(page, "(integer) 42");
  await page.goto(`${base}/ui/?tab=charts`);
  const time = await page.getByText(/^now, /).textContent();
  await page
    .getByText(/^now, /)
    .filter({ hasNotText: time })
    .waitFor();
  await click(page, "Log out");
  await see(page, "Log in to this node");
};
await check("login, commands and live metrics pass a reverse proxy", workThroughProxy, UNAUTHORISED);

const useTwoNodes = async (page) => {
  for (const url of nodeUrls) await logIn(page, url);
  await click(page, "Log out");
  await see(page, "Log in to this node");
  await page.goto(`${nodeUrls[0]}/ui/test`);
  await page.getByRole("button", { name: "Log out" }).waitFor();
};
await check("two nodes on one host have separate sessions", useTwoNodes, UNAUTHORISED);

await finish();
