import { useEffect, useMemo, useRef, useState } from "react";
import type { ShardMetrics } from "../../api";
import { prepareCanvas, useWidth } from "../../components/canvas";
import { clock, dayOf } from "../../format";
import { isContiguous, lengthMs, type Point } from "../../history";
import { type Range, useChartCursor } from "../../range";
import { themeColour, useTheme } from "../../theme";
import css from "./Shards.module.css";

type Props = {
  range: Range;
  metric: keyof ShardMetrics;
  format: (value: number) => string;
  top: number;
  sqrtScale?: boolean;
  name: string;
  shards: number;
};

const TARGET_HEIGHT = 260;
const ROW_HEIGHT_MIN = 8;
const ROW_HEIGHT_MAX = 44;
/** Number of steps in the colour scale. */
const SHADES = 64;

/** A heat map with time on the x axis and one row per shard. */
export function HeatMap({ range, metric, format, top, sqrtScale, name, shards }: Props) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const width = useWidth(canvas);
  const dark = useTheme((theme) => theme.dark);
  // themeColour() depends on `dark`.
  const shades = useMemo(() => shadesOf(), [dark]);
  const cursorHandlers = useChartCursor(range);
  const [row, setRow] = useState(0);

  const { points, fromS, toS, at, atS } = range;
  const rowHeight = Math.max(ROW_HEIGHT_MIN, Math.min(ROW_HEIGHT_MAX, Math.floor(TARGET_HEIGHT / shards)));
  const max = Math.max(top, maxValue(points, metric));
  const exponent = sqrtScale ? 0.5 : 1;

  useEffect(() => {
    if (!canvas.current || width === 0) return;
    const context = prepareCanvas(canvas.current, width, rowHeight * shards);
    const xOf = (atMs: number) => Math.floor(((atMs / 1000 - fromS) / (toS - fromS)) * width);
    let lastMs = 0;
    let column = { x: -1, peaks: [] as number[] };
    for (const point of points) {
      // A point extends back to the previous one, unless there is a gap.
      const x = xOf(isContiguous(point, lastMs) ? lastMs : point.atMs - lengthMs(point));
      lastMs = point.atMs;
      // Points that share a pixel show their maximum.
      if (x !== column.x) column = { x, peaks: [] };
      for (let shard = 0; shard < shards; shard++) {
        const value = Math.max(point.cores[metric][rowOf(point, shard)] ?? 0, column.peaks[shard] ?? 0);
        column.peaks[shard] = value;
        context.fillStyle = shades[Math.min(SHADES - 1, Math.floor((value / max) ** exponent * SHADES))];
        context.fillRect(x, shard * rowHeight, Math.max(1, xOf(point.atMs) - x), rowHeight - 1);
      }
    }
  }, [points, metric, width, shards, rowHeight, max, exponent, fromS, toS, shades]);

  const onPointer = (event: React.PointerEvent) => {
    const box = event.currentTarget.getBoundingClientRect();
    cursorHandlers.onPointerMove(event);
    setRow(Math.max(0, Math.min(shards - 1, Math.floor((event.clientY - box.top) / rowHeight))));
  };
  const onKeyDown = (event: React.KeyboardEvent) => {
    if (event.key === "ArrowDown") setRow(Math.min(shards - 1, row + 1));
    else if (event.key === "ArrowUp") setRow(Math.max(0, row - 1));
    else return cursorHandlers.onKeyDown(event);
    event.preventDefault();
  };
  const value = at?.cores[metric][rowOf(at, row)];
  const readout =
    at && value !== undefined
      ? `shard ${shardsIn(at, rowOf(at, row), shards)} at ${clock(at.atMs)}: ${format(value)}`
      : "";

  return (
    <div className={css.map}>
      <div className={css.plot}>
        <div className={css.rows} aria-hidden="true">
          {Array.from({ length: shards }, (_, shard) => (
            <span key={shard}>{rowHeight >= 12 || shard % 4 === 0 ? shard : ""}</span>
          ))}
        </div>
        <div className={css.cells}>
          {atS !== null && atS >= fromS && atS <= toS && (
            <i
              className={css.cell}
              style={{
                left: `${((atS - fromS) / (toS - fromS)) * 100}%`,
                top: row * rowHeight,
                height: rowHeight - 1,
              }}
            />
          )}
          <canvas
            ref={canvas}
            style={{ height: rowHeight * shards }}
            tabIndex={0}
            role="slider"
            aria-orientation="horizontal"
            aria-label={`${name} by shard over time; arrow keys select the time and the shard`}
            aria-valuenow={Math.round(value ?? 0)}
            aria-valuetext={readout}
            {...cursorHandlers}
            onPointerMove={onPointer}
            onPointerDown={onPointer}
            onKeyDown={onKeyDown}
          />
        </div>
        <div className={css.times} aria-hidden="true">
          <span>{time(fromS)}</span>
          <span>{time((fromS + toS) / 2)}</span>
          <span>{range.pinnedS === null ? "now" : time(toS)}</span>
        </div>
      </div>
      <div className={css.legend}>
        <div className={css.scale}>
          <i />
          <span>{format(0)}</span>
          <span>{format(max * 0.5 ** (1 / exponent))}</span>
          <span>{format(max)}</span>
        </div>
        <output>{readout}</output>
      </div>
    </div>
  );
}

const time = (atS: number) => dayOf(atS * 1000) + clock(atS * 1000).slice(0, 5);

/** The index of a shard's metrics in a point. With many shards, per-minute points aggregate adjacent ones. */
const rowOf = ({ minute }: Point, shard: number) => Math.floor(shard / (minute?.coresPerRow ?? 1));

/** The label for the shards in one row of a point: `3` or `12–15`. */
export function shardsIn(point: Point | undefined, row: number, shards: number): string {
  const perRow = point?.minute?.coresPerRow ?? 1;
  const [first, last] = [row * perRow, Math.min((row + 1) * perRow, shards) - 1];
  return last > first ? `${first}–${last}` : String(first);
}

function maxValue(points: Point[], metric: keyof ShardMetrics): number {
  let max = 0;
  for (const point of points) for (const value of point.cores[metric]) max = Math.max(max, value);
  return max;
}

/** The legend's gradient as precomputed `rgb()` strings, which are the fastest fill style. */
function shadesOf(): string[] {
  const context = prepareCanvas(document.createElement("canvas"), SHADES, 1);
  const gradient = context.createLinearGradient(0, 0, SHADES, 0);
  gradient.addColorStop(0, themeColour("sunk"));
  gradient.addColorStop(0.7, themeColour("accent"));
  gradient.addColorStop(1, themeColour("peak"));
  context.fillStyle = gradient;
  context.fillRect(0, 0, SHADES, 1);
  const { data, width } = context.getImageData(0, 0, context.canvas.width, 1);
  return Array.from({ length: SHADES }, (_, i) => {
    const pixel = 4 * Math.floor((i / SHADES) * width);
    return `rgb(${data.slice(pixel, pixel + 3).join()})`;
  });
}
