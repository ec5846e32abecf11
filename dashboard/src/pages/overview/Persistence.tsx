import type { NodeSummary } from "../../api";
import { type Column, Table } from "../../components/Table";
import { bytes, clock, dayOf, duration } from "../../format";
import { useResource } from "../../resource";
import css from "./Overview.module.css";

type State = NonNullable<NodeSummary["persistence"]>;

/** Metrics without a value are absent. */
type BackupMetrics = { velodrome_backup_age_seconds?: number; velodrome_backup_failed?: number };

function stateColumn(
  name: string,
  text: (state: State) => string,
  isBad?: (state: State) => boolean,
): Column<NodeSummary> {
  const value = ({ persistence }: NodeSummary) => (persistence ? text(persistence) : "–");
  const show = (node: NodeSummary) => (
    <span className={node.persistence && isBad?.(node.persistence) ? "bad" : undefined}>{value(node)}</span>
  );
  return { name, value, show };
}

function describeAof({ hasAof, isAofUnwritable }: State): string {
  if (isAofUnwritable) return "cannot be written";
  return hasAof ? "on" : "off";
}

function describeSnapshot({ hasSnapshots, hasSnapshotFailed, snapshotAtMs }: State): string {
  if (hasSnapshotFailed) return "failed";
  if (snapshotAtMs) return dayOf(snapshotAtMs) + clock(snapshotAtMs);
  return hasSnapshots ? "none yet" : "off";
}

/** What would survive a restart: each node's append-only log, snapshot and disk, and the last backup. */
export function Persistence({ nodes }: { nodes: NodeSummary[] }) {
  return (
    <section className={css.section}>
      <header>
        <h2>Persistence</h2>
      </header>
      <LastBackup />
      <Table<NodeSummary>
        label="Persistence"
        rows={nodes.some(({ persistence }) => persistence) ? nodes : []}
        id={({ name }) => name}
        sort="node"
        empty="No data is kept on disk. --data-dir and --appendonly change that."
        even
        columns={[
          { name: "node", title: true, value: ({ name }) => name },
          stateColumn("append-only log", describeAof, (state) => state.isAofUnwritable),
          stateColumn("last snapshot", describeSnapshot, (state) => state.hasSnapshotFailed),
          stateColumn("free disk", ({ disk }) =>
            disk ? `${bytes(disk.freeBytes)} of ${bytes(disk.sizeBytes)}` : "–",
          ),
        ]}
      />
    </section>
  );
}

function LastBackup() {
  const { data } = useResource<BackupMetrics>("/metrics/json", 15_000);
  const ageS = data?.velodrome_backup_age_seconds;
  const age = ageS === undefined ? "none recorded" : `${duration(ageS * 1000)} ago`;
  return (
    <p className="dim">
      Last backup: {data ? age : "…"}
      {Boolean(data?.velodrome_backup_failed) && <span className="bad">. The latest attempt failed.</span>}
    </p>
  );
}
