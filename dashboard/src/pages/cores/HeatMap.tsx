import { useEffect, useMemo, useRef, useState } from "react";
import type { Cores } from "../../api";
import { clock, dayOf } from "../../format";
import { follows, lengthMs, type Point } from "../../history";
import { prepare, useWidth } from "../../parts/canvas";
import { type Range, usePointing } from "../../range";
import { ink, useTheme } from "../../theme";
import css from "./Cores.module.css";

type Props = {
  range: Range;
  metric: keyof Cores;
  format: (value: number) => string;
  top: number;
  curved?: boolean;
  name: string;
  cores: number;
};

const HEIGHT_WANTED = 260;
const ROW_HEIGHT_MIN = 8;
const ROW_HEIGHT_MAX = 44;
/** Steps of colour from nothing to the strongest. */
const SHADES = 64;

/** Time from left to right, a row for each core: the darker, the more. */
export function HeatMap({ range, metric, format, top, curved, name, cores }: Props) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const width = useWidth(canvas);
  const dark = useTheme((theme) => theme.dark);
  // `dark` changes what ink() answers.
  const shades = useMemo(() => shadesOf(), [dark]);
  const pointing = usePointing(range);
  const [row, setRow] = useState(0);

  const { points, fromS, toS, at, atS } = range;
  const rowHeight = Math.max(ROW_HEIGHT_MIN, Math.min(ROW_HEIGHT_MAX, Math.floor(HEIGHT_WANTED / cores)));
  const most = Math.max(top, largest(points, metric));
  const power = curved ? 0.5 : 1;

  useEffect(() => {
    if (!canvas.current || width === 0) return;
    const context = prepare(canvas.current, width, rowHeight * cores);
    const xOf = (atMs: number) => Math.floor(((atMs / 1000 - fromS) / (toS - fromS)) * width);
    let lastMs = 0;
    let column = { x: -1, peaks: [] as number[] };
    for (const point of points) {
      // A point reaches back to the one before, unless some are missing.
      const x = xOf(follows(point, lastMs) ? lastMs : point.atMs - lengthMs(point));
      lastMs = point.atMs;
      // Points that share a pixel show their highest value.
      if (x !== column.x) column = { x, peaks: [] };
      for (let core = 0; core < cores; core++) {
        const value = Math.max(point.cores[metric][rowOf(point, core)] ?? 0, column.peaks[core] ?? 0);
        column.peaks[core] = value;
        context.fillStyle = shades[Math.min(SHADES - 1, Math.floor((value / most) ** power * SHADES))];
        context.fillRect(x, core * rowHeight, Math.max(1, xOf(point.atMs) - x), rowHeight - 1);
      }
    }
  }, [points, metric, width, cores, rowHeight, most, power, fromS, toS, shades]);

  const point = (event: React.PointerEvent) => {
    const box = event.currentTarget.getBoundingClientRect();
    pointing.onPointerMove(event);
    setRow(Math.max(0, Math.min(cores - 1, Math.floor((event.clientY - box.top) / rowHeight))));
  };
  const press = (event: React.KeyboardEvent) => {
    if (event.key === "ArrowDown") setRow(Math.min(cores - 1, row + 1));
    else if (event.key === "ArrowUp") setRow(Math.max(0, row - 1));
    else return pointing.onKeyDown(event);
    event.preventDefault();
  };
  const value = at?.cores[metric][rowOf(at, row)];
  const readout =
    at && value !== undefined
      ? `core ${coresIn(at, rowOf(at, row), cores)} at ${clock(at.atMs)}: ${format(value)}`
      : "";

  return (
    <div className={css.map}>
      <div className={css.plot}>
        <div className={css.rows} aria-hidden="true">
          {Array.from({ length: cores }, (_, core) => (
            <span key={core}>{rowHeight >= 12 || core % 4 === 0 ? core : ""}</span>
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
            style={{ height: rowHeight * cores }}
            tabIndex={0}
            role="slider"
            aria-orientation="horizontal"
            aria-label={`${name} by core over time; arrow keys choose the moment and the core`}
            aria-valuenow={Math.round(value ?? 0)}
            aria-valuetext={readout}
            {...pointing}
            onPointerMove={point}
            onPointerDown={point}
            onKeyDown={press}
          />
        </div>
        <div className={css.times} aria-hidden="true">
          <span>{time(fromS)}</span>
          <span>{time((fromS + toS) / 2)}</span>
          <span>{range.keptS === null ? "now" : time(toS)}</span>
        </div>
      </div>
      <div className={css.legend}>
        <div className={css.scale}>
          <i />
          <span>{format(0)}</span>
          <span>{format(most * 0.5 ** (1 / power))}</span>
          <span>{format(most)}</span>
        </div>
        <output>{readout}</output>
      </div>
    </div>
  );
}

const time = (atS: number) => dayOf(atS * 1000) + clock(atS * 1000).slice(0, 5);

/** Where a point has the figures of a core. In the minutes of a large machine, neighbours share a row. */
const rowOf = ({ minute }: Point, core: number) => Math.floor(core / (minute?.coresPerRow ?? 1));

/** Names the cores in a row of a point: `3`, or `12–15`. */
export function coresIn(point: Point | undefined, row: number, cores: number): string {
  const perRow = point?.minute?.coresPerRow ?? 1;
  const [first, last] = [row * perRow, Math.min((row + 1) * perRow, cores) - 1];
  return last > first ? `${first}–${last}` : String(first);
}

function largest(points: Point[], metric: keyof Cores): number {
  let most = 0;
  for (const point of points) for (const value of point.cores[metric]) most = Math.max(most, value);
  return most;
}

/** The colours of the legend, from nothing to the strongest, as canvases take them fastest. */
function shadesOf(): string[] {
  const context = prepare(document.createElement("canvas"), SHADES, 1);
  const gradient = context.createLinearGradient(0, 0, SHADES, 0);
  gradient.addColorStop(0, ink("sunk"));
  gradient.addColorStop(0.7, ink("accent"));
  gradient.addColorStop(1, ink("peak"));
  context.fillStyle = gradient;
  context.fillRect(0, 0, SHADES, 1);
  const { data, width } = context.getImageData(0, 0, context.canvas.width, 1);
  return Array.from({ length: SHADES }, (_, i) => {
    const pixel = 4 * Math.floor((i / SHADES) * width);
    return `rgb(${data.slice(pixel, pixel + 3).join()})`;
  });
}
