import type { SlowEntry } from "../api";
import { Action } from "../components/Action";
import { Filter, matches } from "../components/Filter";
import { Notice } from "../components/Notice";
import { MissingNodes } from "../components/PartialNote";
import { Table } from "../components/Table";
import { micros } from "../format";
import { send } from "../http";
import { refresh, useResource } from "../resource";
import { useNodeColumn } from "../shell/node";
import { useView } from "../view";

const PATH = "/slow-log?cluster=true";

/** The node has already escaped binary bytes as `\xNN`, so their backslashes stay single. */
const joinArgs = (args: string[]) =>
  args.map((arg) => (/^[^\s"'\\]+$/.test(arg) ? arg : `"${arg.replaceAll('"', '\\"')}"`)).join(" ");

export default function SlowLog() {
  const [view] = useView();
  const { data, error } = useResource<{ entries: SlowEntry[] }>(PATH, 3000);
  const nodeColumn = useNodeColumn<SlowEntry>();
  const all = data?.entries;
  const rows = all?.filter((entry) =>
    matches(view.filter, [joinArgs(entry.args), entry.client, entry.clientName, entry.node]),
  );
  const clear = async () => {
    await send("DELETE", PATH);
    await refresh(PATH);
  };
  return (
    <>
      <Filter shown={rows?.length ?? 0} all={all?.length} what="slow commands">
        <Action needs="admin" run={clear}>
          Reset slow log
        </Action>
      </Filter>
      <Notice error={error} stale={!!data} />
      {!error && <MissingNodes what="slow commands" />}
      <Table<SlowEntry>
        label="Slow commands"
        rows={rows}
        id={({ node, id }) => `${node} ${id}`}
        sort="-time"
        empty={
          all?.length
            ? "No commands match the filter."
            : "The slow log is empty. slowlog-log-slower-than sets the threshold."
        }
        columns={[
          {
            name: "time",
            value: (e) => e.atMs,
            show: (e) => new Date(e.atMs).toLocaleString("sv-SE"),
          },
          { name: "took", heading: "duration", value: (e) => e.tookUs, show: (e) => micros(e.tookUs) },
          {
            name: "command",
            wide: true,
            value: (e) => joinArgs(e.args),
            show: (e) => <code title={joinArgs(e.args)}>{joinArgs(e.args)}</code>,
          },
          ...nodeColumn,
          { name: "name", value: (e) => e.clientName, minor: true },
          { name: "client", value: (e) => e.client, show: (e) => <code>{e.client}</code>, minor: true },
        ]}
      />
    </>
  );
}
