import { create } from "zustand";
import type { Alert, Sample } from "./api";
import { merge } from "./history";
import { get } from "./http";
import { refresh } from "./resource";

const RETRY_MS = 2000;
/** A host that loses power does not close its connections, so only a timeout detects it. */
const STREAM_TIMEOUT_MS = 5000;

/** Metrics of the node that serves the page, or cluster-wide totals. */
export type Scope = "node" | "cluster";

type Live = Record<Scope, Sample[]> & {
  state: "connecting" | "live" | "lost";
  /** The node does not respond at all. False if it only rejects the event stream. */
  unreachable: boolean;
  /** In a cluster, the alerts of all nodes. */
  alerts: Alert[];
};

export const useLive = create<Live>(() => ({
  state: "connecting",
  unreachable: false,
  node: [],
  cluster: [],
  alerts: [],
}));

export function useLatest(): Sample | undefined {
  return useLive((live) => live.node.at(-1));
}

/**
 * Keeps one event stream open while the tab is visible. Browsers allow six connections per host, so hidden tabs
 * close theirs.
 */
export function startLive(): void {
  let source: EventSource | null = null;
  let timer = 0;

  const close = () => {
    clearTimeout(timer);
    source?.close();
    source = null;
  };
  const onStreamLost = async () => {
    close();
    useLive.setState({ state: "lost" });
    timer = window.setTimeout(open, RETRY_MS);
    const unreachable = await isUnreachable();
    useLive.setState(({ state }) => ({ unreachable: unreachable && state === "lost" }));
  };
  const resetTimeout = () => {
    clearTimeout(timer);
    timer = window.setTimeout(onStreamLost, STREAM_TIMEOUT_MS);
  };
  const open = () => {
    close();
    resetTimeout();
    const stream = new EventSource("/live");
    source = stream;
    stream.onopen = () => {
      useLive.setState({ state: "live", unreachable: false });
      subscribe(stream);
    };
    stream.onerror = onStreamLost;
    stream.addEventListener("sample", resetTimeout);
    const showAlerts = (event: MessageEvent) => useLive.setState({ alerts: JSON.parse(event.data) });
    stream.addEventListener("alerts", showAlerts);
    stream.addEventListener("cluster-alerts", (event) => {
      stream.removeEventListener("alerts", showAlerts);
      showAlerts(event);
    });
    stream.addEventListener("nodes-down", () => {
      refresh("/node");
      refresh("/cluster/overview");
    });
  };

  document.addEventListener("visibilitychange", () => (document.hidden ? close() : open()));
  if (!document.hidden) open();
}

/** Backfills the history before appending streamed samples, so that the page is laid out only once. */
function subscribe(stream: EventSource): void {
  for (const scope of ["node", "cluster"] as const) {
    const add = (samples: Sample[]) => useLive.setState((live) => ({ [scope]: merge(live[scope], samples) }));
    const backfill = get<{ samples: Sample[] }>(`/history?cluster=${scope === "cluster"}`)
      .catch(() => ({ samples: [] }))
      .then(({ samples }) => add(samples));
    stream.addEventListener(scope === "node" ? "sample" : "cluster", (event) => {
      backfill.then(() => add([JSON.parse(event.data)]));
    });
  }
}

/** A proxy returns 502 or above when it cannot reach the node. */
async function isUnreachable(): Promise<boolean> {
  const response = await fetch("/node", { signal: AbortSignal.timeout(STREAM_TIMEOUT_MS) }).catch(() => null);
  return !response || response.status >= 502;
}
