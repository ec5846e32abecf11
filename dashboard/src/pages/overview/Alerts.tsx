import type { Alert, Alerts as AlertLog } from "../../api";
import { clock, dayOf } from "../../format";
import { useLive } from "../../live";
import { useResource } from "../../resource";
import { downText, useNode } from "../../shell/node";
import css from "./Overview.module.css";

const describe = ({ node, text }: Alert) => (node ? `${node}: ${text}` : text);

/** Shows the most severe alert of any node; expands to all active alerts and this node's recent ones. */
export function Alerts() {
  const active = useLive((live) => live.alerts);
  const { data } = useResource<AlertLog>("/alerts", 10_000);
  const recent = data?.recent ?? [];
  const worst = active.find(({ severity }) => severity === "critical") ?? active[0];
  // Shown immediately: the node-down alert is delayed so that a restart does not trigger it.
  const down = downText(useNode().data?.nodesDown ?? []);
  return (
    <details className={css.alerts}>
      <summary className={down || worst?.severity === "critical" ? "bad" : worst ? "warn" : "dim"}>
        {down || (worst && describe(worst)) || "No alerts"}
        {active.length > 1 && `, and ${active.length - 1} more`}
      </summary>
      <ul>
        {active.map((alert) => (
          <li key={`${alert.node} ${alert.name}`} className={alert.severity === "critical" ? "bad" : "warn"}>
            {describe(alert)} <span className="dim">since {dayOf(alert.sinceMs) + clock(alert.sinceMs)}</span>
          </li>
        ))}
        {recent.map((alert) => (
          <li key={alert.name + alert.sinceMs} className="dim">
            {alert.text}, from {dayOf(alert.sinceMs) + clock(alert.sinceMs)} to {clock(alert.endedMs)}
          </li>
        ))}
        {active.length + recent.length === 0 && <li className="dim">No alerts since the node started.</li>}
      </ul>
    </details>
  );
}
