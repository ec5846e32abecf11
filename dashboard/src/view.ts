import { useNavigate, useSearch } from "@tanstack/react-router";
import { useCallback } from "react";

/** Page state stored in the URL, so that links and reloads restore it. Shared by all pages. */
export type View = {
  /** Minutes of history shown. */
  last?: string;
  /** The pinned time, such as `2026-12-24T03:00:00Z`. If absent, metrics are live. */
  at?: string;
  /** The end of the pinned range. If absent, the range is centred on `at`. */
  to?: string;
  metric?: string;
  tab?: string;
  /** The sort column, prefixed with `-` for descending order. */
  sort?: string;
  filter?: string;
  pattern?: string;
  /** The folder opened last. */
  folder?: string;
  key?: string;
  db?: string;
};

/** Adds the `db` parameter to a route. */
export function inDatabase(path: string, db: string | undefined): string {
  if (!db || db === "0") return path;
  return `${path}${path.includes("?") ? "&" : "?"}db=${encodeURIComponent(db)}`;
}

/** The time parameters, which links to other charts preserve. */
export const timeOf = ({ last, at, to }: View): View => ({ last, at, to });

export const formatTimestamp = (atS: number) => new Date(atS * 1000).toISOString().replace(/\.\d+/, "");

/** Unix time in seconds, or null if the text is not a valid timestamp. */
export function parseTimestamp(text = ""): number | null {
  const ms = Date.parse(text);
  return ms >= 0 && ms < Date.UTC(3000) ? ms / 1000 : null;
}

/** A view as a query string. */
export function searchOf(view: View): string {
  const text = new URLSearchParams(
    Object.entries(view).filter(([, value]) => value !== undefined),
  ).toString();
  return text && `?${text}`;
}

export function useView(): [View, (change: View) => void] {
  const view: View = useSearch({ strict: false });
  const navigate = useNavigate();
  const change = useCallback(
    (patch: View) => {
      const next = (old: View) => {
        const entries = Object.entries({ ...old, ...patch }).filter(([, value]) => value);
        return Object.fromEntries(entries);
      };
      navigate({
        to: ".",
        search: next as never,
        replace: !("key" in patch || "tab" in patch),
        resetScroll: false,
      });
    },
    [navigate],
  );
  return [view, change];
}
