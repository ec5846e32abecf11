import { useMemo } from "react";
import type { Latency } from "../../api";
import { byteRate, bytes, count, micros, percent, rate } from "../../format";
import { columns, hitShare, type Point } from "../../history";
import { Chart, type Line, PLOT, type Scale } from "../../parts/Chart";
import { type Range, usePointing } from "../../range";
import css from "./Dashboard.module.css";

type Pick = (point: Point) => number | null;
/** A line of a chart. `figure` is the value written beside it, where that is not the line's. */
type Track = Line & { name: string; pick: Pick; figure?: Pick };
type Strip = {
  title: string;
  hint?: string;
  format: (value: number) => string;
  top: number;
  scale?: Scale;
  tracks: Track[];
  /** The tracks of a range that is drawn by the minute, where the peaks alone would mislead. */
  byMinute?: Track[];
  clusterOnly?: boolean;
};

/** At least 0.1 µs, because a logarithmic axis has no zero. */
const latency =
  (quantile: keyof Latency): Pick =>
  ({ total }) =>
    total ? Math.max(total[quantile], 0.1) : null;

const STRIPS: Strip[] = [
  {
    title: "Commands",
    format: rate,
    top: 10,
    tracks: [{ name: "", colour: "accent", fill: "accent-faint", pick: (s) => s.ops }],
    byMinute: [
      { name: "peak", colour: "edge", pick: (s) => s.ops },
      {
        name: "mean",
        colour: "accent",
        fill: "accent-faint",
        pick: ({ ops, minute }) => (minute ? minute.ops / minute.seconds : ops),
      },
    ],
  },
  {
    title: "Hit ratio",
    hint: "Reads that found their key. The worst second of a minute is the one with the most misses.",
    format: percent,
    top: 1,
    scale: "share",
    tracks: [{ name: "", colour: "accent", pick: hitShare }],
    byMinute: [
      { name: "worst second", colour: "edge", pick: hitShare },
      { name: "mean", colour: "accent", pick: (s) => hitShare(s.minute ?? s) },
    ],
  },
  {
    title: "Latency",
    hint: "From the arrival of a request to its reply, measured in the node. Logarithmic.",
    format: micros,
    top: 1000,
    scale: "logarithmic",
    tracks: [
      { name: "p50", colour: "accent-soft", pick: latency("p50Us") },
      { name: "p99", colour: "accent", pick: latency("p99Us") },
      { name: "p99.9", colour: "ink", pick: latency("p999Us") },
    ],
  },
  {
    title: "Where p99 goes",
    hint: "The slowest 1 % of requests: how long they waited for their turn, and how long the command ran",
    format: micros,
    top: 50,
    tracks: [
      {
        name: "waiting",
        colour: "accent",
        fill: "accent-faint",
        pick: (s) => s.total?.p99Us ?? null,
        figure: (s) => (s.total && s.executed ? Math.max(0, s.total.p99Us - s.executed.p99Us) : null),
      },
      { name: "running", colour: "ink", fill: "accent-soft", pick: (s) => s.executed?.p99Us ?? null },
    ],
  },
  {
    title: "Memory",
    format: bytes,
    top: 1024,
    scale: "binary",
    tracks: [
      { name: "used", colour: "accent", fill: "accent-faint", pick: (s) => s.memoryBytes },
      { name: "limit", colour: "edge", dashed: true, pick: (s) => s.memoryMaxBytes },
    ],
  },
  {
    title: "Keys",
    hint: "The totals of all nodes count each key once. A single node also counts its copies.",
    format: count,
    top: 10,
    tracks: [{ name: "", colour: "accent", pick: (s) => s.items }],
  },
  {
    title: "Removed keys",
    format: rate,
    top: 10,
    tracks: [
      { name: "evicted", colour: "accent", pick: (s) => s.evicted },
      { name: "expired", colour: "edge", pick: (s) => s.expired },
    ],
  },
  {
    title: "Network",
    format: byteRate,
    top: 1024,
    scale: "binary",
    tracks: [
      { name: "in", colour: "edge", pick: (s) => s.inputBytes },
      { name: "out", colour: "accent", pick: (s) => s.outputBytes },
    ],
  },
  {
    title: "Connections",
    format: count,
    top: 4,
    tracks: [{ name: "", colour: "accent", pick: (s) => s.connections }],
  },
  {
    title: "Replication lag",
    hint: "Writes that too few copies have confirmed yet",
    format: count,
    top: 10,
    clusterOnly: true,
    tracks: [{ name: "", colour: "accent", pick: (s) => s.replicationLag }],
  },
];

/** All measures above one another, on one axis of time. */
export function Charts({ range, clustered }: { range: Range; clustered: boolean }) {
  const strips = STRIPS.filter(({ clusterOnly }) => clustered || !clusterOnly);
  return (
    <section aria-label="History" tabIndex={0} {...usePointing(range, PLOT)}>
      {strips.map((strip, i) => (
        <StripRow key={strip.title} strip={strip} range={range} times={i === 0 || i === strips.length - 1} />
      ))}
    </section>
  );
}

/** One measure: its figures at the cursor's moment, and their history. */
function StripRow({ strip, range, times }: { strip: Strip; range: Range; times: boolean }) {
  const { format } = strip;
  const tracks = (range.byMinute && strip.byMinute) || strip.tracks;
  const data = useMemo(
    () =>
      columns(
        range.points,
        tracks.map(({ pick }) => pick),
      ),
    [range.points, tracks],
  );
  return (
    <div className={css.strip}>
      <div className={css.figures} title={strip.hint}>
        <h2>{strip.title}</h2>
        <dl data-count={tracks.length}>
          {tracks.map((track) => {
            const value = range.at ? (track.figure ?? track.pick)(range.at) : null;
            return (
              <div key={track.name}>
                <dt>
                  {track.name && <i className={css[track.colour]} data-dashed={track.dashed} />}
                  {track.name || <span className="unseen">{strip.title}</span>}
                </dt>
                <dd>{value === null ? "–" : format(value)}</dd>
              </div>
            );
          })}
        </dl>
      </div>
      <Chart
        format={format}
        top={strip.top}
        scale={strip.scale}
        lines={tracks.map(({ colour, fill, dashed }) => ({ colour, fill, dashed }))}
        data={data}
        fromS={range.fromS}
        toS={range.toS}
        atS={range.atS}
        times={times}
      />
    </div>
  );
}
