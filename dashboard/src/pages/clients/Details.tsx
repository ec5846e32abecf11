import { Fragment, useState } from "react";
import type { Client } from "../../api";
import { Action } from "../../components/Action";
import { Dialog } from "../../components/Dialog";
import { byteRate, bytes, duration, percent, rate, trimZeros } from "../../format";
import { send } from "../../http";
import { refreshAll } from "../../resource";
import css from "./Details.module.css";

/** Details of one connection, with actions to throttle or disconnect it. */
export function Details({ client, close }: { client: Client; close: () => void }) {
  const [limit, setLimit] = useState("100");
  const change = async (method: "PATCH" | "DELETE", body?: object) => {
    await send(method, `/clients/${client.id}?node=${encodeURIComponent(client.node)}`, body);
    await refreshAll("/clients");
  };
  const throttle = (commandsPerSMax: number) => change("PATCH", { commandsPerSMax });
  const properties = {
    name: client.name || "–",
    user: client.user || "–",
    library: client.library || "–",
    connected: `for ${duration(client.ageMs)}, to shard ${client.core} of ${client.node} and database ${client.db}`,
    memory: bytes(client.memoryBytes),
    traffic: `${byteRate(client.inputBytesPerS)} in, ${byteRate(client.outputBytesPerS)} out`,
    commands: `${rate(client.commandsPerS)}, last command ${client.command}`,
    "top commands": <TopList list={client.topCommands} />,
    "top keys": <TopList list={client.topKeys} />,
  };
  return (
    <Dialog title={client.address} close={close}>
      <dl className={css.properties}>
        {Object.entries(properties).map(([name, value]) => (
          <Fragment key={name}>
            <dt className="dim">{name}</dt>
            <dd>{value}</dd>
          </Fragment>
        ))}
      </dl>
      {client.commandsPerSMax > 0 ? (
        <p className={css.row}>
          <span className="warn">Throttled to {rate(client.commandsPerSMax)}.</span>
          <Action needs="admin" run={() => throttle(0)}>
            Remove limit
          </Action>
        </p>
      ) : (
        <p className={css.row}>
          <label>
            <input inputMode="numeric" size={7} value={limit} onChange={(e) => setLimit(e.target.value)} />{" "}
            commands per second
          </label>
          <Action
            needs="admin"
            disabledReason={/^\s*[1-9]\d*\s*$/.test(limit) ? null : "Enter a positive integer."}
            submits
            run={() => throttle(Number(limit))}
          >
            Throttle
          </Action>
        </p>
      )}
      <p className="dim">
        The limit applies to this connection only. To rate-limit its user:{" "}
        <code>ACL SETUSER {client.user} rate=1000</code>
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

export function TopList({ list }: { list: Client["topKeys"] }) {
  if (list.length === 0) return <span className="dim">–</span>;
  return list.map(({ name, share }, index) => (
    <Fragment key={name}>
      {index > 0 && ", "}
      <code>{name}</code> <span className="dim">{trimZeros(percent(share))}</span>
    </Fragment>
  ));
}
