import { useEffect, useRef } from "react";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { shortened } from "../format";
import { ink, useTheme } from "../theme";
import css from "./Chart.module.css";

export type Line = { colour: string; fill?: string; dashed?: boolean };

/** `share` goes from 0 to 1, or starts higher when all values lie close to 1. */
export type Scale = "linear" | "binary" | "logarithmic" | "share";

type Props = {
  /** Times in seconds, then a column for each line. */
  data: (number | null)[][];
  lines: Line[];
  fromS: number;
  toS: number;
  /** Where the cursor stands. */
  atS: number | null;
  format: (value: number) => string;
  /** The axis reaches at least this value. */
  top: number;
  scale?: Scale;
  /** Whether the times are written below. Charts above one another share one axis. */
  times?: boolean;
};

/** Selects the part of a chart that reaches from `fromS` to `toS`. */
export const PLOT = ".u-over";

function showCursor(chart: uPlot, atS: number | null): void {
  chart.setCursor({ left: atS === null ? -10 : chart.valToPos(atS, "x"), top: 0 });
}

const SHARE_STARTS = [0.99, 0.9, 0.5, 0];
const BINARY_STEPS = Array.from({ length: 45 }, (_, i) => 2 ** i);
const PLOT_HEIGHT = 72;
const TIMES_HEIGHT = 22;

/** Lines over time. The only place that knows uPlot. */
export function Chart({ data, lines, fromS, toS, atS, format, top, scale = "linear", times }: Props) {
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const dark = useTheme((theme) => theme.dark);
  const latest = useRef({ data, fromS, toS, atS, format });
  latest.current = { data, fromS, toS, atS, format };
  const height = PLOT_HEIGHT + (times ? TIMES_HEIGHT : 0);
  const look = JSON.stringify(lines);

  // `dark` changes what ink() answers.
  useEffect(() => {
    const place = element.current as HTMLDivElement;
    const grid = { stroke: ink("rule"), width: 1 };
    const axis = {
      stroke: ink("dim"),
      font: `11px ${getComputedStyle(place).fontFamily}`,
      ticks: { show: false },
    };

    const chart = new uPlot(
      {
        width: place.clientWidth,
        height,
        padding: [8, 0, times ? 0 : 8, 0],
        hooks: { draw: [(self) => showCursor(self, latest.current.atS)] },
        legend: { show: false },
        cursor: { y: false, drag: { x: false, y: false }, points: { size: 5 } },
        scales: {
          x: { time: true, range: () => [latest.current.fromS, latest.current.toS] },
          y: { distr: scale === "logarithmic" ? 3 : 1, range: (_, min, max) => bounds(scale, top, min, max) },
        },
        axes: [
          {
            ...axis,
            grid,
            size: times ? TIMES_HEIGHT : 0,
            space: 90,
            // A label at the left edge would be cut in half.
            values: (self, splits) =>
              splits.map((s) => (times && self.valToPos(s, "x") > 26 ? timeLabel(s) : "")),
          },
          {
            ...axis,
            grid,
            side: 1,
            size: 72,
            gap: 8,
            space: 24,
            incrs: scale === "binary" ? BINARY_STEPS : undefined,
            splits: scale === "logarithmic" ? (_self, _axis, min, max) => powersOfTen(min, max) : undefined,
            values: (_, splits) =>
              splits.map((value) => (value === null ? "" : shortened(latest.current.format(value)))),
          },
        ],
        series: [
          {},
          ...lines.map(({ colour, fill, dashed }) => ({
            stroke: ink(colour),
            fill: fill && ink(fill),
            width: 1.25,
            dash: dashed ? [4, 4] : undefined,
            points: { show: false },
          })),
        ],
      },
      latest.current.data as uPlot.AlignedData,
      place,
    );
    plot.current = chart;

    const resize = new ResizeObserver(() => chart.setSize({ width: place.clientWidth, height }));
    resize.observe(place);
    return () => {
      resize.disconnect();
      chart.destroy();
    };
  }, [look, top, scale, times, height, dark]);

  // The plot reads the range from `latest`.
  useEffect(() => {
    plot.current?.setData(data as uPlot.AlignedData);
  }, [data, fromS, toS]);

  useEffect(() => {
    if (plot.current) showCursor(plot.current, atS);
  }, [atS]);

  return <div ref={element} className={css.chart} style={{ height }} aria-hidden="true" />;
}

function bounds(scale: Scale, top: number, min: number | null, max: number | null): [number, number] {
  if (scale === "share") return [SHARE_STARTS.find((start) => start <= (min ?? 0)) ?? 0, 1];
  if (scale === "logarithmic") return [Math.min(min || 10, 10), Math.max(max ?? 0, top)];
  return [0, Math.max((max ?? 0) * 1.08, top)];
}

function powersOfTen(min: number, max: number): number[] {
  const first = Math.ceil(Math.log10(min));
  const last = Math.floor(Math.log10(max));
  return Array.from({ length: last - first + 1 }, (_, i) => 10 ** (first + i));
}

function timeLabel(atS: number): string {
  const text = new Date(atS * 1000).toLocaleTimeString("en-GB");
  return text.endsWith(":00") ? text.slice(0, 5) : text;
}
