import { create } from "zustand";
import type { Alert, Sample } from "./api";
import { merge } from "./history";
import { get } from "./http";

const RETRY_MS = 2000;
/** A machine that is switched off closes no connection. Only its silence tells. */
const SILENCE_MS_MAX = 5000;

/** Whose figures: those of the node that serves the page, or the totals of all nodes. */
export type Scope = "node" | "cluster";

type Live = Record<Scope, Sample[]> & {
  state: "connecting" | "live" | "lost";
  /** The node does not answer at all. One that only refuses the stream is not gone. */
  gone: boolean;
  alerts: Alert[];
};

export const useLive = create<Live>(() => ({
  state: "connecting",
  gone: false,
  node: [],
  cluster: [],
  alerts: [],
}));

export function useLatest(): Sample | undefined {
  return useLive((live) => live.node.at(-1));
}

/**
 * Keeps one event stream open while the tab is visible. Browsers allow six connections to a host, so hidden tabs
 * must not hold one.
 */
export function startLive(): void {
  let source: EventSource | null = null;
  let timer = 0;

  const close = () => {
    clearTimeout(timer);
    source?.close();
    source = null;
  };
  const lose = async () => {
    close();
    useLive.setState({ state: "lost" });
    timer = window.setTimeout(open, RETRY_MS);
    const gone = await isGone();
    useLive.setState(({ state }) => ({ gone: gone && state === "lost" }));
  };
  const watch = () => {
    clearTimeout(timer);
    timer = window.setTimeout(lose, SILENCE_MS_MAX);
  };
  const open = () => {
    close();
    watch();
    const stream = new EventSource("/live");
    source = stream;
    stream.onopen = () => {
      useLive.setState({ state: "live", gone: false });
      follow(stream);
    };
    stream.onerror = lose;
    stream.addEventListener("sample", watch);
    stream.addEventListener("alerts", (event) => {
      useLive.setState({ alerts: JSON.parse(event.data) });
    });
  };

  document.addEventListener("visibilitychange", () => (document.hidden ? close() : open()));
  if (!document.hidden) open();
}

/** Reads what was missed, then adds the stream's samples. In this order, a page is drawn only once. */
function follow(stream: EventSource): void {
  for (const scope of ["node", "cluster"] as const) {
    const add = (samples: Sample[]) => useLive.setState((live) => ({ [scope]: merge(live[scope], samples) }));
    const past = get<{ samples: Sample[] }>(`/history?cluster=${scope === "cluster"}`)
      .catch(() => ({ samples: [] }))
      .then(({ samples }) => add(samples));
    stream.addEventListener(scope === "node" ? "sample" : "cluster", (event) => {
      past.then(() => add([JSON.parse(event.data)]));
    });
  }
}

/** A proxy answers 502 or more for a node that it cannot reach. */
async function isGone(): Promise<boolean> {
  const answer = await fetch("/node", { signal: AbortSignal.timeout(SILENCE_MS_MAX) }).catch(() => null);
  return !answer || answer.status >= 502;
}
