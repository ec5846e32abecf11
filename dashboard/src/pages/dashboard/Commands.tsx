import type { CommandLatency, CommandResult, Latency, NodeInfo } from "../../api";
import { count, exact, micros, percent } from "../../format";
import { send } from "../../http";
import { Action } from "../../parts/Action";
import { Notice } from "../../parts/Notice";
import { RedisCli } from "../../parts/RedisCli";
import { type Column, Table } from "../../parts/Table";
import { refresh, useResource } from "../../resource";
import css from "./Dashboard.module.css";

const nameOf = ({ name }: CommandLatency) => name.toUpperCase().replace("|", " ");

/** A column with one quantile of how long a command takes, in all or without waiting. */
function quantile(name: string, of: "total" | "executed", key: keyof Latency): Column<CommandLatency> {
  return {
    name,
    value: (command) => command[of]?.[key] ?? 0,
    show: (command) => (command[of] ? micros(command[of][key]) : "–"),
  };
}

/** What each command costs, waiting apart from running. */
export function Commands({ node }: { node: NodeInfo }) {
  const { data, error } = useResource<{ commands: CommandLatency[] }>("/latency", 5000);
  const commands = data?.commands;
  const allMs = commands?.reduce((sum, { totalMs }) => sum + totalMs, 0);

  const reset = async () => {
    await send<CommandResult>("POST", "/command", { args: ["CONFIG", "RESETSTAT"] });
    await refresh("/latency");
  };
  return (
    <section className={css.section}>
      <header>
        <h2>Latency by command</h2>
        <span className="dim">{node.clustered && `on ${node.name}, `}since the start or the last reset</span>
        <Action needs="admin" run={reset}>
          Reset
        </Action>
      </header>
      <Notice error={error} stale={!!data} />
      <Table<CommandLatency>
        label="Latency by command"
        rows={commands}
        id={({ name }) => name}
        sort="-time"
        even
        empty={
          <>
            No command has run yet. Try <RedisCli command="SET greeting hello" />
          </>
        }
        columns={[
          {
            name: "command",
            title: true,
            value: nameOf,
            show: (c) => <code>{nameOf(c)}</code>,
          },
          {
            name: "calls",
            value: (c) => c.calls,
            show: (c) => <span title={exact(c.calls)}>{count(c.calls)}</span>,
          },
          {
            name: "failed",
            value: (c) => c.failed,
            show: (c) => (c.failed ? count(c.failed) : "0"),
            minor: true,
          },
          quantile("p50", "total", "p50Us"),
          quantile("p99", "total", "p99Us"),
          { ...quantile("p99.9", "total", "p999Us"), minor: true },
          { ...quantile("p99 running", "executed", "p99Us"), hint: "Without the time that requests waited" },
          {
            name: "time",
            hint: "Its share of the time that the cores spent on commands",
            value: (c) => c.totalMs,
            show: (c) => percent(allMs ? c.totalMs / allMs : 0),
          },
        ]}
      />
    </section>
  );
}
