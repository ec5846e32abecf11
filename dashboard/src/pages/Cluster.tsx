import { useState } from "react";
import type { ClusterNode, ClusterStats, KeyLocation, NodeSummary, ReplicaLag, Topology } from "../api";
import { Notice } from "../components/Notice";
import { ReplicationStatus } from "../components/ReplicationStatus";
import { type Column, Table } from "../components/Table";
import { joinCommand } from "../examples";
import { bytes, count, exact, micros, percent, rate } from "../format";
import { useResource, useResources } from "../resource";
import { downText, useNode, useOverview } from "../shell/node";
import { inDatabase, useView } from "../view";
import css from "./cluster/Cluster.module.css";
import { NodeActions } from "./cluster/NodeActions";
import { hueOf, type KeyRoute, Ring } from "./cluster/Ring";

export default function Cluster() {
  const [view] = useView();
  const { data: topology, error } = useResource<Topology>("/cluster/topology", 2000);
  const locate = view.key ? [inDatabase(`/cluster/locate/${encodeURIComponent(view.key)}`, view.db)] : [];
  const [located] = useResources<KeyLocation>(locate, 2000);
  const [hovered, setHovered] = useState<number>();

  if (!topology) return error ? <Notice error={error} /> : <p className="dim">Loading topology…</p>;
  const route = routeOf(topology, located?.data, topology.primary ? undefined : hovered);
  return (
    <>
      <Notice error={error} stale />
      <Placement topology={topology} />
      <div className={css.locate}>
        <LocateForm />
        <Notice error={located?.error} stale={!!located?.data} />
        <RouteSteps route={route} topology={topology} />
      </div>
      {!topology.primary && <Ring topology={topology} route={route} onHover={setHovered} />}
      <Nodes topology={topology} />
      {topology.standbyReason && <p className={css.scaleOut}>{topology.standbyReason}</p>}
      <ScaleOutHint topology={topology} />
    </>
  );
}

/** The route to the hovered group, or else to the located key. */
function routeOf(
  topology: Topology,
  located: KeyLocation | undefined,
  hovered: number | undefined,
): KeyRoute | undefined {
  if (hovered !== undefined)
    return {
      firstSlot: hovered * topology.slotsPerGroup,
      lastSlot: (hovered + 1) * topology.slotsPerGroup - 1,
      position: (hovered + 0.5) / topology.groups,
      node: topology.owners[hovered],
      shard: topology.coresOf[hovered],
      replicas: topology.replicas[hovered].filter((node) => node !== topology.owners[hovered]),
    };
  if (!located) return undefined;
  const { primary, copies } = located;
  const indexOf = (name?: string) => topology.nodes.findIndex((node) => node.name === name);
  return {
    key: located.key,
    firstSlot: located.slot,
    lastSlot: located.slot,
    position: located.point,
    node: indexOf(primary?.node),
    shard: primary?.core ?? 0,
    replicas: copies.filter(({ node }) => node !== primary?.node).map(({ node }) => indexOf(node)),
  };
}

/** Replication health and rebalancing progress. */
function Placement({ topology }: { topology: Topology }) {
  const { groups, slotsPerGroup, unserved, misplaced, moving, copying } = topology;
  const slots = (number: number) => `${exact(number * slotsPerGroup)} slots`;
  const down = topology.nodes.filter(({ state }) => state === "down").map(({ name }) => name);
  const isHealthy =
    misplaced + moving + copying === 0 &&
    topology.nodes.every(({ syncProblem }) => !syncProblem) &&
    topology.copies.fewest >= topology.copies.wanted;
  const isFailedOver = moving + copying === 0 && down.length > 0;
  return (
    <p className={css.placement}>
      {unserved > 0 && <strong className="bad">{slots(unserved)} are unavailable. </strong>}
      {down.length > 0 && <strong className="bad">{downText(down)} </strong>}
      {topology.clustered && <ReplicationStatus copies={topology.copies} />}
      {topology.primary && unserved === 0 && (
        <span>
          <strong>{topology.primary}</strong> is the primary of all {slots(groups)}.
        </span>
      )}
      {isHealthy && !topology.primary && (
        <span className="dim">
          {topology.clustered
            ? `All ${slots(groups)} are assigned and balanced.`
            : `This standalone node serves all ${slots(groups)}.`}
        </span>
      )}
      {isFailedOver &&
        !topology.primary &&
        misplaced > unserved &&
        `${slots(misplaced - unserved)} have failed over to other nodes.`}
      {!isFailedOver && misplaced + moving + copying > 0 && (
        <>
          <progress aria-label="Rebalancing progress" max={groups} value={groups - misplaced} />
          Rebalancing: migrating {slots(moving)}, syncing {slots(copying)}.
        </>
      )}
    </p>
  );
}

function LocateForm() {
  const [view, setView] = useView();
  const [text, setText] = useState(view.key ?? "");
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        setView({ key: text, db: undefined });
      }}
    >
      <input
        data-search
        aria-label="Key to locate"
        placeholder="Key name"
        value={text}
        onChange={(event) => setText(event.target.value)}
      />
      <button type="submit">Locate</button>
    </form>
  );
}

/** The highlighted route as text. */
function RouteSteps({ route, topology }: { route: KeyRoute | undefined; topology: Topology }) {
  if (!route)
    return (
      <p className="dim">
        {topology.primary ? "Enter a key to see its slot and shard." : "Enter a key, or hover over the ring."}
      </p>
    );
  const name = (node: number) => topology.nodes[node]?.name ?? "none";
  const steps = [
    route.key !== undefined && ["key", route.key],
    route.firstSlot === route.lastSlot
      ? ["slot", route.firstSlot]
      : ["slots", `${route.firstSlot}–${route.lastSlot}`],
    !topology.primary && ["ring position", route.position.toFixed(4)],
    ["primary", name(route.node)],
    route.node >= 0 && ["shard", route.shard],
  ].filter((step) => step !== false);
  return (
    <ol className={css.steps} aria-live="polite">
      {steps.map(([what, value]) => (
        <li key={what}>
          <span className="dim">{what}</span> {value}
        </li>
      ))}
      {route.replicas.length > 0 && (
        <li className={css.replicas}>replicas on {route.replicas.map(name).join(", ")}</li>
      )}
    </ol>
  );
}

type Row = ClusterNode & {
  index: number;
  ops: number;
  hitRatio: number;
  items: number;
  memoryBytes: number;
  role: "primary" | "replica" | "–";
  /** As the only primary reports it. */
  lag?: ReplicaLag;
};

const ROLE_COLUMNS: Column<Row>[] = [
  { name: "role", value: (n) => n.role },
  {
    name: "lag",
    hint: "Writes that this replica has not acknowledged, and the age of the oldest",
    value: (n) => n.lag?.writes ?? -1,
    show: lagText,
  },
];

function stateOf({ name, state, isStandby }: ClusterNode, summaries: NodeSummary[]): string {
  if (state !== "down" && summaries.some((node) => node.name === name && node.isDraining)) return "draining";
  return state === "up" && isStandby ? "standby" : state;
}

function stateText({ state, syncProblem }: Row): string {
  return syncProblem && state !== "down" ? `${state}, ${syncProblem}` : state;
}

function lagText({ role, learning, lag, syncProblem }: Row): string {
  if (role !== "replica") return "–";
  if (learning > 0 || lag?.isSyncing) return "syncing";
  if (!lag) return "–";
  if (lag.writes === 0) return syncProblem ? "–" : "in sync";
  const writes = `${count(lag.writes)} ${lag.writes === 1 ? "write" : "writes"}`;
  return lag.ageMs > 0 ? `${writes}, ${micros(lag.ageMs * 1000)}` : writes;
}

function roleOf(node: ClusterNode, topology: Topology): Row["role"] {
  if (node.state === "down" || node.copies + node.learning === 0) return "–";
  return node.name === topology.primary ? "primary" : "replica";
}

function Nodes({ topology }: { topology: Topology }) {
  const { data: stats, error } = useResource<ClusterStats>("/cluster/stats", 2000);
  const summaries = useOverview().data?.nodes ?? [];
  const lags = stats?.perNode.find(({ nodeId }) => nodeId === topology.primary)?.replicaLags;
  const rows: Row[] = topology.nodes.map((node, index) => {
    const found = stats?.perNode.find(({ nodeId, answers }) => answers && nodeId === node.name);
    const reads = found ? found.hits + found.misses : 0;
    return {
      ...node,
      state: stateOf(node, summaries),
      index,
      ops: found?.opsPerSecond ?? -1,
      hitRatio: found && reads ? found.hits / reads : -1,
      items: found?.items ?? -1,
      memoryBytes: found?.memoryBytes ?? -1,
      role: roleOf(node, topology),
      lag: lags?.[node.id],
    };
  });
  /** -1 means that the node reported no value. */
  const formatOrDash = (value: number, format: (value: number) => string) =>
    value < 0 ? "–" : format(value);
  const slots = (groups: number) => exact(groups * topology.slotsPerGroup);
  const slotsColumn: Column<Row> = {
    name: "slots",
    hint: "Slots for which this node is the primary",
    value: (n) => n.primaries,
    show: (n) => slots(n.primaries),
  };
  return (
    <>
      <Notice error={error} stale={!!stats} />
      <Table<Row>
        label="Nodes"
        rows={rows}
        id={({ name }) => name}
        sort="node"
        empty="No known nodes."
        columns={[
          {
            name: "node",
            title: true,
            value: (n) => n.name,
            show: (n) => (
              <>
                {!topology.primary && (
                  <i className={css.swatch} style={{ background: hueOf(topology, n.index) }} />
                )}
                {n.name === topology.thisNode || n.state === "down" ? (
                  n.name
                ) : (
                  <a href={`${n.url}/ui/?tab=node`}>{n.name}</a>
                )}
                <span className="dim"> {badgesOf(n, topology)}</span>
              </>
            ),
          },
          {
            name: "state",
            value: (n) => n.state,
            show: (n) => <span className={n.syncProblem ? "bad" : ""}>{stateText(n)}</span>,
          },
          { name: "address", value: (n) => n.address, show: (n) => <code>{n.address}</code>, minor: true },
          { name: "zone", value: (n) => n.zone ?? "–", minor: true },
          ...(topology.primary ? ROLE_COLUMNS : [slotsColumn]),
          {
            name: "copies",
            heading: "stored slots",
            hint: "Slots stored as primary or replica, plus slots that are still syncing",
            value: (n) => n.copies,
            show: (n) =>
              n.state === "down" ? "–" : slots(n.copies) + (n.learning ? ` + ${slots(n.learning)}` : ""),
            minor: true,
          },
          { name: "commands", value: (n) => n.ops, show: (n) => formatOrDash(n.ops, rate), minor: true },
          {
            name: "hits",
            heading: "hit ratio",
            value: (n) => n.hitRatio,
            show: (n) => formatOrDash(n.hitRatio, percent),
            minor: true,
          },
          { name: "keys", value: (n) => n.items, show: (n) => formatOrDash(n.items, count) },
          { name: "memory", value: (n) => n.memoryBytes, show: (n) => formatOrDash(n.memoryBytes, bytes) },
        ]}
        actions={topology.clustered ? (node) => <NodeActions node={node} topology={topology} /> : undefined}
      />
    </>
  );
}

function badgesOf(node: ClusterNode, topology: Topology): string {
  if (!topology.clustered) return "";
  return [node.name === topology.thisNode && "this node", node.isLeader && "Raft leader"]
    .filter(Boolean)
    .join(", ");
}

function ScaleOutHint({ topology }: { topology: Topology }) {
  const needsPassword = useNode().data?.needsKey ?? false;
  return (
    <p className={css.scaleOut}>
      {topology.clustered ? (
        <>
          To add a node, start it with the other nodes' settings, but with <code>--join</code> instead of{" "}
          <code>--peers</code>: <code>{joinCommand(topology, needsPassword)}</code>
        </>
      ) : (
        <>
          A three-node cluster keeps every key when one node fails. Try one on this machine:{" "}
          <code>velodrome local</code>
        </>
      )}
    </p>
  );
}
