import { useEffect, useRef, useState } from "react";
import type { KeyAbout } from "../../api";
import { exact } from "../../format";
import { problemText } from "../../http";
import { Action } from "../../parts/Action";
import { refresh } from "../../resource";
import { labelOf } from "./bytes";
import type { Collection, Element, Page } from "./collections";
import { aboutRoute, ask, type Key } from "./database";
import { ElementForm } from "./ElementForm";
import css from "./KeyDetails.module.css";
import { counted } from "./words";

/** A page has this many elements, or fewer if they are long. */
const PAGE_ELEMENTS = 100;
const PAGE_BYTES = 1 << 20;
/** A row shows the beginning of what is longer. */
const ROW_LETTERS = 200;

type Props = { item: Key; about: KeyAbout; collection: Collection };
/** What is searched, and where each page after the first began, up to the one in sight. */
type Position = { search: string; starts: string[] };

/** The elements of a collection, a page at a time. */
export function Elements({ item, about, collection }: Props) {
  const [position, setPosition] = useState<Position>({ search: "", starts: [] });
  const [opened, setOpened] = useState<Element | "new">();
  const { page, problem, isReading } = usePage({ item, about, collection }, position);
  const { search, starts } = position;
  const [one, many] = collection.noun;

  const close = () => {
    setOpened(undefined);
    setPosition({ ...position });
    refresh(aboutRoute(item));
  };
  return (
    <div className={css.value}>
      <div className={css.bar}>
        <input
          type="search"
          aria-label={collection.search}
          placeholder={collection.search}
          value={search}
          onChange={(event) => setPosition({ search: event.target.value, starts: [] })}
        />
        <Action needs="write" run={() => setOpened("new")}>
          Add {one}…
        </Action>
      </div>
      {problem && (
        <p role="alert" className="bad">
          {problem}
        </p>
      )}
      <div className={css.elements} key={starts.length}>
        <table aria-label="Elements" aria-busy={isReading}>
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
                    {labelOf(element.name.slice(0, ROW_LETTERS))}
                  </button>
                </td>
                {collection.name && <td>{element.value.slice(0, ROW_LETTERS)}</td>}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      <div className={css.bar}>
        <span className="dim">
          {isReading
            ? "Reading"
            : page && `${exact(page.elements.length)} of ${counted(page.length, one, many)}`}
          {starts.length > 0 && `, page ${starts.length + 1}`}
        </span>
        {(starts.length > 0 || page?.next) && (
          <span>
            <button
              type="button"
              disabled={starts.length === 0}
              onClick={() => setPosition({ search, starts: starts.slice(0, -1) })}
            >
              Previous
            </button>{" "}
            <button
              type="button"
              aria-disabled={isReading || !page?.next}
              onClick={() =>
                !isReading && page?.next && setPosition({ search, starts: [...starts, page.next] })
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

/** Reads the page at a position, and again when the key changes. */
function usePage({ item, about, collection }: Props, position: Position) {
  const [last, setLast] = useState<{
    position?: Position;
    page?: Page & { length: number };
    problem?: string;
  }>({});
  const bytes = useRef(0);
  bytes.current = about.bytes;
  // A search may look at every element. It would never end if each change of a busy key began it anew.
  const version = position.search ? "" : about.version;

  useEffect(() => {
    const control = new AbortController();
    const { signal } = control;
    const read = async () => {
      const length = await ask<number>(item, collection.length);
      const count = Math.min(PAGE_ELEMENTS, Math.floor((PAGE_BYTES * length) / bytes.current) + 1);
      const wanted = { from: position.starts.at(-1), search: position.search, count, length, signal };
      return { ...(await collection.read(item, wanted)), length };
    };
    read().then(
      (page) => signal.aborted || setLast({ position, page }),
      (error) => signal.aborted || setLast(({ page }) => ({ position, page, problem: problemText(error) })),
    );
    return () => control.abort();
  }, [item, collection, position, version]);
  return { ...last, isReading: last.position !== position };
}
