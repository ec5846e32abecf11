// Seconds and minutes of the past, as charts need them.
import type { Minute, Sample } from "./api";

/** The node keeps this many samples, one a second. So does the page. */
const SAMPLES_MAX = 900;
/** A late sample is not a gap yet: timers are late now and then. */
const LATE_MS_MAX = 2500;

/** A second, or the peaks of a `minute`. It ends at `atMs`. */
export type Point = Sample & { minute?: Minute };

export const lengthMs = ({ minute }: Point) => (minute?.seconds ?? 1) * 1000;

/** Whether nothing is missing between two points. */
export const follows = (point: Point, beforeMs: number) =>
  point.atMs - beforeMs <= (point.minute ? 60_000 : 1000) + LATE_MS_MAX;

export const hitShare = ({ hits, misses }: { hits: number; misses: number }) =>
  hits + misses ? hits / (hits + misses) : null;

/** Joins two runs of samples in order of time, each second once. */
export function merge(old: Sample[], fresh: Sample[]): Sample[] {
  const byTime = new Map<number, Sample>();
  for (const sample of old) byTime.set(sample.atMs, sample);
  for (const sample of fresh) byTime.set(sample.atMs, sample);
  return [...byTime.values()].sort((a, b) => a.atMs - b.atMs).slice(-SAMPLES_MAX);
}

/** Minutes as far as the seconds do not reach back, then seconds. */
export function timeline(minutes: Minute[], seconds: Sample[]): Point[] {
  const firstMs = seconds[0]?.atMs ?? Infinity;
  const early = minutes
    .map((minute) => ({ ...minute.peak, minute }))
    .filter((point) => point.atMs - lengthMs(point) < firstMs - LATE_MS_MAX);
  const endMs = early.at(-1)?.atMs ?? 0;
  return [...early, ...seconds.filter(({ atMs }) => atMs > endMs)];
}

/** The point that a moment belongs to, if one was measured then. */
export function pointAt(points: Point[], atS: number): Point | undefined {
  const point = points.find(({ atMs }) => atMs >= Math.floor(atS) * 1000);
  return point && follows(point, atS * 1000) ? point : undefined;
}

/** Points as columns for a chart: times in seconds, then one column for each picked value. Gaps become nulls. */
export function columns(points: Point[], picks: ((point: Point) => number | null)[]): (number | null)[][] {
  const result: (number | null)[][] = [[], ...picks.map(() => [])];
  let lastMs = Number.POSITIVE_INFINITY;
  for (const point of points) {
    if (!follows(point, lastMs)) {
      result[0].push(lastMs / 1000 + 1);
      for (const column of result.slice(1)) column.push(null);
    }
    lastMs = point.atMs;
    // A minute is drawn as a step, so that it shows even without neighbours.
    for (const atMs of point.minute ? [point.atMs - lengthMs(point) + 999, point.atMs] : [point.atMs]) {
      result[0].push(atMs / 1000);
      picks.forEach((pick, i) => {
        result[i + 1].push(pick(point));
      });
    }
  }
  return result;
}
