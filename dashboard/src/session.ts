// A session ends with a reload, which leaves no value, command or open stream in the page.

/** Names the session in this tab. Each entry of the browser's history carries the name of its session. */
const STORAGE_KEY = "velodrome-session";

let state: "none" | "open" | "restarting" = "none";

export const isRestarting = () => state === "restarting";

/** Takes note of a response. The page is wiped if the node no longer accepts its session. */
export function watchSession(path: string, { ok, status }: Response): void {
  if (ok && path === "/node" && state === "none") {
    state = "open";
    sessionStorage.setItem(STORAGE_KEY, sessionStorage.getItem(STORAGE_KEY) ?? String(Math.random()));
    checkHistoryEntry();
  }
  if (status !== 401) return;
  // The session may also have ended before this page was loaded.
  sessionStorage.clear();
  if (state === "open") restartPage(location.pathname);
  else checkHistoryEntry();
}

/** Loads the dashboard anew, without the old URL's key names. */
export function restartPage(path: string): void {
  sessionStorage.clear();
  replacePage(path);
}

/** A page cannot delete history entries, so those of an ended session lose their key names when they are visited. */
export function watchHistory(): void {
  // The browser may keep a page that was left, and show it again after its session has ended.
  addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
  window.navigation?.addEventListener("currententrychange", checkHistoryEntry);
  checkHistoryEntry();
}

function checkHistoryEntry(): void {
  const entry = window.navigation?.currentEntry;
  if (!entry || isRestarting()) return;
  const [owner, session] = [entry.getState(), sessionStorage.getItem(STORAGE_KEY)];
  if (owner === session) return;
  if (owner && location.search) replacePage(location.pathname);
  else if (session) navigation.updateCurrentEntry({ state: session });
}

function replacePage(path: string): void {
  state = "restarting";
  document.body.replaceChildren();
  location.replace(path);
}
