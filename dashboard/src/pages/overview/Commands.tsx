import type { CommandLatency, CommandResult, Latency, NodeInfo } from "../../api";
import { Action } from "../../components/Action";
import { Notice } from "../../components/Notice";
import { RedisCli } from "../../components/RedisCli";
import { type Column, Table } from "../../components/Table";
import { count, exact, micros, percent } from "../../format";
import { send } from "../../http";
import { refresh, useResource } from "../../resource";
import css from "./Overview.module.css";

const nameOf = ({ name }: CommandLatency) => name.toUpperCase().replace("|", " ");

/** A column for one latency quantile, either total or execution time only. */
function quantile(name: string, phase: "total" | "executed", key: keyof Latency): Column<CommandLatency> {
  return {
    name,
    value: (command) => command[phase]?.[key] ?? 0,
    show: (command) => (command[phase] ? micros(command[phase][key]) : "–"),
  };
}

/** Per-command call counts and latency. */
export function Commands({ node }: { node: NodeInfo }) {
  const { data, error } = useResource<{ commands: CommandLatency[] }>("/latency", 5000);
  const commands = data?.commands;
  const sumMs = commands?.reduce((sum, { totalMs }) => sum + totalMs, 0);

  const reset = async () => {
    await send<CommandResult>("POST", "/command", { args: ["LATENCY", "RESET", "commandstats"] });
    await refresh("/latency");
  };
  return (
    <section className={css.section}>
      <header>
        <h2>Latency by command</h2>
        <span className="dim">{node.clustered && `on ${node.name}, `}since startup or the last reset</span>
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
            No commands have been executed yet. Try <RedisCli command="SET greeting hello" />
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
          {
            ...quantile("p99 running", "executed", "p99Us"),
            heading: "p99 execution",
            hint: "Excludes waiting for a shard, the disk, the replicas and the primary",
          },
          {
            name: "time",
            hint: "Share of the total command execution time",
            value: (c) => c.totalMs,
            show: (c) => percent(sumMs ? c.totalMs / sumMs : 0),
          },
        ]}
      />
    </section>
  );
}
