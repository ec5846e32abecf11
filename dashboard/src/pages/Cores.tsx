import type { Cores as CoreValues } from "../api";
import { bytes, count, micros, percent, rate } from "../format";
import { Choice } from "../parts/Choice";
import { Table } from "../parts/Table";
import { TimeRange } from "../parts/TimeRange";
import { useRange } from "../range";
import { useNode } from "../shell/node";
import { useView } from "../view";
import css from "./cores/Cores.module.css";
import { coresIn, HeatMap } from "./cores/HeatMap";

type Measure = {
  name: string;
  format: (value: number) => string;
  /** The value that gets the strongest colour, unless there are larger ones. */
  top: number;
  /** Gives small values more of the colours, so that one peak does not hide all else. */
  curved?: boolean;
  means: string;
};

const METRICS = {
  queuedUs: {
    name: "Waiting time",
    format: micros,
    top: 50,
    curved: true,
    means:
      "How long requests waited for their turn, on average. Strong spots are moments when clients felt the load.",
  },
  cpu: {
    name: "CPU",
    format: percent,
    top: 1,
    means:
      "How busy each core was. One row much stronger than the others has a hot key or too many connections.",
  },
  ops: {
    name: "Commands",
    format: rate,
    top: 100,
    means: "Commands that each core ran. Even rows mean that the keys are well spread.",
  },
  crossing: {
    name: "Crossing",
    format: percent,
    top: 1,
    means:
      "Requests whose key belonged to another core or node than the one the client is connected to. They take longer; cluster clients avoid them.",
  },
} satisfies Record<string, Measure>;
type Metric = keyof typeof METRICS;

type Core = { core: number } & { [Name in keyof CoreValues]: number };

export default function Cores() {
  const [view, setView] = useView();
  const range = useRange("node");
  const { data: node } = useNode();
  const coreCount = node?.cores;
  if (!coreCount) return null;
  const metric = Object.hasOwn(METRICS, view.metric ?? "") ? (view.metric as Metric) : "queuedUs";
  const measure: Measure = METRICS[metric];
  const at = range.at?.cores;
  const cores: Core[] | undefined = at?.cpu.map((cpu, core) => ({
    core,
    cpu,
    ops: at.ops[core],
    connections: at.connections[core],
    queuedUs: at.queuedUs[core],
    crossing: at.crossing[core],
    items: at.items[core],
    memoryBytes: at.memoryBytes[core],
  }));

  return (
    <>
      <div className={css.head}>
        <Choice
          label="Measure"
          value={metric}
          choices={Object.entries(METRICS).map(([key, { name }]) => [key as Metric, name])}
          choose={(chosen) => setView({ metric: chosen === "queuedUs" ? undefined : chosen })}
        />
        <TimeRange range={range} />
      </div>
      <p className={css.means}>{measure.means}</p>
      <HeatMap range={range} metric={metric} {...measure} cores={coreCount} />
      <Table<Core>
        label="Cores"
        rows={cores ?? (range.atS === null ? undefined : [])}
        even
        id={({ core }) => core}
        sort="core"
        empty="The node has no record of this moment. It keeps the last day, until it restarts."
        columns={[
          { name: "core", value: (c) => coresIn(range.at, c.core, coreCount) },
          {
            name: "CPU",
            value: (c) => c.cpu,
            show: (c) => (
              <span className={css.load}>
                <i style={{ width: `${c.cpu * 100}%` }} />
                {percent(c.cpu)}
              </span>
            ),
          },
          { name: "commands", value: (c) => c.ops, show: (c) => rate(c.ops) },
          {
            name: "waiting",
            hint: "Mean time that requests waited",
            value: (c) => c.queuedUs,
            show: (c) => micros(c.queuedUs),
          },
          {
            name: "crossing",
            hint: "Share of its clients' requests that another core or node answered",
            value: (c) => c.crossing,
            show: (c) => percent(c.crossing),
          },
          { name: "connections", value: (c) => c.connections, minor: true },
          { name: "keys", value: (c) => c.items, show: (c) => count(c.items), minor: true },
          { name: "memory", value: (c) => c.memoryBytes, show: (c) => bytes(c.memoryBytes), minor: true },
        ]}
      />
      {node && cores && (
        <p className={css.driver}>
          All cores {node.clustered && `of ${node.name} `}use {node.driver}.
          {node.driverNote && ` ${node.driverNote}`}
        </p>
      )}
    </>
  );
}
