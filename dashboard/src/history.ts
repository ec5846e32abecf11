// Converts the node's per-second and per-minute metric history into chart data.
import type { Minute, Sample } from "./api";

/** One sample per second; matches the node's retention. */
const SAMPLES_MAX = 900;
/** Timer jitter that is tolerated before a late sample counts as a gap. */
const JITTER_MS_MAX = 2500;

/** A one-second sample, or the peak values of a `minute`. The interval ends at `atMs`. */
export type Point = Sample & { minute?: Minute };

export const lengthMs = ({ minute }: Point) => (minute?.seconds ?? 1) * 1000;

/** Whether `point` follows the previous timestamp without a gap. */
export const isContiguous = (point: Point, previousMs: number) =>
  point.atMs - previousMs <= (point.minute ? 60_000 : 1000) + JITTER_MS_MAX;

export const hitRatio = ({ hits, misses }: { hits: number; misses: number }) =>
  hits + misses ? hits / (hits + misses) : null;

/** Merges two sample series, sorted and deduplicated by timestamp. */
export function merge(old: Sample[], fresh: Sample[]): Sample[] {
  const byTime = new Map<number, Sample>();
  for (const sample of old) byTime.set(sample.atMs, sample);
  for (const sample of fresh) byTime.set(sample.atMs, sample);
  return [...byTime.values()].sort((a, b) => a.atMs - b.atMs).slice(-SAMPLES_MAX);
}

/** Per-minute points for the period before the oldest per-second sample, then the per-second samples. */
export function timeline(minutes: Minute[], seconds: Sample[]): Point[] {
  const firstMs = seconds[0]?.atMs ?? Infinity;
  const early = minutes
    .map((minute) => ({ ...minute.peak, minute }))
    .filter((point) => point.atMs - lengthMs(point) < firstMs - JITTER_MS_MAX);
  const endMs = early.at(-1)?.atMs ?? 0;
  return [...early, ...seconds.filter(({ atMs }) => atMs > endMs)];
}

/** The point whose interval contains `atS`, if any. */
export function pointAt(points: Point[], atS: number): Point | undefined {
  const point = points.find(({ atMs }) => atMs >= Math.floor(atS) * 1000);
  return point && isContiguous(point, atS * 1000) ? point : undefined;
}

/** Chart columns: timestamps in seconds, then one column per selector. Gaps become nulls. */
export function columns(
  points: Point[],
  selectors: ((point: Point) => number | null)[],
): (number | null)[][] {
  const result: (number | null)[][] = [[], ...selectors.map(() => [])];
  let lastMs = Number.POSITIVE_INFINITY;
  for (const point of points) {
    if (!isContiguous(point, lastMs)) {
      result[0].push(lastMs / 1000 + 1);
      for (const column of result.slice(1)) column.push(null);
    }
    lastMs = point.atMs;
    // A minute is drawn as a horizontal step, so that an isolated one is visible.
    for (const atMs of point.minute ? [point.atMs - lengthMs(point) + 999, point.atMs] : [point.atMs]) {
      result[0].push(atMs / 1000);
      selectors.forEach((select, i) => {
        result[i + 1].push(select(point));
      });
    }
  }
  return result;
}
