import { Link } from "@tanstack/react-router";
import type { ConsumerGroup, Queue } from "../api";
import { Filter, matches } from "../components/Filter";
import { Notice } from "../components/Notice";
import { MissingSlots } from "../components/PartialNote";
import { type Column, Table } from "../components/Table";
import { duration, exact } from "../format";
import { useResource } from "../resource";
import { useNodeColumn } from "../shell/node";
import { useView } from "../view";

/** The node lists no more than this. */
const QUEUES_MAX = 200;

/** A list, a stream without groups, or one consumer group of a stream. */
type Row = Queue & { group?: ConsumerGroup };

const rowsOf = (queue: Queue): Row[] =>
  queue.groups.length === 0 ? [queue] : queue.groups.map((group) => ({ ...queue, group }));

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
  const { data, error } = useResource<{ queues: Queue[] }>("/queues", 2000);
  const nodeColumn = useNodeColumn<Row>();
  const all = data?.queues.flatMap(rowsOf);
  const rows = all?.filter((row) => matches(view.filter, [row.key, row.node, row.group?.name ?? ""]));
  return (
    <>
      <Filter shown={rows?.length ?? 0} all={all?.length} what="queues">
        {data?.queues.length === QUEUES_MAX && (
          <span className="warn">Only the first {QUEUES_MAX} are listed.</span>
        )}
      </Filter>
      <Notice error={error} stale={!!data} />
      {!error && <MissingSlots />}
      <Table<Row>
        label="Queues"
        rows={rows}
        id={({ db, key, group }) => JSON.stringify([db, key, group?.name])}
        sort="-length"
        empty={all?.length ? "No queues match the filter." : "No list or stream is in use."}
        columns={[
          {
            name: "key",
            title: true,
            value: ({ key }) => key,
            show: ({ key, db }) => (
              <Link to="/keys" search={{ key, db: db ? String(db) : undefined }}>
                <code>{key}</code>
              </Link>
            ),
          },
          { name: "type", value: ({ type }) => type, minor: true },
          ...nodeColumn.map((column) => ({ ...column, minor: true })),
          { name: "length", value: ({ length }) => length, show: ({ length }) => exact(length) },
          { name: "blocked", hint: "Clients that wait for an entry", value: (row) => row.blockedClients },
          { name: "group", value: ({ group }) => group?.name ?? "" },
          groupColumn("lag", "Entries not yet delivered to the group", ({ lag }) => lag),
          groupColumn("pending", "Entries delivered but not acknowledged", ({ pending }) => pending),
          {
            name: "consumers",
            wide: true,
            minor: true,
            value: ({ group }) => describeConsumers(group),
            show: ({ group }) => <span title={describeConsumers(group)}>{describeConsumers(group)}</span>,
          },
        ]}
      />
    </>
  );
}

function describeConsumers(group: ConsumerGroup | undefined): string {
  if (!group) return "";
  const shown = group.consumers.map(
    (it) => `${it.name} (${exact(it.pending)} pending, idle ${duration(it.idleMs)})`,
  );
  const others = group.consumerCount - shown.length;
  return [...shown, ...(others > 0 ? [`${exact(others)} more`] : [])].join(", ") || "none";
}
