import { useVirtualizer } from "@tanstack/react-virtual";
import { useCallback, useEffect, useRef, useState } from "react";
import type { KeyList } from "../../api";
import { exact } from "../../format";
import { get, Problem } from "../../http";
import { Action } from "../../parts/Action";
import { Notice } from "../../parts/Notice";
import { useView } from "../../view";
import { type Bytes, labelOf } from "./bytes";
import { DeleteKeys } from "./DeleteKeys";
import { route } from "./database";
import { Export } from "./Export";
import css from "./Keys.module.css";

const PAGE = 500;
const ROW_HEIGHT = 24;
/** Wait for the user to stop typing. */
const PAUSE_MS = 200;

type Found = { pattern: Bytes; keys: string[]; total: number; cursor: string | null };

/** The keys that match a pattern. More are read as the user scrolls; earlier results stay until there are new ones. */
export function Results({ pattern }: { pattern: Bytes }) {
  const [view, setView] = useView();
  const [found, setFound] = useState<Found>();
  const [error, setError] = useState<Problem>();
  const [deleting, setDeleting] = useState(false);
  /** What is being read. An answer to anything else comes too late. */
  const reading = useRef("");

  const read = useCallback(
    async (cursor: string) => {
      const query = route("/keys", view.db, { pattern: btoa(pattern), cursor, limit: String(PAGE) });
      if (reading.current === query) return;
      reading.current = query;
      try {
        const part = await get<KeyList>(query);
        if (reading.current !== query) return;
        const labels = part.keys.map((key) => labelOf(atob(key)));
        setFound((before) => ({
          pattern,
          keys: cursor && before ? [...before.keys, ...labels] : labels,
          total: part.totalCount,
          cursor: part.cursor ?? null,
        }));
        setError(undefined);
      } catch (problem) {
        if (reading.current !== query) return;
        setError(problem instanceof Problem ? problem : new Problem(0, String(problem)));
      }
      reading.current = "";
    },
    [pattern, view.db],
  );
  useEffect(() => {
    const timer = setTimeout(() => read(""), PAUSE_MS);
    return () => clearTimeout(timer);
  }, [read]);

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
        <DeleteKeys
          pattern={found.pattern}
          what={what}
          close={() => {
            setDeleting(false);
            read("");
          }}
        />
      )}
    </>
  );
}

/** The node knows how many keys there are, but not how many match a pattern. */
function summaryOf({ pattern, keys, total, cursor }: Found): string {
  const count = pattern === "*" ? total : keys.length;
  const bound = cursor && pattern !== "*" ? "At least " : "";
  return `${bound}${exact(count)} ${count === 1 ? "key matches" : "keys match"} `;
}
