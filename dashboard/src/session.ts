// A session ends with a reload, which leaves no value, command or open stream in the page.

let hasSession = false;

/** Takes note of a response. The page is wiped if the node no longer accepts its session. */
export function watchSession(path: string, { ok, status }: Response): void {
  if (ok && path === "/node") hasSession = true;
  if (status !== 401) return;
  // The session may also have ended before this page was loaded.
  sessionStorage.clear();
  if (!hasSession) return;
  hasSession = false;
  restartPage(location.pathname);
}

/** Loads the dashboard anew, without the old URL's key names. */
export function restartPage(path: string): void {
  sessionStorage.clear();
  document.body.replaceChildren();
  location.replace(path);
}
