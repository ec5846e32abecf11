import type { Alert, Alerts as AlertLog } from "../../api";
import { clock, dayOf } from "../../format";
import { useLive } from "../../live";
import { useResource } from "../../resource";
import { downText, useNode } from "../../shell/node";
import css from "./Overview.module.css";

const describe = ({ node, text }: Alert) => (node ? `${node}: ${text}` : text);
const tone = ({ severity }: Alert) => (severity === "critical" ? "bad" : "warn");

/** Sums up the alerts of all nodes; expands to those that are no faults, and to this node's resolved ones. */
export function Alerts() {
  const active = useLive((live) => live.alerts);
  const { data } = useResource<AlertLog>("/alerts", 10_000);
  const recent = data?.recent ?? [];
  const levels = active.filter(({ isFault }) => !isFault);
  // Shown immediately, whereas the node-down alert has a delay.
  const down = downText(useNode().data?.nodesDown ?? []);
  const [worst] = active;
  const summary =
    active.length === 1 && !worst.isFault
      ? describe(worst)
      : `${active.length || "No"} alert${active.length === 1 ? "" : "s"}`;
  return (
    <details className={css.alerts}>
      <summary className={down ? "bad" : worst ? tone(worst) : "dim"}>{down || summary}</summary>
      <ul>
        {levels.map((alert) => (
          <AlertItem key={`${alert.node} ${alert.name}`} alert={alert} />
        ))}
        {recent.map((alert) => (
          <li key={alert.name + alert.sinceMs} className="dim">
            {alert.text} (from {dayOf(alert.sinceMs) + clock(alert.sinceMs)} to {clock(alert.endedMs)})
          </li>
        ))}
        {levels.length + recent.length === 0 && (
          <li className="dim">No {active.length > 0 && "other "}alerts since the node started.</li>
        )}
      </ul>
    </details>
  );
}

/** Everything that is broken on any node, with the cure. */
export function Faults() {
  const faults = useLive((live) => live.alerts).filter(({ isFault }) => isFault);
  if (faults.length === 0) return null;
  return (
    <ul className={css.faults} aria-label="Faults">
      {faults.map((alert) => (
        <AlertItem key={`${alert.node} ${alert.name}`} alert={alert} />
      ))}
    </ul>
  );
}

function AlertItem({ alert }: { alert: Alert }) {
  return (
    <li data-severity={alert.severity}>
      <strong className={tone(alert)}>{describe(alert)}</strong>{" "}
      <span className="dim">since {dayOf(alert.sinceMs) + clock(alert.sinceMs)}</span>
      <p>{alert.cure}</p>
    </li>
  );
}
