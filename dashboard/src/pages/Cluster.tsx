import { useState } from "react";
import type { ClusterNode, ClusterStats, Located, Topology } from "../api";
import { bytes, count, exact, percent, rate } from "../format";
import { send } from "../http";
import { Action } from "../parts/Action";
import { Copies } from "../parts/Copies";
import { Notice } from "../parts/Notice";
import { Table } from "../parts/Table";
import { refreshAll, useResource, useResources } from "../resource";
import { confirm } from "../shell/Confirmation";
import { downText } from "../shell/node";
import { useView } from "../view";
import css from "./cluster/Cluster.module.css";
import { hueOf, type Path, Ring } from "./cluster/Ring";

export default function Cluster() {
  const [view] = useView();
  const { data: topology, error } = useResource<Topology>("/cluster/topology", 2000);
  const locate = view.key ? [`/cluster/locate/${encodeURIComponent(view.key)}`] : [];
  const [located] = useResources<Located>(locate, 2000);
  const [pointed, setPointed] = useState<number>();

  if (!topology) return error ? <Notice error={error} /> : <p className="dim">Reading the topology</p>;
  const path = pathOf(topology, located?.data, pointed);
  return (
    <>
      <Notice error={error} stale />
      <Placement topology={topology} />
      <div className={css.locate}>
        <LocateForm />
        <Notice error={located?.error} stale={!!located?.data} />
        <Steps path={path} topology={topology} />
      </div>
      <Ring topology={topology} path={path} point={setPointed} />
      <Nodes topology={topology} />
      <Growing topology={topology} />
    </>
  );
}

/** The way to a located key, or else to the slots under the pointer. */
function pathOf(
  topology: Topology,
  located: Located | undefined,
  pointed: number | undefined,
): Path | undefined {
  if (pointed !== undefined)
    return {
      firstSlot: pointed * topology.slotsPerGroup,
      lastSlot: (pointed + 1) * topology.slotsPerGroup - 1,
      point: (pointed + 0.5) / topology.groups,
      node: topology.owners[pointed],
      core: topology.coresOf[pointed],
      copies: topology.replicas[pointed].filter((node) => node !== topology.owners[pointed]),
    };
  if (!located) return undefined;
  const { primary, copies } = located;
  const indexOf = (name?: string) => topology.nodes.findIndex((node) => node.name === name);
  return {
    key: located.key,
    firstSlot: located.slot,
    lastSlot: located.slot,
    point: located.point,
    node: indexOf(primary?.node),
    core: primary?.core ?? 0,
    copies: copies.filter(({ node }) => node !== primary?.node).map(({ node }) => indexOf(node)),
  };
}

/** How many copies the keys have, and how far slots are from where they belong. */
function Placement({ topology }: { topology: Topology }) {
  const { groups, slotsPerGroup, unserved, misplaced, moving, copying } = topology;
  const slots = (number: number) => `${exact(number * slotsPerGroup)} slots`;
  const down = topology.nodes.filter(({ state }) => state === "down").map(({ name }) => name);
  const calm =
    misplaced + moving + copying === 0 &&
    down.length === 0 &&
    topology.copies.fewest >= topology.copies.wanted;
  const resting = moving + copying === 0 && down.length > 0;
  return (
    <p className={css.placement}>
      {unserved > 0 && <strong className="bad">{slots(unserved)} are not served. </strong>}
      {down.length > 0 && <strong className="bad">{downText(down)} </strong>}
      {topology.clustered && <Copies copies={topology.copies} />}
      {calm && (
        <span className="dim">
          {topology.clustered
            ? `All ${slots(groups)} are in their place.`
            : `This node is alone and has all ${slots(groups)}.`}
        </span>
      )}
      {resting && misplaced > unserved && `The others have taken over ${slots(misplaced - unserved)}.`}
      {!resting && misplaced + moving + copying > 0 && (
        <>
          <progress aria-label="Slots in their place" max={groups} value={groups - misplaced} />
          Moving {slots(moving)}, copying {slots(copying)}.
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
        setView({ key: text });
      }}
    >
      <input
        data-search
        aria-label="Key to locate"
        placeholder="Where is key…"
        value={text}
        onChange={(event) => setText(event.target.value)}
      />
      <button type="submit">Locate</button>
    </form>
  );
}

/** The drawn path in words. */
function Steps({ path, topology }: { path: Path | undefined; topology: Topology }) {
  if (!path) return <p className="dim">Enter a key, or point at the ring.</p>;
  const name = (node: number) => topology.nodes[node]?.name ?? "nobody";
  const steps = [
    path.key !== undefined && ["key", path.key],
    path.firstSlot === path.lastSlot
      ? ["slot", path.firstSlot]
      : ["slots", `${path.firstSlot}–${path.lastSlot}`],
    ["point", path.point.toFixed(4)],
    ["node", name(path.node)],
    path.node >= 0 && ["core", path.core],
  ].filter((step) => step !== false);
  return (
    <ol className={css.steps} aria-live="polite">
      {steps.map(([what, value]) => (
        <li key={what}>
          <span className="dim">{what}</span> {value}
        </li>
      ))}
      {path.copies.length > 0 && <li className={css.copies}>copies on {path.copies.map(name).join(", ")}</li>}
    </ol>
  );
}

type Row = ClusterNode & {
  index: number;
  ops: number;
  hitShare: number;
  items: number;
  memoryBytes: number;
};

function Nodes({ topology }: { topology: Topology }) {
  const { data: stats, error } = useResource<ClusterStats>("/cluster/stats", 2000);
  const rows: Row[] = topology.nodes.map((node, index) => {
    const found = stats?.perNode.find(({ nodeId, answers }) => answers && nodeId === node.name);
    const reads = found ? found.hits + found.misses : 0;
    return {
      ...node,
      index,
      ops: found?.opsPerSecond ?? -1,
      hitShare: found && reads ? found.hits / reads : -1,
      items: found?.items ?? -1,
      memoryBytes: found?.memoryBytes ?? -1,
    };
  });
  /** -1 stands for a node that did not tell. */
  const known = (value: number, format: (value: number) => string) => (value < 0 ? "–" : format(value));
  const slots = (groups: number) => exact(groups * topology.slotsPerGroup);
  return (
    <>
      <Notice error={error} stale={!!stats} />
      <Table<Row>
        label="Nodes"
        rows={rows}
        id={({ name }) => name}
        sort="node"
        empty="No node is known."
        columns={[
          {
            name: "node",
            title: true,
            value: (n) => n.name,
            show: (n) => (
              <>
                <i className={css.swatch} style={{ background: hueOf(topology, n.index) }} />
                {n.name === topology.thisNode || n.state === "down" ? (
                  n.name
                ) : (
                  <a href={`${n.url}/ui/?tab=node`}>{n.name}</a>
                )}
                <span className="dim"> {notesOn(n, topology)}</span>
              </>
            ),
          },
          {
            name: "state",
            value: (n) => n.state,
            show: (n) => <span className={n.state === "down" ? "bad" : ""}>{n.state}</span>,
          },
          { name: "address", value: (n) => n.address, show: (n) => <code>{n.address}</code>, minor: true },
          { name: "zone", value: (n) => n.zone ?? "–", minor: true },
          {
            name: "slots",
            hint: "Slots it answers for",
            value: (n) => n.primaries,
            show: (n) => slots(n.primaries),
          },
          {
            name: "copies",
            hint: "Slots it holds in all, and those it is still copying",
            value: (n) => n.copies,
            show: (n) =>
              n.state === "down" ? "–" : slots(n.copies) + (n.learning ? ` + ${slots(n.learning)}` : ""),
            minor: true,
          },
          { name: "commands", value: (n) => n.ops, show: (n) => known(n.ops, rate), minor: true },
          { name: "hits", value: (n) => n.hitShare, show: (n) => known(n.hitShare, percent), minor: true },
          { name: "keys", value: (n) => n.items, show: (n) => known(n.items, count) },
          { name: "memory", value: (n) => n.memoryBytes, show: (n) => known(n.memoryBytes, bytes) },
        ]}
        actions={topology.clustered ? (node) => <NodeActions node={node} /> : undefined}
      />
    </>
  );
}

function notesOn(node: ClusterNode, topology: Topology): string {
  if (!topology.clustered) return "";
  return [node.name === topology.thisNode && "this one", node.isLeader && "leader"]
    .filter(Boolean)
    .join(", ");
}

const TASKS = {
  failover: {
    name: "Fail over",
    text: "The other nodes take over its slots. It keeps its copies, and gets its slots back after a minute.",
  },
  leave: {
    name: "Remove",
    text: "It hands all its slots and copies to the other nodes and leaves the cluster. Stop it once it is no longer listed.",
  },
  stay: {
    name: "Keep",
    text: "It stays in the cluster, and gets the slots and copies back that it has handed over.",
  },
  forget: {
    name: "Forget",
    text: "The cluster stops waiting for it and makes new copies of what it had. If it comes back, it has to join again.",
  },
};

function tasksFor(state: string): (keyof typeof TASKS)[] {
  if (state === "down") return ["forget"];
  return state === "leaving" ? ["stay"] : ["failover", "leave"];
}

function NodeActions({ node }: { node: ClusterNode }) {
  const ask = async (task: keyof typeof TASKS) => {
    const { name, text } = TASKS[task];
    if (!(await confirm({ title: `${name}: node ${node.name}`, text, action: name }))) return;
    await send("POST", `/cluster/nodes/${encodeURIComponent(node.name)}/${task}`);
    await refreshAll("/cluster/");
  };
  return tasksFor(node.state).map((task) => (
    <Action key={task} needs="admin" run={() => ask(task)} label={`${TASKS[task].name} ${node.name}`}>
      {TASKS[task].name}…
    </Action>
  ));
}

function Growing({ topology }: { topology: Topology }) {
  return (
    <p className={css.growing}>
      {topology.clustered ? (
        <>
          To add a node, start it with the cluster's secret:{" "}
          <code>velodrome --cluster-secret-file secret --join {topology.nodes[0]?.peerAddress}</code>
        </>
      ) : (
        <>
          With three nodes, every key survives the death of one. Try it on this machine:{" "}
          <code>velodrome local</code>
        </>
      )}
    </p>
  );
}
