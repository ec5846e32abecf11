// Judges how a page looks: nothing is cut off, nothing jumps, nothing fails to load.
// If VELODROME_SCREENSHOTS names a folder, a picture of each page is kept there.

export const LOOKS = ["light", "dark"].flatMap((colorScheme) =>
  [1440, 400].map((width) => ({
    name: `${width}-${colorScheme}`,
    options: { colorScheme, viewport: { width, height: 900 } },
  })),
);

const LOADED_WITHIN_MS = 60_000;
const PICTURE_HEIGHT_MAX = 2400;

/** Starts to watch a page. The function that it returns waits until the page has loaded, and lists its flaws. */
export async function watch(page, look) {
  await page.addInitScript(noteJumps);
  await page.addInitScript(noteReadings);
  return async (name) => {
    await page.waitForFunction(isLoaded, null, { timeout: LOADED_WITHIN_MS });
    const flaws = [...(await page.evaluate(cutOff)), ...(await page.evaluate(() => window.jumps.splice(0)))];
    const folder = process.env.VELODROME_SCREENSHOTS;
    if (folder) await photograph(page, `${folder}/${name}-${look.name}.png`);
    return [...new Set(flaws)].slice(0, 5).map((flaw) => `${name}: ${flaw}`);
  };
}

async function photograph(page, path) {
  const size = page.viewportSize();
  const hidden = await page.locator("main").evaluate((main) => main.scrollHeight - main.clientHeight);
  await page.setViewportSize({ ...size, height: Math.min(size.height + hidden, PICTURE_HEIGHT_MAX) });
  await page.screenshot({ path });
  await page.setViewportSize(size);
}

// The rest runs in the browser.

/** Counts the routes that have not answered yet. Refreshes never end, so they do not count. */
function noteReadings() {
  const [fetch, asked] = [window.fetch, new Set()];
  window.readings = { open: 0, quietFrames: 0 };
  window.fetch = async (path, init) => {
    if (asked.has(path)) return fetch(path, init);
    asked.add(path);
    window.readings.open += 1;
    try {
      return await fetch(path, init);
    } finally {
      window.readings = { open: window.readings.open - 1, quietFrames: 0 };
    }
  };
}

/** Runs once a frame. An answer may lead to the next request, so it waits for some quiet frames. */
function isLoaded() {
  const { readings } = window;
  const quiet = readings.open === 0 && document.querySelector("main")?.children.length > 1;
  readings.quietFrames = quiet ? (readings.quietFrames + 1) % 10 : 0;
  return readings.quietFrames === 9;
}

/** Notes what moves up or down before the first click. Rows may: they are sorted by live figures. */
function noteJumps() {
  window.jumps = [];
  const observer = new PerformanceObserver((shifts) => {
    for (const { node, previousRect, currentRect } of shifts.getEntries().flatMap(({ sources }) => sources)) {
      const pixels = Math.round(currentRect.top - previousRect.top);
      if (Math.abs(pixels) > 2 && node?.parentElement?.closest("main, tbody, ul, ol, svg")?.matches("main"))
        window.jumps.push(`"${node.textContent.slice(0, 40)}" jumps by ${pixels} px`);
    }
  });
  observer.observe({ type: "layout-shift" });
  addEventListener("click", () => observer.disconnect(), true);
}

/** Finds boxes that hide a part of their width without an ellipsis that says so. */
function cutOff() {
  return [...document.querySelectorAll("html, body *:not(.unseen, input, textarea, select, svg *)")]
    .filter((element) => {
      const { overflowX, textOverflow } = getComputedStyle(element);
      const hides = element.matches("html") || (overflowX !== "visible" && textOverflow !== "ellipsis");
      return hides && element.scrollWidth > element.clientWidth + 1;
    })
    .map(
      (it) =>
        `${it.tagName} "${it.textContent.slice(0, 40)}" is cut by ${it.scrollWidth - it.clientWidth} px`,
    );
}
