// Layout checks: no clipped content, no layout shifts, and all requests complete. If VELODROME_SCREENSHOTS names a
// directory, a screenshot of each page is saved there.

export const DISPLAYS = ["light", "dark"].flatMap((colorScheme) =>
  [1440, 400].map((width) => ({
    name: `${width}-${colorScheme}`,
    options: { colorScheme, viewport: { width, height: 900 } },
  })),
);

const LOADED_WITHIN_MS = 60_000;
const SCREENSHOT_HEIGHT_MAX = 2400;

/** Instruments a page. The returned function waits until the page has loaded, and lists its layout issues. */
export async function watchLayout(page, display) {
  await page.addInitScript(recordLayoutShifts);
  await page.addInitScript(trackRequests);
  return async (name) => {
    await page.waitForFunction(isLoaded, null, { timeout: LOADED_WITHIN_MS });
    const issues = [
      ...(await page.evaluate(findClipped)),
      ...(await page.evaluate(() => window.layoutShifts.splice(0))),
    ];
    const directory = process.env.VELODROME_SCREENSHOTS;
    if (directory) await saveScreenshot(page, `${directory}/${name}-${display.name}.png`);
    return [...new Set(issues)].slice(0, 5).map((issue) => `${name}: ${issue}`);
  };
}

async function saveScreenshot(page, path) {
  const size = page.viewportSize();
  const hidden = await page.locator("main").evaluate((main) => main.scrollHeight - main.clientHeight);
  await page.setViewportSize({ ...size, height: Math.min(size.height + hidden, SCREENSHOT_HEIGHT_MAX) });
  await page.screenshot({ path });
  await page.setViewportSize(size);
}

// The rest runs in the browser.

/** Counts routes whose first request is pending. Polling never ends, so repeat requests are ignored. */
function trackRequests() {
  const [fetch, requested] = [window.fetch, new Set()];
  window.requests = { open: 0, quietFrames: 0 };
  window.fetch = async (path, init) => {
    if (requested.has(path)) return fetch(path, init);
    requested.add(path);
    window.requests.open += 1;
    try {
      return await fetch(path, init);
    } finally {
      window.requests = { open: window.requests.open - 1, quietFrames: 0 };
    }
  };
}

/** Runs once per frame. A response may trigger another request, so it waits for several idle frames. */
function isLoaded() {
  const { requests } = window;
  const quiet = requests.open === 0 && document.querySelector("main")?.children.length > 1;
  requests.quietFrames = quiet ? (requests.quietFrames + 1) % 10 : 0;
  return requests.quietFrames === 9;
}

/** Records vertical layout shifts before the first click. Rows are exempt: they are sorted by live values. */
function recordLayoutShifts() {
  window.layoutShifts = [];
  const observer = new PerformanceObserver((shifts) => {
    for (const { node, previousRect, currentRect } of shifts.getEntries().flatMap(({ sources }) => sources)) {
      const pixels = Math.round(currentRect.top - previousRect.top);
      if (Math.abs(pixels) > 2 && node?.parentElement?.closest("main, tbody, ul, ol, svg")?.matches("main"))
        window.layoutShifts.push(`"${node.textContent.slice(0, 40)}" shifts by ${pixels} px`);
    }
  });
  observer.observe({ type: "layout-shift" });
  addEventListener("click", () => observer.disconnect(), true);
}

/** Finds elements that clip their content horizontally without an ellipsis. */
function findClipped() {
  return [...document.querySelectorAll("html, body *:not(.visually-hidden, input, textarea, select, svg *)")]
    .filter((element) => {
      const { overflowX, textOverflow } = getComputedStyle(element);
      const hides = element.matches("html") || (overflowX !== "visible" && textOverflow !== "ellipsis");
      return hides && element.scrollWidth > element.clientWidth + 1;
    })
    .map(
      (it) =>
        `${it.tagName} "${it.textContent.slice(0, 40)}" is clipped by ${it.scrollWidth - it.clientWidth} px`,
    );
}
