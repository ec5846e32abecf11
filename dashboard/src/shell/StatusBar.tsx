import { Link } from "@tanstack/react-router";
import { bytes, duration, micros, percent, rate } from "../format";
import { useLatest, useLive } from "../live";
import { useIsStale } from "../resource";
import { downText, useNode } from "./node";
import css from "./StatusBar.module.css";

const STATES = { connecting: "connecting", live: "live", stale: "stale", lost: "disconnected" };

/** The node's status, shown on every page. */
export function StatusBar() {
  const { data: node } = useNode();
  const isStale = useIsStale();
  const state = useLive((live) => (live.state === "live" && isStale ? "stale" : live.state));
  const alerts = useLive((live) => live.alerts);
  const sample = useLatest();
  const down = downText(node?.nodesDown ?? []);
  const reads = sample ? sample.hits + sample.misses : 0;
  return (
    <footer className={css.bar}>
      <span className={css.state} data-state={state}>
        {STATES[state]}
      </span>
      {node && (
        <>
          <span className={css.name}>{node.name}</span>
          <span className={css.more}>{node.version}</span>
          <span className={css.more} title={node.driverNote ?? undefined}>
            {node.driver}
          </span>
          <span className={css.more}>up {duration(node.uptimeMs)}</span>
        </>
      )}
      <span className={css.gap} />
      {sample && (
        <>
          <span className={css.metric}>{rate(sample.ops)}</span>
          <span className={`${css.metric} ${css.more}`}>
            {reads ? `${percent(sample.hits / reads)} hits` : "no reads"}
          </span>
          <span className={`${css.metric} ${css.more}`}>
            p99 {sample.total ? micros(sample.total.p99Us) : "–"}
          </span>
          <span className={css.memory}>
            {bytes(sample.memoryBytes)} of {bytes(sample.memoryMaxBytes)}
          </span>
        </>
      )}
      <Link
        to="/"
        className={css.alerts}
        data-worst={
          down || alerts.some(({ severity }) => severity === "critical") ? "critical" : alerts[0]?.severity
        }
      >
        {down || `${alerts.length || "no"} alert${alerts.length === 1 ? "" : "s"}`}
      </Link>
    </footer>
  );
}
