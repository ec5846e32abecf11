// The time range that a page shows, and the selected time within it.
import { useEffect, useMemo } from "react";
import { create } from "zustand";
import type { Minute } from "./api";
import { type Point, pointAt, timeline } from "./history";
import { type Scope, useLive } from "./live";
import { useResources } from "./resource";
import { formatTimestamp, parseTimestamp, useView, type View } from "./view";

/** The selectable range lengths, in minutes. */
export const RANGE_MINUTES = [1, 5, 15, 60, 360, 1440];
/** Longer ranges use per-minute resolution. */
const PER_SECOND_MINUTES_MAX = 15;

export type Range = {
  minutes: number;
  byMinute: boolean;
  fromS: number;
  toS: number;
  points: Point[];
  /** The time pinned in the URL. While it is set, the range does not advance. */
  pinnedS: number | null;
  /** The hovered time, or else the pinned time; null means live. */
  atS: number | null;
  /** The data point at `atS`. */
  at: Point | undefined;
};

/** The hovered time, in seconds. */
const useCursor = create<{ atS: number | null }>(() => ({ atS: null }));
const setCursor = (atS: number | null) => useCursor.setState({ atS });

/** The selected range. Defaults to the shortest one that covers all per-second samples. */
export function useRange(scope: Scope): Range {
  const [view] = useView();
  const seconds = useLive((live) => live[scope]);
  const pinnedS = parseTimestamp(view.at);
  const atS = useCursor((cursor) => cursor.atS) ?? pinnedS;
  useEffect(() => () => setCursor(null), []);

  const nowS = (seconds.at(-1)?.atMs ?? Date.now()) / 1000;
  const firstS = (seconds[0]?.atMs ?? 0) / 1000;
  const minutes =
    RANGE_MINUTES.find((length) => length === Number(view.last)) ??
    [1, 5].find((length) => nowS - firstS <= length * 60) ??
    PER_SECOND_MINUTES_MAX;
  const toS = pinnedS === null ? nowS : (parseTimestamp(view.to) ?? Math.min(nowS, pinnedS + minutes * 30));
  const fromS = toS - minutes * 60;

  const byMinute = minutes > PER_SECOND_MINUTES_MAX;
  const paths = byMinute || fromS < firstS - 5 ? [`/history/day?cluster=${scope === "cluster"}`] : [];
  const day = useResources<{ minutes: Minute[] }>(paths, 20_000).at(0)?.data?.minutes;
  // Memoised so that pointer moves do not redraw the charts.
  const points = useMemo(() => {
    const all = timeline(day ?? [], byMinute ? [] : seconds);
    return all.filter(({ atMs, minute }) => atMs / 1000 >= fromS && atMs / 1000 < toS + (minute ? 60 : 1));
  }, [day, byMinute, seconds, fromS, toS]);
  const at = atS === null ? seconds.at(-1) : (pointAt(points, atS) ?? pointAt(seconds, atS));
  return { minutes, byMinute, fromS, toS, points, pinnedS, atS, at };
}

/** The URL state for a permanent link to this range, pinned at `atS`. */
export function pinnedView({ minutes, toS }: Range, atS: number): View {
  return { last: String(minutes), at: formatTimestamp(atS), to: formatTimestamp(toS) };
}

export const LIVE: View = { at: undefined, to: undefined };

/**
 * Event handlers for an element that contains charts. The pointer and the arrow keys move the cursor; a click or
 * Enter pins it. `plot` is a CSS selector for the plot area, if that is not the whole element.
 */
export function useChartCursor(range: Range, plot?: string) {
  const [, setView] = useView();
  const { byMinute, fromS, toS } = range;
  const timeAtPointer = ({ currentTarget, clientX }: React.MouseEvent) => {
    const box = ((plot && currentTarget.querySelector(plot)) || currentTarget).getBoundingClientRect();
    const fraction = (clientX - box.left) / box.width;
    return fraction < 0 || fraction > 1 ? null : fromS + fraction * (toS - fromS);
  };
  const show = (view: View) => {
    setView(view);
    setCursor(null);
  };
  return {
    onPointerMove: (event: React.PointerEvent) => setCursor(timeAtPointer(event)),
    onPointerLeave: () => setCursor(null),
    onBlur: () => setCursor(null),
    onClick: (event: React.MouseEvent) => {
      const atS = timeAtPointer(event);
      if (atS !== null) show(pinnedView(range, atS));
    },
    onKeyDown: (event: React.KeyboardEvent) => {
      const atS = range.atS ?? toS;
      const stepS = (byMinute ? 60 : 1) * (event.shiftKey ? 10 : 1);
      if (event.key === "ArrowLeft") setCursor(Math.max(fromS, atS - stepS));
      else if (event.key === "ArrowRight") setCursor(atS + stepS >= toS ? null : atS + stepS);
      else if (event.key === "Enter") show(pinnedView(range, atS));
      else if (event.key === "Escape") show(LIVE);
      else return;
      event.preventDefault();
    },
  };
}
