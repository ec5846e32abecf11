import { useNavigate, useSearch } from "@tanstack/react-router";
import { useCallback } from "react";

/** The part of a page's state that its URL keeps, so that a link or a reload shows the same. All pages share it. */
export type View = {
  /** Minutes of history shown. */
  last?: string;
  /** The moment that the figures are of, such as `2026-12-24T03:00:00Z`. Without it they are live. */
  at?: string;
  /** Where the charts end then. Without it the moment is in their middle. */
  to?: string;
  metric?: string;
  tab?: string;
  /** Column that a table is sorted by, with `-` in front for the largest first. */
  sort?: string;
  filter?: string;
  pattern?: string;
  /** The folder opened last. */
  folder?: string;
  key?: string;
  db?: string;
};

/** A route as it answers for a database. */
export function inDatabase(path: string, db: string | undefined): string {
  if (!db || db === "0") return path;
  return `${path}${path.includes("?") ? "&" : "?"}db=${encodeURIComponent(db)}`;
}

/** The part of a view that links to other charts take along. */
export const timeOf = ({ last, at, to }: View): View => ({ last, at, to });

export const writeTime = (atS: number) => new Date(atS * 1000).toISOString().replace(/\.\d+/, "");

/** Seconds since 1970, or null if the text is no time. */
export function readTime(text = ""): number | null {
  const ms = Date.parse(text);
  return ms >= 0 && ms < Date.UTC(3000) ? ms / 1000 : null;
}

/** A view as the end of an address. */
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
    (part: View) => {
      const next = (old: View) => {
        const entries = Object.entries({ ...old, ...part }).filter(([, value]) => value);
        return Object.fromEntries(entries);
      };
      navigate({
        to: ".",
        search: next as never,
        replace: !("key" in part || "tab" in part),
        resetScroll: false,
      });
    },
    [navigate],
  );
  return [view, change];
}
