import { Link } from "@tanstack/react-router";
import { useState } from "react";
import type { ConsumerGroup, Queue, QueueList } from "../api";
import { Filter, matches } from "../components/Filter";
import { Notice } from "../components/Notice";
import { MissingSlots } from "../components/PartialNote";
import { type Column, Table } from "../components/Table";
import { duration, exact, rate } from "../format";
import { useResource } from "../resource";
import { useNodeColumn } from "../shell/node";
import { useView } from "../view";

/** The period over which growth is measured. */
const GROWTH_MS = 30_000;

/** A list, a stream without groups, or one consumer group of a stream. */
type Row = Queue & { group?: ConsumerGroup };

const rowsOf = (queue: Queue): Row[] =>
  queue.groups.length === 0 ? [queue] : queue.groups.map((group) => ({ ...queue, group }));

const idOf = ({ db, key, group }: Row) => JSON.stringify([db, key, group?.name]);
const backlogOf = ({ length, group }: Row) => (group ? group.lag + group.pending : length);

/** A function for the entries per second by which a row's backlog has grown lately. */
function useGrowth(rows: Row[], atMs: number): (row: Row) => number {
  const [past, setPast] = useState<{ atMs: number; backlogs: Map<string, number> }[]>([]);
  if (rows.length > 0 && past.at(-1)?.atMs !== atMs) {
    const backlogs = new Map(rows.map((row) => [idOf(row), backlogOf(row)]));
    setPast([...past.filter((it) => atMs - it.atMs <= GROWTH_MS), { atMs, backlogs }]);
  }
  return (row) => {
    const first = past.find(({ backlogs }) => backlogs.has(idOf(row)));
    if (!first || first.atMs === atMs) return 0;
    return ((backlogOf(row) - (first.backlogs.get(idOf(row)) ?? 0)) * 1000) / (atMs - first.atMs);
  };
}

function growthText(perS: number): string {
  if (perS === 0) return "steady";
  return `${perS > 0 ? "growing" : "shrinking"}${Math.abs(perS) < 1 ? "" : ` ${rate(Math.abs(perS))}`}`;
}

function StuckConsumers({ group }: Row) {
  const stuck = group?.consumers.filter(({ isStuck }) => isStuck);
  return stuck?.map(({ name, pending, idleMs }) => (
    <div key={name} className="warn">
      {name} is stuck: {exact(pending)} pending, idle {duration(idleMs)}
    </div>
  ));
}

function groupColumn(name: string, hint: string, select: (group: ConsumerGroup) => number): Column<Row> {
  return {
    name,
    hint,
    value: ({ group }) => (group ? select(group) : -1),
    show: ({ group }) => (group ? exact(select(group)) : <span className="dim">–</span>),
  };
}

export default function Queues() {
  const [view] = useView();
  const { data, error, fetchedMs } = useResource<QueueList>("/queues", 2000);
  const nodeColumn = useNodeColumn<Row>();
  const all = data?.queues.flatMap(rowsOf);
  const growthOf = useGrowth(all ?? [], fetchedMs);
  const rows = all?.filter((row) => matches(view.filter, [row.key, row.node, row.group?.name ?? ""]));
  return (
    <>
      <Filter shown={rows?.length ?? 0} all={all?.length} what="queues" />
      {data && <Omissions {...data} />}
      <Notice error={error} stale={!!data} />
      {!error && <MissingSlots />}
      <Table<Row>
        label="Queues"
        rows={rows}
        id={idOf}
        empty={all?.length ? "No queues match the filter." : "No list or stream is in use."}
        columns={[
          {
            name: "key",
            title: true,
            value: ({ key }) => key,
            show: (row) => (
              <>
                <Link to="/keys" search={{ key: row.key, db: row.db ? String(row.db) : undefined }}>
                  <code>{row.key}</code>
                </Link>
                <StuckConsumers {...row} />
              </>
            ),
          },
          { name: "db", value: ({ db }) => db, minor: true },
          { name: "type", value: ({ type }) => type, minor: true },
          ...nodeColumn.map((column) => ({ ...column, minor: true })),
          { name: "length", value: ({ length }) => length, show: ({ length }) => exact(length) },
          {
            name: "backlog",
            hint: "How the length, or the group's lag and pending entries, have changed in the last 30 s",
            value: growthOf,
            show: (row) => growthText(growthOf(row)),
            minor: true,
          },
          { name: "blocked", hint: "Clients that wait for an entry", value: (row) => row.blockedClients },
          { name: "group", value: ({ group }) => group?.name ?? "" },
          groupColumn("lag", "Entries not yet delivered to the group", ({ lag }) => lag),
          groupColumn("pending", "Entries delivered but not acknowledged", ({ pending }) => pending),
          {
            name: "consumers",
            wide: true,
            minor: true,
            value: ({ group }) => describeConsumers(group),
            show: ({ group }) =>
              group && <span title={describeConsumers(group)}>{describeConsumers(group)}</span>,
          },
        ]}
      />
    </>
  );
}

function Omissions({ queues, isCut }: QueueList) {
  const cutStreams = queues.filter(({ groups, groupCount }) => groups.length < groupCount);
  const sentences = [
    ...(isCut ? ["There are more queues than this list shows."] : []),
    ...cutStreams.map(
      (it) => `${it.key} has ${exact(it.groupCount)} groups, of which ${it.groups.length} are listed.`,
    ),
  ];
  if (sentences.length === 0) return null;
  return <p className="warn">{sentences.join(" ")} The stuck and the longest come first.</p>;
}

function describeConsumers(group: ConsumerGroup | undefined): string {
  if (!group) return "";
  const shown = group.consumers.map(
    (it) => `${it.name} (${exact(it.pending)} pending, idle ${duration(it.idleMs)})`,
  );
  const others = group.consumerCount - shown.length;
  return [...shown, ...(others > 0 ? [`${exact(others)} more`] : [])].join(", ") || "none";
}
