import { Fragment, useState } from "react";
import type { Client } from "../../api";
import { byteRate, bytes, percent, rate, shortened, span } from "../../format";
import { send } from "../../http";
import { Action } from "../../parts/Action";
import { Dialog } from "../../parts/Dialog";
import { refresh } from "../../resource";
import css from "./Details.module.css";

/** All about one connection, and what can be done about it. */
export function Details({ client, close }: { client: Client; close: () => void }) {
  const [limit, setLimit] = useState("100");
  const change = async (method: "PATCH" | "DELETE", body?: object) => {
    await send(method, `/clients/${client.id}`, body);
    await refresh("/clients");
  };
  const throttle = (commandsPerSMax: number) => change("PATCH", { commandsPerSMax });
  const facts = {
    name: client.name || "–",
    user: client.user || "–",
    library: client.library || "–",
    connected: `for ${span(client.ageMs)}, to core ${client.core} and database ${client.db}`,
    memory: bytes(client.memoryBytes),
    traffic: `${byteRate(client.inputBytesPerS)} in, ${byteRate(client.outputBytesPerS)} out`,
    commands: `${rate(client.commandsPerS)}, the last one ${client.command}`,
    mostly: <Favourites list={client.topCommands} />,
    "hottest keys": <Favourites list={client.topKeys} />,
  };
  return (
    <Dialog title={client.address} close={close}>
      <dl className={css.facts}>
        {Object.entries(facts).map(([name, fact]) => (
          <Fragment key={name}>
            <dt className="dim">{name}</dt>
            <dd>{fact}</dd>
          </Fragment>
        ))}
      </dl>
      {client.commandsPerSMax > 0 ? (
        <p className={css.row}>
          <span className="warn">Slowed down to {rate(client.commandsPerSMax)}.</span>
          <Action needs="admin" run={() => throttle(0)}>
            Lift the limit
          </Action>
        </p>
      ) : (
        <p className={css.row}>
          <label>
            <input inputMode="numeric" size={7} value={limit} onChange={(e) => setLimit(e.target.value)} />{" "}
            commands a second
          </label>
          <Action
            needs="admin"
            refusal={/^\s*[1-9]\d*\s*$/.test(limit) ? null : "Give a whole number above 0."}
            run={() => throttle(Number(limit))}
          >
            Slow down
          </Action>
        </p>
      )}
      <p className="dim">
        That ends with this connection. For all of its user: <code>ACL SETUSER {client.user} rate=1000</code>
      </p>
      <p className={css.row}>
        <Action needs="admin" kind="danger" run={() => change("DELETE")}>
          Disconnect
        </Action>
        <button type="button" onClick={close}>
          Close
        </button>
      </p>
    </Dialog>
  );
}

export function Favourites({ list }: { list: Client["topKeys"] }) {
  if (list.length === 0) return <span className="dim">–</span>;
  return list.map(({ name, share }, at) => (
    <Fragment key={name}>
      {at > 0 && ", "}
      <code>{name}</code> <span className="dim">{shortened(percent(share))}</span>
    </Fragment>
  ));
}
