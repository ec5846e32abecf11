import { useEffect, useRef, useState } from "react";
import type { KeyInfo } from "../../api";
import { Action } from "../../components/Action";
import { Choice } from "../../components/Choice";
import { exact } from "../../format";
import { errorMessage } from "../../http";
import { refresh } from "../../resource";
import { labelOf } from "./bytes";
import type { Collection, Element, Page, ScoreRange } from "./collections";
import { type Key, keyInfoRoute, runOnKey } from "./database";
import { ElementForm } from "./ElementForm";
import css from "./KeyDetails.module.css";
import { pluralise } from "./plural";

/** Maximum elements per page; fewer if they would exceed `PAGE_BYTES`. */
const PAGE_ELEMENTS = 100;
const PAGE_BYTES = 1 << 20;
/** Longer names and values are truncated in the table. */
const ROW_CHARS_MAX = 200;

type Props = { item: Key; info: KeyInfo; collection: Collection };
/** The search text, and the start cursors of the second to the current page. */
type Position = ScoreRange & { search: string; starts: string[] };

/** A paginated view of a collection's elements. */
export function Elements({ item, info, collection }: Props) {
  const [position, setPosition] = useState<Position>({
    search: "",
    starts: [],
    isReversed: false,
    score: "",
  });
  const [opened, setOpened] = useState<Element | "new">();
  const { page, failure, isLoading } = usePage({ item, info, collection }, position);
  const { search, starts } = position;
  const [one, many] = collection.noun;

  const restart = (change: Partial<Position>) => setPosition({ ...position, ...change, starts: [] });
  const close = () => {
    setOpened(undefined);
    setPosition({ ...position });
    refresh(keyInfoRoute(item));
  };
  return (
    <div className={css.value}>
      <div className={css.bar}>
        <input
          type="search"
          aria-label={collection.search}
          placeholder={collection.search}
          value={search}
          onChange={(event) => restart({ search: event.target.value })}
        />
        <Action needs="write" run={() => setOpened("new")}>
          Add {one}…
        </Action>
      </div>
      {collection.isScored && !search && (
        <div className={css.bar}>
          <input
            aria-label="Go to a score"
            placeholder="Go to a score"
            value={position.score}
            onChange={(event) => restart({ score: event.target.value })}
          />
          <Choice
            label="Order"
            value={position.isReversed ? "highest" : "lowest"}
            choices={[
              ["lowest", "Lowest first"],
              ["highest", "Highest first"],
            ]}
            choose={(order) => restart({ isReversed: order === "highest" })}
          />
        </div>
      )}
      {failure && (
        <p role="alert" className="bad">
          {failure}
        </p>
      )}
      <div className={css.elements} key={starts.length}>
        <table aria-label="Elements" aria-busy={isLoading}>
          <thead>
            <tr>
              {collection.name && <th>{collection.name}</th>}
              <th>{collection.value}</th>
            </tr>
          </thead>
          <tbody>
            {page?.elements.map((element) => (
              <tr key={element.name}>
                <td>
                  <button type="button" onClick={() => setOpened(element)}>
                    {labelOf(element.name.slice(0, ROW_CHARS_MAX))}
                  </button>
                </td>
                {collection.name && <td>{element.value.slice(0, ROW_CHARS_MAX)}</td>}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      <div className={css.bar}>
        <span className="dim">
          {isLoading
            ? "Loading…"
            : page && `${exact(page.elements.length)} of ${pluralise(page.length, one, many)}`}
          {starts.length > 0 && `, page ${starts.length + 1}`}
        </span>
        {(starts.length > 0 || page?.next) && (
          <span>
            <button
              type="button"
              disabled={starts.length === 0}
              onClick={() => setPosition({ ...position, starts: starts.slice(0, -1) })}
            >
              Previous
            </button>{" "}
            <button
              type="button"
              aria-disabled={isLoading || !page?.next}
              onClick={() =>
                !isLoading && page?.next && setPosition({ ...position, starts: [...starts, page.next] })
              }
            >
              Next
            </button>
          </span>
        )}
      </div>
      {opened && (
        <ElementForm
          item={item}
          collection={collection}
          old={opened === "new" ? undefined : opened}
          close={close}
        />
      )}
    </div>
  );
}

/** Loads the page at `position`, and reloads it when the key changes. */
function usePage({ item, info, collection }: Props, position: Position) {
  const [last, setLast] = useState<{
    position?: Position;
    page?: Page & { length: number };
    failure?: string;
  }>({});
  const bytes = useRef(0);
  bytes.current = info.bytes;
  // A search may scan every element, and would never finish if each write to a busy key restarted it.
  const version = position.search ? "" : info.version;

  useEffect(() => {
    const controller = new AbortController();
    const { signal } = controller;
    const read = async () => {
      const length = await runOnKey<number>(item, collection.length);
      const count = Math.min(PAGE_ELEMENTS, Math.floor((PAGE_BYTES * length) / bytes.current) + 1);
      const request = { ...position, from: position.starts.at(-1), count, length, signal };
      return { ...(await collection.read(item, request)), length };
    };
    read().then(
      (page) => signal.aborted || setLast({ position, page }),
      (error) => signal.aborted || setLast(({ page }) => ({ position, page, failure: errorMessage(error) })),
    );
    return () => controller.abort();
  }, [item, collection, position, version]);
  return { ...last, isLoading: last.position !== position };
}
