import { useMemo } from "react";
import type { Failover, Latency } from "../../api";
import { Chart, type Line, type Mark, PLOT, type Scale } from "../../components/Chart";
import { byteRate, bytes, count, micros, percent, rate } from "../../format";
import { columns, hitRatio, type Point } from "../../history";
import { type Range, useChartCursor } from "../../range";
import css from "./Overview.module.css";

type Selector = (point: Point) => number | null;
/** One line of a chart. `legendValue` overrides the value shown in the legend. */
type Series = Line & { name: string; select: Selector; legendValue?: Selector };
type Panel = {
  title: string;
  hint?: string;
  format: (value: number) => string;
  top: number;
  scale?: Scale;
  series: Series[];
  /** Replaces `series` at per-minute resolution, where peaks by themselves would mislead. */
  byMinute?: Series[];
  clusterOnly?: boolean;
  /** Replaces the title while it has something to say about the displayed time. */
  finding?: (point: Point) => string | undefined;
};

/** At least 0.1 µs, because a logarithmic axis has no zero. */
const latency =
  (quantile: keyof Latency): Selector =>
  ({ total }) =>
    total ? Math.max(total[quantile], 0.1) : null;

const DELAY_CAUSES: Record<string, string> = {
  queue: "shard or lock",
  execution: "execution",
  disk: "disk",
  replicas: "replicas",
  primary: "primary",
  pause: "pause or join",
};

/** What the requests that were slower than `alert-p99-ms` have spent most of their time on. */
function mainDelay({ delays }: Point): string | undefined {
  const cause = delays?.[0]?.cause;
  return cause && `Slow p99: ${DELAY_CAUSES[cause] ?? cause}`;
}

const PANELS: Panel[] = [
  {
    title: "Commands",
    format: rate,
    top: 10,
    series: [{ name: "", colour: "accent", fill: "accent-faint", select: (s) => s.ops }],
    byMinute: [
      { name: "peak", colour: "edge", select: (s) => s.ops },
      {
        name: "mean",
        colour: "accent",
        fill: "accent-faint",
        select: ({ ops, minute }) => (minute ? minute.ops / minute.seconds : ops),
      },
    ],
  },
  {
    title: "Errors",
    hint: "Server errors, such as CLUSTERDOWN or OOM, fail valid requests. Client errors are those such as WRONGTYPE.",
    format: rate,
    top: 10,
    series: [
      { name: "server", colour: "bad", select: (s) => s.serverErrors ?? null },
      { name: "client", colour: "edge", select: (s) => (s.errors ?? 0) - (s.serverErrors ?? 0) },
    ],
  },
  {
    title: "Hit ratio",
    hint: "Share of reads that found their key. A minute's worst second is the one with the most misses.",
    format: percent,
    top: 1,
    scale: "ratio",
    series: [{ name: "", colour: "accent", select: hitRatio }],
    byMinute: [
      { name: "worst second", colour: "edge", select: hitRatio },
      { name: "mean", colour: "accent", select: (s) => hitRatio(s.minute ?? s) },
    ],
  },
  {
    title: "Latency",
    hint: "Server-side time from a request's arrival until its reply can be sent. Logarithmic scale.",
    format: micros,
    top: 1000,
    scale: "logarithmic",
    series: [
      { name: "p50", colour: "accent-soft", select: latency("p50Us") },
      { name: "p99", colour: "accent", select: latency("p99Us") },
      { name: "p99.9", colour: "ink", select: latency("p999Us") },
    ],
  },
  {
    title: "p99 breakdown",
    hint: "p99 latency, split into execution and waiting: for a shard, the disk, the replicas or the primary",
    finding: mainDelay,
    format: micros,
    top: 50,
    series: [
      {
        name: "waiting",
        colour: "accent",
        fill: "accent-faint",
        select: (s) => s.total?.p99Us ?? null,
        legendValue: (s) => (s.total && s.executed ? Math.max(0, s.total.p99Us - s.executed.p99Us) : null),
      },
      { name: "executing", colour: "ink", fill: "accent-soft", select: (s) => s.executed?.p99Us ?? null },
    ],
  },
  {
    title: "Memory",
    format: bytes,
    top: 1024,
    scale: "binary",
    series: [
      { name: "used", colour: "accent", fill: "accent-faint", select: (s) => s.memoryBytes },
      { name: "limit", colour: "edge", dashed: true, select: (s) => s.memoryMaxBytes },
    ],
  },
  {
    title: "Keys",
    hint: "Cluster totals count each key once. A single node's count includes the keys that it stores as a replica.",
    format: count,
    top: 10,
    series: [{ name: "", colour: "accent", select: (s) => s.items }],
  },
  {
    title: "Evictions, expirations",
    format: rate,
    top: 10,
    series: [
      { name: "evicted", colour: "accent", select: (s) => s.evicted },
      { name: "expired", colour: "edge", select: (s) => s.expired },
    ],
  },
  {
    title: "Network",
    format: byteRate,
    top: 1024,
    scale: "binary",
    series: [
      { name: "in", colour: "edge", select: (s) => s.inputBytes },
      { name: "out", colour: "accent", select: (s) => s.outputBytes },
    ],
  },
  {
    title: "Connections",
    format: count,
    top: 4,
    series: [{ name: "", colour: "accent", select: (s) => s.connections }],
  },
  {
    title: "Replication lag",
    hint: "Writes not yet acknowledged by enough replicas",
    format: count,
    top: 10,
    clusterOnly: true,
    series: [{ name: "", colour: "accent", select: (s) => s.replicationLag }],
  },
  {
    title: "Replication delay",
    hint: "How long the oldest of those writes has waited",
    format: (ms) => micros(ms * 1000),
    top: 10,
    clusterOnly: true,
    series: [{ name: "", colour: "accent", select: (s) => s.replicationLagMs ?? null }],
  },
];

/** All charts, stacked on a shared time axis. */
export function Charts({
  range,
  clustered,
  failovers,
}: {
  range: Range;
  clustered: boolean;
  failovers: Failover[];
}) {
  const marks = failovers.map(({ atMs, from }) => ({ atS: atMs / 1000, label: `failover from ${from}` }));
  const panels = PANELS.filter(({ clusterOnly }) => clustered || !clusterOnly);
  return (
    <section aria-label="History" tabIndex={0} {...useChartCursor(range, PLOT)}>
      {panels.map((panel, i) => (
        <PanelRow
          key={panel.title}
          panel={panel}
          range={range}
          times={i === 0 || i === panels.length - 1}
          marks={i === 0 ? marks : [...new Set(marks.map(({ atS }) => atS))].map((atS) => ({ atS }))}
        />
      ))}
    </section>
  );
}

/** One panel: its values at the cursor, and its chart. */
function PanelRow({
  panel,
  range,
  times,
  marks,
}: {
  panel: Panel;
  range: Range;
  times: boolean;
  marks: Mark[];
}) {
  const { format } = panel;
  const finding = range.at && panel.finding?.(range.at);
  const series = (range.byMinute && panel.byMinute) || panel.series;
  const data = useMemo(
    () =>
      columns(
        range.points,
        series.map(({ select }) => select),
      ),
    [range.points, series],
  );
  return (
    <div className={css.panel}>
      <div className={css.legend} title={panel.hint}>
        <h2>{finding ? <span className="warn">{finding}</span> : panel.title}</h2>
        <dl data-count={series.length}>
          {series.map((line) => {
            const value = range.at ? (line.legendValue ?? line.select)(range.at) : null;
            return (
              <div key={line.name}>
                <dt>
                  {line.name && <i className={css[line.colour]} data-dashed={line.dashed} />}
                  {line.name || <span className="visually-hidden">{panel.title}</span>}
                </dt>
                <dd>{value === null ? "–" : format(value)}</dd>
              </div>
            );
          })}
        </dl>
      </div>
      <Chart
        format={format}
        top={panel.top}
        scale={panel.scale}
        lines={series.map(({ colour, fill, dashed }) => ({ colour, fill, dashed }))}
        data={data}
        fromS={range.fromS}
        toS={range.toS}
        atS={range.atS}
        times={times}
        marks={marks}
      />
    </div>
  );
}
