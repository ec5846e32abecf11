import { useEffect, useRef } from "react";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { trimZeros } from "../format";
import { themeColour, useTheme } from "../theme";
import css from "./Chart.module.css";

export type Line = { colour: string; fill?: string; dashed?: boolean };

/** An event, drawn as a vertical line. */
export type Mark = { atS: number; label?: string };

/** `ratio` ranges from 0 to 1, but starts higher when all values are close to 1. */
export type Scale = "linear" | "binary" | "logarithmic" | "ratio";

type Props = {
  /** Times in seconds, then a column for each line. */
  data: (number | null)[][];
  lines: Line[];
  fromS: number;
  toS: number;
  /** The cursor's time. */
  atS: number | null;
  format: (value: number) => string;
  /** The minimum upper end of the y axis. */
  top: number;
  scale?: Scale;
  /** Whether to label the time axis. Stacked charts share one. */
  times?: boolean;
  marks?: Mark[];
};

/** CSS selector of the plot area, which spans `fromS` to `toS`. */
export const PLOT = ".u-over";

function showCursor(chart: uPlot, atS: number | null): void {
  chart.setCursor({ left: atS === null ? -10 : chart.valToPos(atS, "x"), top: 0 });
}

const RATIO_AXIS_STARTS = [0.99, 0.9, 0.5, 0];
const BINARY_STEPS = Array.from({ length: 45 }, (_, i) => 2 ** i);
const PLOT_HEIGHT = 72;
const TIME_AXIS_HEIGHT = 22;
const VALUE_AXIS_WIDTH = 72;

/** A time-series line chart. The only component that depends on uPlot. */
export function Chart({
  data,
  lines,
  fromS,
  toS,
  atS,
  format,
  top,
  scale = "linear",
  times,
  marks = [],
}: Props) {
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const dark = useTheme((theme) => theme.dark);
  const latest = useRef({ data, fromS, toS, atS, format });
  latest.current = { data, fromS, toS, atS, format };
  const height = PLOT_HEIGHT + (times ? TIME_AXIS_HEIGHT : 0);
  const linesKey = JSON.stringify(lines);

  // themeColour() depends on `dark`.
  useEffect(() => {
    const container = element.current as HTMLDivElement;
    const grid = { stroke: themeColour("rule"), width: 1 };
    const axis = {
      stroke: themeColour("dim"),
      font: `11px ${getComputedStyle(container).fontFamily}`,
      ticks: { show: false },
    };

    const chart = new uPlot(
      {
        width: container.clientWidth,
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
            size: times ? TIME_AXIS_HEIGHT : 0,
            space: 90,
            // A label at the left edge would be cut in half.
            values: (self, splits) =>
              splits.map((s) => (times && self.valToPos(s, "x") > 26 ? timeLabel(s) : "")),
          },
          {
            ...axis,
            grid,
            side: 1,
            size: VALUE_AXIS_WIDTH,
            gap: 8,
            space: 24,
            incrs: scale === "binary" ? BINARY_STEPS : undefined,
            splits: scale === "logarithmic" ? (_self, _axis, min, max) => powersOfTen(min, max) : undefined,
            values: (_, splits) =>
              splits.map((value) => (value === null ? "" : trimZeros(latest.current.format(value)))),
          },
        ],
        series: [
          {},
          ...lines.map(({ colour, fill, dashed }) => ({
            stroke: themeColour(colour),
            fill: fill && themeColour(fill),
            width: 1.25,
            dash: dashed ? [4, 4] : undefined,
            points: { show: false },
          })),
        ],
      },
      latest.current.data as uPlot.AlignedData,
      container,
    );
    plot.current = chart;

    const resize = new ResizeObserver(() => chart.setSize({ width: container.clientWidth, height }));
    resize.observe(container);
    return () => {
      resize.disconnect();
      chart.destroy();
    };
  }, [linesKey, top, scale, times, height, dark]);

  // The plot reads the range from `latest`.
  useEffect(() => {
    plot.current?.setData(data as uPlot.AlignedData);
  }, [data, fromS, toS]);

  useEffect(() => {
    if (plot.current) showCursor(plot.current, atS);
  }, [atS]);

  return (
    <div className={css.frame}>
      <div ref={element} className={css.chart} style={{ height }} aria-hidden="true" />
      <div className={css.marks} style={{ right: VALUE_AXIS_WIDTH, height: PLOT_HEIGHT }}>
        {marks
          .filter((mark) => mark.atS >= fromS && mark.atS <= toS)
          .map((mark) => {
            const position = (mark.atS - fromS) / (toS - fromS);
            return (
              <span
                key={`${mark.atS} ${mark.label}`}
                style={{ left: `${position * 100}%` }}
                data-late={position > 0.5}
              >
                {mark.label && <span>{mark.label}</span>}
              </span>
            );
          })}
      </div>
    </div>
  );
}

function bounds(scale: Scale, top: number, min: number | null, max: number | null): [number, number] {
  if (scale === "ratio") return [RATIO_AXIS_STARTS.find((start) => start <= (min ?? 0)) ?? 0, 1];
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
