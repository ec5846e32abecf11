import type { NodeNow, Sample } from "../../api";
import { bytes, count, micros, percent, rate } from "../../format";
import { hitShare } from "../../history";
import { type Column, Table } from "../../parts/Table";
import { ViewLink } from "../../parts/ViewLink";
import { searchOf, timeOf, useView } from "../../view";
import css from "./Dashboard.module.css";

function figure(
  name: string,
  pick: (sample: Sample) => number | null | undefined,
  format: (value: number) => string,
): Column<NodeNow> {
  const value = ({ latest, isDown }: NodeNow) => (latest && !isDown ? pick(latest) : null) ?? -1;
  return { name, value, show: (node) => (value(node) < 0 ? "–" : format(value(node))) };
}

/** Each node's part of the totals. Its name leads to its own charts, at the same moment. */
export function Nodes({ nodes, own }: { nodes: NodeNow[]; own: string }) {
  const [view] = useView();
  const link = ({ name, url, isDown }: NodeNow) => {
    if (name === own) return <ViewLink change={{ tab: "node" }}>{name}</ViewLink>;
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
      <Table<NodeNow>
        label="Nodes"
        rows={nodes}
        id={({ name }) => name}
        sort="node"
        empty="No node is known."
        even
        columns={[
          {
            name: "node",
            title: true,
            value: ({ name }) => name,
            show: (node) => (
              <>
                {link(node)} {node.isDown && <span className="bad">down</span>}
                {!node.isDown && !node.latest && (
                  <span className="warn" title="It sends no figures: it is silent, or runs an older release.">
                    not counted
                  </span>
                )}
              </>
            ),
          },
          figure("commands", (s) => s.ops, rate),
          figure("hits", hitShare, percent),
          figure("p99", (s) => s.total?.p99Us, micros),
          { ...figure("connections", (s) => s.connections, count), minor: true },
          { ...figure("keys", (s) => s.items, count), hint: "Without copies" },
          { ...figure("memory", (s) => s.memoryBytes, bytes), hint: "With copies" },
        ]}
      />
    </section>
  );
}
