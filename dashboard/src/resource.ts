import { useEffect } from "react";
import { create } from "zustand";
import { useShallow } from "zustand/react/shallow";
import { get, HttpError } from "./http";

/** The cached state of one GET route. An error keeps the data of the last successful response. */
export type Resource<T> = { data?: T; error?: HttpError; fetchedMs: number };

const NOT_LOADED: Resource<never> = { fetchedMs: 0 };
const CACHED_MAX = 200;
/** Polling uses at most this fraction of the node's time, so slow routes are polled less often. */
const DUTY_CYCLE_MAX = 0.05;
/** These are slow only while a node is failing, when they matter most. */
const URGENT_PATHS = ["/node", "/cluster/overview"];
/** Data that is this much older than its polling interval is stale. */
const LATE_MS = 3000;

const cache = create<Record<string, Resource<unknown>>>(() => ({}));

/** The latest request number per path, used to discard stale responses. */
const latestRequestIds = new Map<string, number>();

/** Fetches `path` now. Resolves once the response or the error is cached. */
export async function refresh(path: string): Promise<void> {
  const requestId = (latestRequestIds.get(path) ?? 0) + 1;
  latestRequestIds.set(path, requestId);
  let result: Resource<unknown>;
  try {
    result = { data: await get(path), fetchedMs: Date.now() };
  } catch (error) {
    const failure = error instanceof HttpError ? error : new HttpError(0, String(error));
    result = { data: cache.getState()[path]?.data, error: failure, fetchedMs: Date.now() };
  }
  if (latestRequestIds.get(path) !== requestId) return;
  latestRequestIds.delete(path);
  const entries = Object.entries(cache.getState()).filter(([other]) => other !== path);
  entries.push([path, result]);
  cache.setState(Object.fromEntries(entries.slice(-CACHED_MAX)), true);
}

/** Refetches every cached path that starts with `prefix`, for example after a write. */
export async function refreshAll(prefix: string): Promise<void> {
  await Promise.all(
    Object.keys(cache.getState())
      .filter((path) => path.startsWith(prefix))
      .map(refresh),
  );
}

/** Whether each polled path has stale data. */
const staleness = create<Record<string, boolean>>(() => ({}));

/** Whether anything on the page is older than it should be. */
export const useIsStale = () => staleness((paths) => Object.values(paths).includes(true));

type Subscription = { subscribers: number; timer: number; staleTimer: number };
const subscriptions = new Map<string, Subscription>();

/**
 * Polls `path` every `everyMs` while it has subscribers and the tab is visible; 0 fetches it once. All subscribers
 * of a path share one poll.
 */
function subscribe(path: string, everyMs: number): () => void {
  const entry = subscriptions.get(path) ?? { subscribers: 0, timer: 0, staleTimer: 0 };
  subscriptions.set(path, entry);
  entry.subscribers += 1;

  const markFresh = () => {
    clearTimeout(entry.staleTimer);
    if (staleness.getState()[path]) staleness.setState({ [path]: false });
    if (entry.subscribers > 0 && everyMs > 0)
      entry.staleTimer = window.setTimeout(() => staleness.setState({ [path]: true }), everyMs + LATE_MS);
  };
  let previousTookMs = 0;
  const poll = async () => {
    const startMs = performance.now();
    if (!document.hidden) await refresh(path);
    if (entry.subscribers === 0 || everyMs === 0) return;
    markFresh();
    const tookMs = URGENT_PATHS.includes(path) ? 0 : performance.now() - startMs;
    // One slow response says nothing about the route's cost.
    entry.timer = window.setTimeout(
      poll,
      Math.max(everyMs, Math.min(tookMs, previousTookMs) / DUTY_CYCLE_MAX),
    );
    previousTookMs = tookMs;
  };
  if (entry.subscribers === 1) {
    markFresh();

    const { data, error, fetchedMs } = cache.getState()[path] ?? NOT_LOADED;
    const remainingMs = everyMs - (Date.now() - fetchedMs);
    if (data === undefined || error || (everyMs > 0 && remainingMs <= 0)) poll();
    else if (everyMs > 0) entry.timer = window.setTimeout(poll, remainingMs);
  }
  return () => {
    entry.subscribers -= 1;
    if (entry.subscribers > 0) return;
    clearTimeout(entry.timer);
    markFresh();
    subscriptions.delete(path);
  };
}

/** The cached state of several paths, kept current by polling. */
export function useResources<T>(paths: string[], everyMs: number): Resource<T>[] {
  const joined = paths.join("\n");
  useEffect(() => {
    const unsubscribers = joined ? joined.split("\n").map((path) => subscribe(path, everyMs)) : [];
    return () => {
      for (const unsubscribe of unsubscribers) unsubscribe();
    };
  }, [joined, everyMs]);
  return cache(useShallow((all) => paths.map((path) => (all[path] ?? NOT_LOADED) as Resource<T>)));
}

export function useResource<T>(path: string, everyMs: number): Resource<T> {
  return useResources<T>([path], everyMs)[0];
}
