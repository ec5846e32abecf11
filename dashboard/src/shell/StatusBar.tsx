import { Link } from "@tanstack/react-router";
import { bytes, micros, percent, rate, span } from "../format";
import { useLatest, useLive } from "../live";
import { downText, useNode } from "./node";
import css from "./StatusBar.module.css";

const STATES = { connecting: "connecting", live: "live", lost: "no connection" };

/** How the node is, on every page. */
export function StatusBar() {
  const { data: node } = useNode();
  const state = useLive((live) => live.state);
  const alerts = useLive((live) => live.alerts);
  const now = useLatest();
  const down = downText(node?.nodesDown ?? []);
  const reads = now ? now.hits + now.misses : 0;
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
          <span className={css.more}>up {span(node.uptimeMs)}</span>
        </>
      )}
      <span className={css.gap} />
      {now && (
        <>
          <span className={css.figure}>{rate(now.ops)}</span>
          <span className={`${css.figure} ${css.more}`}>
            {reads ? `${percent(now.hits / reads)} hits` : "no reads"}
          </span>
          <span className={`${css.figure} ${css.more}`}>p99 {now.total ? micros(now.total.p99Us) : "–"}</span>
          <span className={css.memory}>
            {bytes(now.memoryBytes)} of {bytes(now.memoryMaxBytes)}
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
