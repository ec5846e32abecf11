// The stretch of time that a page shows, and the moment in it that its figures are of.
import { useEffect, useMemo } from "react";
import { create } from "zustand";
import type { Minute } from "./api";
import { type Point, pointAt, timeline } from "./history";
import { type Scope, useLive } from "./live";
import { useResources } from "./resource";
import { readTime, useView, type View, writeTime } from "./view";

/** The lengths to choose from, in minutes. */
export const LENGTHS = [1, 5, 15, 60, 360, 1440];
/** Longer ranges are drawn by the minute. */
const BY_SECOND_MAX = 15;

export type Range = {
  minutes: number;
  byMinute: boolean;
  fromS: number;
  toS: number;
  points: Point[];
  /** The moment that the address keeps. The range stands still then. */
  keptS: number | null;
  /** The moment under the pointer, or else the kept one; null is now. */
  atS: number | null;
  /** What was measured then. */
  at: Point | undefined;
};

/** The moment that somebody points at, in seconds. */
const useCursor = create<{ atS: number | null }>(() => ({ atS: null }));
const point = (atS: number | null) => useCursor.setState({ atS });

/** The chosen range. As long as nobody chose, it is the shortest that shows all seconds there are. */
export function useRange(scope: Scope): Range {
  const [view] = useView();
  const seconds = useLive((live) => live[scope]);
  const keptS = readTime(view.at);
  const atS = useCursor((cursor) => cursor.atS) ?? keptS;
  useEffect(() => () => point(null), []);

  const nowS = (seconds.at(-1)?.atMs ?? Date.now()) / 1000;
  const firstS = (seconds[0]?.atMs ?? 0) / 1000;
  const minutes =
    LENGTHS.find((length) => length === Number(view.last)) ??
    [1, 5].find((length) => nowS - firstS <= length * 60) ??
    BY_SECOND_MAX;
  const toS = keptS === null ? nowS : (readTime(view.to) ?? Math.min(nowS, keptS + minutes * 30));
  const fromS = toS - minutes * 60;

  const byMinute = minutes > BY_SECOND_MAX;
  const paths = byMinute || fromS < firstS - 5 ? [`/history/day?cluster=${scope === "cluster"}`] : [];
  const day = useResources<{ minutes: Minute[] }>(paths, 20_000).at(0)?.data?.minutes;
  // Only new samples draw the charts again, not each move of the pointer.
  const points = useMemo(() => {
    const all = timeline(day ?? [], byMinute ? [] : seconds);
    return all.filter(({ atMs, minute }) => atMs / 1000 >= fromS && atMs / 1000 < toS + (minute ? 60 : 1));
  }, [day, byMinute, seconds, fromS, toS]);
  const at = atS === null ? seconds.at(-1) : (pointAt(points, atS) ?? pointAt(seconds, atS));
  return { minutes, byMinute, fromS, toS, points, keptS, atS, at };
}

/** The view that shows this range and a moment in it, whenever it is opened. */
export function keeping({ minutes, toS }: Range, atS: number): View {
  return { last: String(minutes), at: writeTime(atS), to: writeTime(toS) };
}

export const NOW: View = { at: undefined, to: undefined };

/**
 * Handlers for an element with charts. The pointer and the arrow keys choose a moment; a click or Enter keeps it.
 * `plot` selects the part of the element that spans the range, if that is not all of it.
 */
export function usePointing(range: Range, plot?: string) {
  const [, setView] = useView();
  const { byMinute, fromS, toS } = range;
  const under = ({ currentTarget, clientX }: React.MouseEvent) => {
    const box = ((plot && currentTarget.querySelector(plot)) || currentTarget).getBoundingClientRect();
    const share = (clientX - box.left) / box.width;
    return share < 0 || share > 1 ? null : fromS + share * (toS - fromS);
  };
  const show = (view: View) => {
    setView(view);
    point(null);
  };
  return {
    onPointerMove: (event: React.PointerEvent) => point(under(event)),
    onPointerLeave: () => point(null),
    onBlur: () => point(null),
    onClick: (event: React.MouseEvent) => {
      const atS = under(event);
      if (atS !== null) show(keeping(range, atS));
    },
    onKeyDown: (event: React.KeyboardEvent) => {
      const atS = range.atS ?? toS;
      const stepS = (byMinute ? 60 : 1) * (event.shiftKey ? 10 : 1);
      if (event.key === "ArrowLeft") point(Math.max(fromS, atS - stepS));
      else if (event.key === "ArrowRight") point(atS + stepS >= toS ? null : atS + stepS);
      else if (event.key === "Enter") show(keeping(range, atS));
      else if (event.key === "Escape") show(NOW);
      else return;
      event.preventDefault();
    },
  };
}
