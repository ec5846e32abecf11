import { useState } from "react";
import type { Client } from "../api";
import { byteRate, bytes, rate, span } from "../format";
import { Filter, matches } from "../parts/Filter";
import { Notice } from "../parts/Notice";
import { Table } from "../parts/Table";
import { useResource } from "../resource";
import { useView } from "../view";
import { Details, Favourites } from "./clients/Details";

export default function Clients() {
  const [view] = useView();
  const [openId, open] = useState<number>();
  const { data, error } = useResource<{ clients: Client[] }>("/clients", 2000);
  const all = data?.clients;
  const rows = all?.filter((c) => matches(view.filter, wordsOf(c)));
  const opened = all?.find(({ id }) => id === openId);
  return (
    <>
      <Filter shown={rows?.length ?? 0} all={all?.length} what="clients" />
      <Notice error={error} stale={!!data} />
      <Table<Client>
        label="Clients"
        rows={rows}
        id={({ id }) => id}
        sort="-commands"
        empty={all?.length ? "No client matches the filter." : "No client is connected."}
        columns={[
          { name: "address", value: (c) => c.address, show: (c) => <code>{c.address}</code> },
          { name: "name", value: (c) => c.name },
          { name: "user", value: (c) => c.user, minor: true },
          { name: "library", value: (c) => c.library, minor: true },
          {
            name: "commands",
            value: (c) => c.commandsPerS,
            show: (c) => (
              <>
                {c.commandsPerSMax > 0 && <span className="warn">slowed </span>}
                {rate(c.commandsPerS)}
              </>
            ),
          },
          {
            name: "in",
            value: (c) => c.inputBytesPerS,
            show: (c) => byteRate(c.inputBytesPerS),
            minor: true,
          },
          {
            name: "out",
            value: (c) => c.outputBytesPerS,
            show: (c) => byteRate(c.outputBytesPerS),
            minor: true,
          },
          {
            name: "mostly",
            value: (c) => c.topCommands[0]?.name ?? "",
            show: (c) => <Favourites list={c.topCommands.slice(0, 1)} />,
            minor: true,
          },
          {
            name: "hottest key",
            value: (c) => c.topKeys[0]?.name ?? "",
            show: (c) => <Favourites list={c.topKeys.slice(0, 1)} />,
            minor: true,
            wide: true,
          },
          { name: "idle", value: (c) => c.idleMs, show: (c) => span(c.idleMs), minor: true },
          { name: "memory", value: (c) => c.memoryBytes, show: (c) => bytes(c.memoryBytes), minor: true },
        ]}
        // Rows change places every two seconds, so nothing here may harm a client.
        actions={({ id, address }) => (
          <button type="button" aria-label={`Inspect ${address}`} onClick={() => open(id)}>
            Inspect
          </button>
        )}
      />
      {opened && <Details client={opened} close={() => open(undefined)} />}
    </>
  );
}

function wordsOf(c: Client): string[] {
  const favourites = [...c.topCommands, ...c.topKeys].map(({ name }) => name);
  return [c.address, c.name, c.user, c.command, c.library, ...favourites];
}
