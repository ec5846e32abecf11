import { Link } from "@tanstack/react-router";
import { useState } from "react";
import type { CommandHelp, CommandResult, KeyLocation } from "../../api";
import { Action } from "../../components/Action";
import { duration, parseDuration } from "../../format";
import { get, send } from "../../http";
import { inDatabase } from "../../view";
import { bytesOf } from "../keys/bytes";
import css from "./Console.module.css";
import { print, run, useConsole } from "./console";

const TEST_KEYS = 100;
const TEST_TTL_S = 3600;

/** A form for common commands. Each button prints the equivalent command line. */
export function Forms({ commands }: { commands: CommandHelp[] }) {
  const db = useConsole((state) => state.db);
  const dbInUrl = db ? String(db) : undefined;
  const [key, setKey] = useState("greeting");
  const [value, setValue] = useState("hello");
  const [ttl, setTtl] = useState("");
  const ttlMs = parseDuration(ttl);
  const keyError = key ? null : "Enter a key first.";
  const ttlError =
    ttl && !ttlMs ? "Invalid TTL. Enter a duration such as 90 s or 2 h, or leave it empty." : null;
  const start = (...args: string[]) => run(args.map(bytesOf), commands);

  const locate = async () => {
    const path = inDatabase(`/cluster/locate/${encodeURIComponent(key)}`, dbInUrl);
    const { slot, primary, copies } = await get<KeyLocation>(path);
    const replicas = copies.map(({ node }) => node).filter((node) => node !== primary?.node);
    print({
      line: `locate ${key}`,
      note: (
        <>
          slot {slot}, {primary ? `node ${primary.node}, shard ${primary.core}` : "no primary"}
          {replicas.length > 0 && `, replicas on ${replicas.join(", ")}`}.{" "}
          <Link to="/cluster" search={{ key, db: dbInUrl }}>
            Show it on the ring
          </Link>
        </>
      ),
    });
  };
  const insert = async () => {
    const startMs = performance.now();
    const numbers = Array.from({ length: TEST_KEYS }, (_, i) => i + 1);
    const results = await Promise.all(
      numbers.map((number) => {
        const text = JSON.stringify({ number, text: "test ".repeat(number) });
        return send<CommandResult>("POST", "/command", {
          args: ["SET", `test:${number}`, text, "EX", String(TEST_TTL_S)],
          db,
        });
      }),
    );
    const failure = results.find(({ reply }) => reply.type === "error")?.reply;
    if (failure?.type === "error") throw new Error(failure.value);
    print({
      line: `insert ${TEST_KEYS} test keys`,
      note: (
        <>
          test:1 to test:{TEST_KEYS}, written in {duration(performance.now() - startMs)}. They expire in an
          hour.{" "}
          <Link to="/keys" search={{ folder: "test:", db: dbInUrl }}>
            Show them
          </Link>
        </>
      ),
    });
  };

  return (
    <form className={css.forms} onSubmit={(event) => event.preventDefault()}>
      <label htmlFor="key">Key</label>
      <input id="key" value={key} onChange={(event) => setKey(event.target.value)} />
      <label htmlFor="value">Value</label>
      <input id="value" value={value} onChange={(event) => setValue(event.target.value)} />
      <label htmlFor="ttl">TTL</label>
      <input id="ttl" placeholder="none" value={ttl} onChange={(event) => setTtl(event.target.value)} />
      <div className={css.buttons}>
        <Action
          needs="write"
          submits
          disabledReason={keyError ?? ttlError}
          run={() => start("SET", key, value, ...(ttlMs ? ["PX", String(ttlMs)] : []))}
        >
          Set
        </Action>
        <Action needs="read" disabledReason={keyError} run={() => start("GET", key)}>
          Get
        </Action>
        <Action needs="write" disabledReason={keyError} run={() => start("DEL", key)}>
          Delete
        </Action>
        <Action needs="write" disabledReason={keyError} run={() => start("INCR", key)}>
          Incr
        </Action>
        <Action needs="read" disabledReason={keyError} run={locate}>
          Locate
        </Action>
      </div>
      <div className={css.buttons}>
        <Action needs="write" run={insert}>
          Insert {TEST_KEYS} test keys
        </Action>
      </div>
    </form>
  );
}
