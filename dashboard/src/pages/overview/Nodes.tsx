import type { NodeSummary, Sample } from "../../api";
import { type Column, Table } from "../../components/Table";
import { ViewLink } from "../../components/ViewLink";
import { bytes, count, micros, percent, rate } from "../../format";
import { hitRatio } from "../../history";
import { searchOf, timeOf, useView } from "../../view";
import css from "./Overview.module.css";

function metricColumn(
  name: string,
  select: (sample: Sample) => number | null | undefined,
  format: (value: number) => string,
): Column<NodeSummary> {
  const value = ({ latest, isDown }: NodeSummary) => (latest && !isDown ? select(latest) : null) ?? -1;
  return { name, value, show: (node) => (value(node) < 0 ? "–" : format(value(node))) };
}

/** Per-node metrics. Each name links to that node's charts for the same time range. */
export function Nodes({ nodes, thisNode }: { nodes: NodeSummary[]; thisNode: string }) {
  const [view] = useView();
  const link = ({ name, url, isDown }: NodeSummary) => {
    if (name === thisNode) return <ViewLink change={{ tab: "node" }}>{name}</ViewLink>;
    return url && !isDown ? (
      <a href={`${url}/ui/${searchOf({ ...timeOf(view), tab: "node" })}`}>{name}</a>
    ) : (
      name
    );
  };
  return (
    <section className={css.section}>
      <header>
        <h2>Nodes</h2>
        <span className="dim">in the last second</span>
      </header>
      <Table<NodeSummary>
        label="Nodes"
        rows={nodes}
        id={({ name }) => name}
        sort="node"
        empty="No known nodes."
        even
        columns={[
          {
            name: "node",
            title: true,
            value: ({ name }) => name,
            show: (node) => (
              <>
                {link(node)} {node.isDown && <span className="bad">down</span>}
                {!node.isDown && node.isDraining && <span className="warn">draining </span>}
                {!node.isDown && node.isStandby && <span className="dim">standby </span>}
                {!node.isDown && !node.latest && (
                  <span
                    className="warn"
                    title="Excluded from the totals: the node is unresponsive or runs an older release."
                  >
                    no metrics
                  </span>
                )}
              </>
            ),
          },
          { name: "version", value: ({ version }) => version ?? "–", minor: true },
          metricColumn("commands", (s) => s.ops, rate),
          { ...metricColumn("errors", (s) => s.serverErrors, rate), hint: "Server errors", minor: true },
          { ...metricColumn("hits", hitRatio, percent), heading: "hit ratio" },
          metricColumn("p99", (s) => s.total?.p99Us, micros),
          { ...metricColumn("connections", (s) => s.connections, count), minor: true },
          { ...metricColumn("keys", (s) => s.items, count), hint: "Excluding replicas" },
          { ...metricColumn("memory", (s) => s.memoryBytes, bytes), hint: "Including replicas" },
        ]}
      />
    </section>
  );
}
