// What the checks in this folder share: a browser, a node, and a tally.
import { chromium } from "playwright-core";

export const base = process.argv[2]?.replace(/\/$/, "");
if (!base) {
  console.error("usage: node tests/NAME.mjs http://127.0.0.1:8080");
  process.exit(2);
}
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  // Chromium's own sandbox does not start for root, which CI is.
  args: ["--no-sandbox"],
});
let passed = 0;
let failed = 0;

/** Runs one check in a browser of its own. Anything the page complains about fails it, unless it is `expected`. */
export async function check(name, use, { expected, ...options } = {}) {
  const context = await browser.newContext(options);
  context.setDefaultTimeout(30_000);
  const complaints = [];
  try {
    if (process.env.VELODROME_API_KEY)
      await context.request.post(`${base}/session`, { data: { key: process.env.VELODROME_API_KEY } });
    await noteUses(context);
    const page = await context.newPage();
    page.on("pageerror", (error) => complaints.push(error.message));
    page.on("console", (message) => message.type() === "error" && complaints.push(message.text()));
    await use(page);
    const unexpected = complaints.filter((text) => !expected?.test(text));
    if (unexpected.length > 0) throw new Error(unexpected.join("\n"));
    passed += 1;
    console.log(`ok    ${name}`);
  } catch (error) {
    failed += 1;
    console.log(`FAIL  ${name}\n${error.message}`);
  } finally {
    await context.close();
  }
}

/** Every button, field and link that a check has used, as `page control`. */
export const used = new Set();

/** Names the controls of a page so that those of each row of a table count as one. */
const NAME = `(element) => {
  const own = element.getAttribute("aria-label") ?? element.labels?.[0]?.textContent;
  const label = own ?? (element.closest("li, td") ? "one-of-many" : element.textContent);
  return location.pathname + " " + element.tagName.toLowerCase() + " " + label.trim().split(/[ …]/)[0];
}`;

async function noteUses(context) {
  await context.exposeBinding("noteUse", (_, control) => used.add(control));
  await context.addInitScript(`{
    const name = ${NAME};
    for (const kind of ["click", "input"])
      document.addEventListener(kind, ({ target }) => {
        const control = target.closest?.("button, input, select, textarea, summary");
        if (control) noteUse(name(control));
      }, true);
  }`);
}

/** The controls that a page shows now. */
export const controls = (page) =>
  page.evaluate(`[...document.querySelectorAll("button, input, select, textarea, summary")].map(${NAME})`);

export async function finish() {
  await browser.close();
  console.log(`${passed} passed, ${failed} failed`);
  process.exit(failed > 0 ? 1 : 0);
}

export const open = (page, path) => page.goto(`${base}/ui/${path}`);
/** Waits until the page shows this text. */
export const see = (page, text) => page.getByText(text).first().waitFor();
export const click = (page, name) => page.getByRole("button", { name }).first().click();
export const api = (page, method, path, data, headers) =>
  page.request.fetch(base + path, { method, data, headers });
export const put = (page, key, value) =>
  api(page, "PUT", `/cache/${encodeURIComponent(key)}`, { value, ttl: 600 });
/** Runs a command, as the console does. */
export const command = async (page, ...args) => (await api(page, "POST", "/command", { args })).json();
