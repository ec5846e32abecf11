import type { ReactNode } from "react";
import { useView } from "../view";
import css from "./Table.module.css";

export type Column<T> = {
  name: string;
  /** What the rows are sorted by. Numbers stand right-aligned. */
  value: (row: T) => number | string;
  show?: (row: T) => ReactNode;
  /** Explains a heading that does not explain itself. */
  hint?: string;
  /** Gives the column the room that is left, and cuts what is longer. */
  wide?: boolean;
  /** Names the row. On narrow screens it gets a line of its own. */
  title?: boolean;
  /** Left out on narrow screens. */
  minor?: boolean;
};

type Props<T> = {
  label: string;
  /** Undefined until they are known. */
  rows: T[] | undefined;
  id: (row: T) => string | number;
  columns: Column<T>[];
  /** Column that sorts as long as nobody chose another, with `-` for the largest first. */
  sort?: string;
  /** What stands there instead of rows: what to do next. */
  empty: ReactNode;
  /** Gives all columns the same width, so that live figures do not move them. */
  even?: boolean;
  /** Buttons at the end of each row. */
  actions?: (row: T) => ReactNode;
};

export function Table<T>({ label, rows: known, id, columns, sort, empty, even, actions }: Props<T>) {
  const [view, setView] = useView();
  const rows = known ?? [];
  const chosen = columns.some(({ name }) => name === view.sort?.replace(/^-/, "")) ? view.sort : sort;
  const descending = chosen?.startsWith("-") ?? false;
  const by = columns.find(({ name }) => name === chosen?.replace(/^-/, ""));
  const sorted = by
    ? rows.toSorted((a, b) => compare(by.value(a), by.value(b)) * (descending ? -1 : 1))
    : rows;
  const numeric = (column: Column<T>) => rows.length > 0 && typeof column.value(rows[0]) === "number";
  const style = (column: Column<T>) =>
    [
      numeric(column) && css.number,
      column.wide && css.wide,
      column.title && css.title,
      column.minor && css.minor,
    ]
      .filter(Boolean)
      .join(" ");

  return (
    <div className={css.frame}>
      <table className={css.table} aria-label={label} data-even={even}>
        <thead hidden={!known}>
          <tr>
            {columns.map((column) => (
              <th
                key={column.name}
                className={style(column)}
                title={column.hint}
                aria-sort={column !== by ? undefined : descending ? "descending" : "ascending"}
              >
                <button
                  type="button"
                  onClick={() => {
                    const largestFirst = column === by ? !descending : numeric(column);
                    setView({ sort: (largestFirst ? "-" : "") + column.name });
                  }}
                >
                  {column.name}
                </button>
              </th>
            ))}
            {actions && (
              <th className={css.actions}>
                <span className="unseen">Actions</span>
              </th>
            )}
          </tr>
        </thead>
        <tbody>
          {sorted.map((row) => (
            <tr key={id(row)}>
              {columns.map((column) => (
                <td key={column.name} className={style(column)}>
                  {column.show ? column.show(row) : column.value(row)}
                </td>
              ))}
              {actions && <td className={css.actions}>{actions(row)}</td>}
            </tr>
          ))}
          {known?.length === 0 && (
            <tr>
              <td className={css.empty} colSpan={columns.length + (actions ? 1 : 0)}>
                {empty}
              </td>
            </tr>
          )}
        </tbody>
      </table>
    </div>
  );
}

function compare(a: number | string, b: number | string): number {
  if (typeof a === "number" && typeof b === "number") return a - b;
  return String(a).localeCompare(String(b), "en", { numeric: true });
}
