import type { ClusterSettings, SettingDifference } from "../../api";
import { Notice } from "../../components/Notice";
import { type Column, Table } from "../../components/Table";
import { type Resource, useResources } from "../../resource";

export const DIFFERENCES_PATH = "/cluster/settings";

type Row = Pick<SettingDifference, "name" | "clusterWide"> & { value: string; nodes: string };

const COLUMNS: Column<Row>[] = [
  { name: "setting", title: true, value: ({ name }) => name, show: ({ name }) => <code>{name}</code> },
  { name: "value", value: ({ value }) => value, show: ({ value }) => <code>{value || "(empty)"}</code> },
  { name: "nodes", value: ({ nodes }) => nodes },
  {
    name: "advice",
    wide: true,
    minor: true,
    value: ({ clusterWide }) =>
      clusterWide
        ? "Keys are treated differently by node. Change it below to set all nodes."
        : "May be intended.",
  },
];

/** The comparison of all nodes; undefined on a standalone node. */
export function useDifferences(clustered: boolean) {
  return useResources<ClusterSettings>(clustered ? [DIFFERENCES_PATH] : [], 10_000).at(0);
}

/** The settings in which the nodes of a cluster differ. */
export function Differences({ data, error }: Resource<ClusterSettings>) {
  const rows = data?.differences.flatMap(({ name, clusterWide, values }) =>
    Object.entries(values).map(([value, nodes]) => ({ name, clusterWide, value, nodes: nodes.join(", ") })),
  );
  return (
    <>
      <h2>Differences between nodes</h2>
      <Notice error={error} stale={!!data} />
      {rows?.length ? (
        <Table
          label="Differences between nodes"
          rows={rows}
          id={({ name, value }) => `${name} ${value}`}
          columns={COLUMNS}
          empty={null}
        />
      ) : (
        data && <p className="dim">The nodes agree.</p>
      )}
      {!!data?.missing.length && (
        <p className="dim">Down or on an older release, and not compared: {data.missing.join(", ")}.</p>
      )}
    </>
  );
}
