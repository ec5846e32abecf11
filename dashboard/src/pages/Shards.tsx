import type { ShardMetrics } from "../api";
import { Choice } from "../components/Choice";
import { Table } from "../components/Table";
import { TimeRange } from "../components/TimeRange";
import { bytes, count, micros, percent, rate } from "../format";
import { useRange } from "../range";
import { useNode } from "../shell/node";
import { useView } from "../view";
import { HeatMap, shardsIn } from "./shards/HeatMap";
import css from "./shards/Shards.module.css";

type MetricSpec = {
  name: string;
  format: (value: number) => string;
  /** The minimum upper end of the colour scale. */
  top: number;
  /** Uses a square-root colour scale, so that one peak does not hide the rest. */
  sqrtScale?: boolean;
  description: string;
};

const METRICS = {
  queuedUs: {
    name: "Queue time",
    format: micros,
    top: 50,
    sqrtScale: true,
    description:
      "Mean time that requests were queued before execution. Strong colours show when load raised client latency.",
  },
  cpu: {
    name: "CPU",
    format: percent,
    top: 1,
    description:
      "CPU utilisation of each shard's thread. A row that stands out indicates a hot key or too many connections.",
  },
  ops: {
    name: "Commands",
    format: rate,
    top: 100,
    description:
      "Commands per second from each shard's clients. Similar rows mean that the load is balanced.",
  },
  crossing: {
    name: "Forwarded",
    format: percent,
    top: 1,
    description:
      "Requests forwarded to the shard or node that owns the key. Forwarding adds latency; cluster-aware clients avoid it.",
  },
} satisfies Record<string, MetricSpec>;
type Metric = keyof typeof METRICS;

type ShardRow = { shard: number } & { [Name in keyof ShardMetrics]: number };

export default function Shards() {
  const [view, setView] = useView();
  const range = useRange("node");
  const { data: node } = useNode();
  const shardCount = node?.cores;
  if (!shardCount) return null;
  const metric = Object.hasOwn(METRICS, view.metric ?? "") ? (view.metric as Metric) : "queuedUs";
  const spec: MetricSpec = METRICS[metric];
  const metrics = range.at?.cores;
  const shards: ShardRow[] | undefined = metrics?.cpu.map((cpu, shard) => ({
    shard,
    cpu,
    ops: metrics.ops[shard],
    connections: metrics.connections[shard],
    queuedUs: metrics.queuedUs[shard],
    crossing: metrics.crossing[shard],
    items: metrics.items[shard],
    memoryBytes: metrics.memoryBytes[shard],
  }));

  return (
    <>
      <div className={css.head}>
        <Choice
          label="Metric"
          value={metric}
          choices={Object.entries(METRICS).map(([key, { name }]) => [key as Metric, name])}
          choose={(chosen) => setView({ metric: chosen === "queuedUs" ? undefined : chosen })}
        />
        <TimeRange range={range} />
      </div>
      <p className={css.description}>{spec.description}</p>
      <HeatMap range={range} metric={metric} {...spec} shards={shardCount} />
      <Table<ShardRow>
        label="Shards"
        rows={shards ?? (range.atS === null ? undefined : [])}
        even
        id={({ shard }) => shard}
        sort="core"
        empty="No data for this time. The node keeps 24 hours of history, which a restart clears."
        columns={[
          { name: "core", heading: "shard", value: (c) => shardsIn(range.at, c.shard, shardCount) },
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
            heading: "queue time",
            hint: "Mean time that requests were queued",
            value: (c) => c.queuedUs,
            show: (c) => micros(c.queuedUs),
          },
          {
            name: "crossing",
            heading: "forwarded",
            hint: "Share of this shard's client requests that another shard or node served",
            value: (c) => c.crossing,
            show: (c) => percent(c.crossing),
          },
          { name: "connections", value: (c) => c.connections, minor: true },
          { name: "keys", value: (c) => c.items, show: (c) => count(c.items), minor: true },
          { name: "memory", value: (c) => c.memoryBytes, show: (c) => bytes(c.memoryBytes), minor: true },
        ]}
      />
      {node && shards && (
        <p className={css.driver}>
          All shards {node.clustered && `of ${node.name} `}use {node.driver}.
          {node.driverNote && ` ${node.driverNote}`}
        </p>
      )}
    </>
  );
}
