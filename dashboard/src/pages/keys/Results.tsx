import { useVirtualizer } from "@tanstack/react-virtual";
import { useCallback, useEffect, useRef, useState } from "react";
import type { KeyList } from "../../api";
import { Action } from "../../components/Action";
import { Notice } from "../../components/Notice";
import { exact } from "../../format";
import { get, HttpError } from "../../http";
import { useView } from "../../view";
import { type Bytes, labelOf } from "./bytes";
import { DeleteKeys } from "./DeleteKeys";
import { route, useKeyChanges } from "./database";
import { Export } from "./Export";
import css from "./Keys.module.css";

const PAGE_KEYS = 500;
const ROW_HEIGHT = 24;
/** Debounce delay for the search field. */
const DEBOUNCE_MS = 200;

type SearchResult = { pattern: Bytes; keys: string[]; total: number; cursor: string | null };

/** The keys that match a pattern, loaded on scroll. Previous results stay visible until new ones arrive. */
export function Results({ pattern }: { pattern: Bytes }) {
  const [view, setView] = useView();
  const [found, setFound] = useState<SearchResult>();
  const [error, setError] = useState<HttpError>();
  const [deleting, setDeleting] = useState(false);
  const changes = useKeyChanges();
  /** The query in flight. Responses to any other query are stale. */
  const inFlight = useRef("");

  const read = useCallback(
    async (cursor: string) => {
      const query = route("/keys", view.db, { pattern: btoa(pattern), cursor, limit: String(PAGE_KEYS) });
      if (inFlight.current === query) return;
      inFlight.current = query;
      try {
        const page = await get<KeyList>(query);
        if (inFlight.current !== query) return;
        const labels = page.keys.map((key) => labelOf(atob(key)));
        setFound((previous) => ({
          pattern,
          keys: cursor && previous ? [...previous.keys, ...labels] : labels,
          total: page.totalCount,
          cursor: page.cursor ?? null,
        }));
        setError(undefined);
      } catch (failure) {
        if (inFlight.current !== query) return;
        setError(failure instanceof HttpError ? failure : new HttpError(0, String(failure)));
      }
      inFlight.current = "";
    },
    [pattern, view.db],
  );
  useEffect(() => {
    const timer = setTimeout(() => read(""), DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [read, changes]);

  const keys = found?.keys ?? [];
  const frame = useRef<HTMLDivElement>(null);
  const virtual = useVirtualizer({
    count: keys.length,
    getScrollElement: () => frame.current,
    estimateSize: () => ROW_HEIGHT,
    overscan: 12,
  });
  const items = virtual.getVirtualItems();
  const nearEnd = (items.at(-1)?.index ?? 0) >= keys.length - 20;
  const next = found?.pattern === pattern ? found.cursor : null;
  useEffect(() => {
    if (nearEnd && next) read(next);
  }, [nearEnd, next, read]);

  const what = `all keys that match ${labelOf(found?.pattern ?? pattern)}`;
  return (
    <>
      <Notice error={error} stale={!!found} />
      <div className={css.found}>
        <span aria-live="polite">
          {found ? summaryOf(found) : "Searching "}
          <code>{labelOf(found?.pattern ?? pattern)}</code>
        </span>
        {found && keys.length > 0 && (
          <div className={css.buttons}>
            <Export selection={{ pattern: found.pattern }} what={what} />
            <Action needs="write" run={() => setDeleting(true)}>
              Delete all…
            </Action>
          </div>
        )}
      </div>
      <div ref={frame} className={css.rows}>
        <ul style={{ height: virtual.getTotalSize() }} aria-label="Keys that match">
          {items.map(({ index, start }) => (
            <li
              key={keys[index]}
              className={css.row}
              data-current={keys[index] === view.key}
              style={{ transform: `translateY(${start}px)` }}
            >
              <button type="button" className={css.name} onClick={() => setView({ key: keys[index] })}>
                {keys[index]}
              </button>
            </li>
          ))}
        </ul>
      </div>
      {deleting && found && (
        <DeleteKeys pattern={found.pattern} what={what} close={() => setDeleting(false)} />
      )}
    </>
  );
}

/** The node reports the total key count, but not the number of matches for a pattern. */
function summaryOf({ pattern, keys, total, cursor }: SearchResult): string {
  const count = pattern === "*" ? total : keys.length;
  const bound = cursor && pattern !== "*" ? "At least " : "";
  return `${bound}${exact(count)} ${count === 1 ? "key matches" : "keys match"} `;
}
