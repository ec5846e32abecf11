// Tests the dashboard of a cluster whose node-4 is a standby:
//
//     node tests/standby.mjs http://127.0.0.1:8080
import { check, finish, open, see } from "./browser.mjs";

await check("a standby is shown as one, with the reason", async (page) => {
  for (const path of ["", "cluster"]) {
    await open(page, path);
    await page.getByRole("row", { name: /^node-4 .*standby/ }).waitFor();
  }
  await see(page, "On standby, without data: node-4.");
});
await finish();
