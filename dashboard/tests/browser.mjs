// The shared harness of the browser tests: Chromium, the node's URL, and the pass and fail counts.
import { chromium } from "playwright-core";

export const base = process.argv[2]?.replace(/\/$/, "");
if (!base) {
  console.error("usage: node tests/NAME.mjs http://127.0.0.1:8080");
  process.exit(2);
}
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  // Chromium's sandbox does not start as root, and CI runs as root.
  args: ["--no-sandbox"],
});
let passed = 0;
let failed = 0;

/** Runs one test in its own browser context. Page and console errors fail it unless they match `expected`. */
export async function check(name, body, { expected, ...options } = {}) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true, ...options });
  context.setDefaultTimeout(30_000);
  const errors = [];
  try {
    if (process.env.VELODROME_API_KEY)
      await context.request.post(`${base}/session`, { data: { key: process.env.VELODROME_API_KEY } });
    await recordUsedControls(context);
    const page = await context.newPage();
    page.on("pageerror", (error) => errors.push(error.message));
    page.on("console", (message) => message.type() === "error" && errors.push(message.text()));
    await body(page);
    const unexpected = errors.filter((text) => !expected?.test(text));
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

/** Every control that a test has used, as `page tag label`. */
export const used = new Set();

/** Identifies a control. Unlabelled controls in rows count as one, as do summaries, whose text changes. */
const CONTROL_ID = `(element) => {
  const own = element.getAttribute("aria-label") ?? element.labels?.[0]?.textContent;
  const label = own ?? (element.closest("li, td, summary") ? "one-of-many" : element.textContent);
  return location.pathname + " " + element.tagName.toLowerCase() + " " + label.trim().split(/[ …]/)[0];
}`;

async function recordUsedControls(context) {
  await context.exposeBinding("recordUse", (_, control) => used.add(control));
  await context.addInitScript(`{
    const name = ${CONTROL_ID};
    for (const kind of ["click", "input"])
      document.addEventListener(kind, ({ target }) => {
        const control = target.closest?.("button, input, select, textarea, summary");
        if (control) recordUse(name(control));
      }, true);
  }`);
}

/** The controls currently on the page. */
export const controls = (page) =>
  page.evaluate(
    `[...document.querySelectorAll("button, input, select, textarea, summary")].map(${CONTROL_ID})`,
  );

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

/** Repeats an assertion until it holds. */
export async function eventually(page, assertion) {
  for (let tries = 0; tries < 100; tries++) {
    if (
      await assertion().then(
        () => true,
        () => false,
      )
    )
      return;
    await page.waitForTimeout(200);
  }
  await assertion();
}

export async function enter(input, text) {
  await input.fill(text);
  await input.press("Enter");
}
