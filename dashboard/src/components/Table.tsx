import type { ReactNode } from "react";
import { useView } from "../view";
import css from "./Table.module.css";

export type Column<T> = {
  /** Identifies the column in the `sort` URL parameter, so changing it breaks saved links. */
  name: string;
  /** Defaults to `name`. */
  heading?: string;
  /** The sort value. Numbers are right-aligned. */
  value: (row: T) => number | string;
  show?: (row: T) => ReactNode;
  /** Tooltip for the heading. */
  hint?: string;
  /** Takes the remaining width, and truncates longer content. */
  wide?: boolean;
  /** The row's title. On narrow screens it gets its own line. */
  title?: boolean;
  /** On narrow screens it moves below the other values, with its heading as a label. */
  minor?: boolean;
};

type Props<T> = {
  label: string;
  /** Undefined while loading. */
  rows: T[] | undefined;
  id: (row: T) => string | number;
  columns: Column<T>[];
  /** The default sort column, prefixed with `-` for descending order. */
  sort?: string;
  /** The empty state, ideally with a next step. */
  empty: ReactNode;
  /** Gives all columns the same width, so that live values do not shift them. */
  even?: boolean;
  /** Buttons at the end of each row. */
  actions?: (row: T) => ReactNode;
};

export function Table<T>({ label, rows: loadedRows, id, columns, sort, empty, even, actions }: Props<T>) {
  const [view, setView] = useView();
  const rows = loadedRows ?? [];
  const activeSort = columns.some(({ name }) => name === view.sort?.replace(/^-/, "")) ? view.sort : sort;
  const descending = activeSort?.startsWith("-") ?? false;
  const sortColumn = columns.find(({ name }) => name === activeSort?.replace(/^-/, ""));
  const sorted = sortColumn
    ? rows.toSorted((a, b) => compare(sortColumn.value(a), sortColumn.value(b)) * (descending ? -1 : 1))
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
        <thead hidden={!loadedRows}>
          <tr>
            {columns.map((column) => (
              <th
                key={column.name}
                className={style(column)}
                title={column.hint}
                aria-sort={column !== sortColumn ? undefined : descending ? "descending" : "ascending"}
              >
                <button
                  type="button"
                  onClick={() => {
                    const nextDescending = column === sortColumn ? !descending : numeric(column);
                    setView({ sort: (nextDescending ? "-" : "") + column.name });
                  }}
                >
                  {column.heading ?? column.name}
                </button>
              </th>
            ))}
            {actions && (
              <th className={css.actions}>
                <span className="visually-hidden">Actions</span>
              </th>
            )}
          </tr>
        </thead>
        <tbody>
          {sorted.map((row) => (
            <tr key={id(row)}>
              {columns.map((column) => (
                <td key={column.name} className={style(column)} data-label={column.heading ?? column.name}>
                  <div>{column.show ? column.show(row) : column.value(row)}</div>
                </td>
              ))}
              {actions && <td className={css.actions}>{actions(row)}</td>}
            </tr>
          ))}
          {loadedRows?.length === 0 && (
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
