import { useState } from "react";
import type { Client } from "../api";
import { Filter, matches } from "../components/Filter";
import { Notice } from "../components/Notice";
import { MissingNodes } from "../components/PartialNote";
import { Table } from "../components/Table";
import { byteRate, bytes, duration, rate } from "../format";
import { useResource } from "../resource";
import { useNodeColumn } from "../shell/node";
import { useView } from "../view";
import { Details, TopList } from "./clients/Details";

/** A restarted node reuses its ids, and HTTP clients have none. */
const idOf = ({ node, id, address }: Client) => `${node} ${id} ${address}`;

/** The node knows only the requests of an HTTP client, and cannot limit it. */
const isHttp = ({ id }: Client) => id === 0;

export default function Clients() {
  const [view] = useView();
  const [selectedId, select] = useState<string>();
  const { data, error } = useResource<{ clients: Client[] }>("/clients?cluster=true", 2000);
  const nodeColumn = useNodeColumn<Client>();
  const all = data?.clients;
  const rows = all?.filter((c) => matches(view.filter, searchableText(c)));
  const selected = all?.find((client) => idOf(client) === selectedId);
  if (selectedId && all && !selected) select(undefined);
  return (
    <>
      <Filter shown={rows?.length ?? 0} all={all?.length} what="clients" />
      <Notice error={error} stale={!!data} />
      {!error && <MissingNodes what="clients" />}
      <Table<Client>
        label="Clients"
        rows={rows}
        id={idOf}
        sort="-commands"
        empty={all?.length ? "No clients match the filter." : "No clients are connected."}
        columns={[
          { name: "address", title: true, value: (c) => c.address, show: (c) => <code>{c.address}</code> },
          ...nodeColumn,
          { name: "name", value: (c) => c.name },
          { name: "user", value: (c) => c.user, minor: true },
          { name: "library", value: (c) => c.library, minor: true },
          {
            name: "commands",
            value: (c) => c.commandsPerS,
            show: (c) => (
              <>
                {c.commandsPerSMax > 0 && <span className="warn">throttled </span>}
                {rate(c.commandsPerS)}
              </>
            ),
          },
          {
            name: "in",
            value: (c) => c.inputBytesPerS,
            show: (c) => (isHttp(c) ? "–" : byteRate(c.inputBytesPerS)),
            minor: true,
          },
          {
            name: "out",
            value: (c) => c.outputBytesPerS,
            show: (c) => (isHttp(c) ? "–" : byteRate(c.outputBytesPerS)),
            minor: true,
          },
          {
            name: "mostly",
            heading: "top command",
            value: (c) => c.topCommands[0]?.name ?? "",
            show: (c) => <TopList list={c.topCommands.slice(0, 1)} />,
            minor: true,
          },
          {
            name: "hottest key",
            heading: "top key",
            value: (c) => c.topKeys[0]?.name ?? "",
            show: (c) => <TopList list={c.topKeys.slice(0, 1)} />,
            minor: true,
            wide: true,
          },
          { name: "idle", value: (c) => c.idleMs, show: (c) => duration(c.idleMs), minor: true },
          {
            name: "memory",
            value: (c) => c.memoryBytes,
            show: (c) => (isHttp(c) ? "–" : bytes(c.memoryBytes)),
            minor: true,
          },
        ]}
        // Rows are reordered every two seconds, so a misclick must be harmless: no destructive action here.
        actions={(client) =>
          !isHttp(client) && (
            <button
              type="button"
              aria-label={`Inspect ${client.address}`}
              onClick={() => select(idOf(client))}
            >
              Inspect
            </button>
          )
        }
      />
      {selected && <Details client={selected} close={() => select(undefined)} />}
    </>
  );
}

function searchableText(c: Client): string[] {
  const topNames = [...c.topCommands, ...c.topKeys].map(({ name }) => name);
  return [c.address, c.node, c.name, c.user, c.command, c.library, ...topNames];
}
