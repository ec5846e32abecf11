import type { ReactNode } from "react";
import { useView } from "../view";
import css from "./Filter.module.css";
import { SearchBox } from "./SearchBox";

type Props = { shown: number; all: number | undefined; what: string; children?: ReactNode };

/** A substring filter for a table's rows, with any actions and the match count. */
export function Filter({ shown, all, what, children }: Props) {
  const [view, setView] = useView();
  return (
    <div className={css.filter}>
      <SearchBox label={`Filter ${what}`} value={view.filter} change={(filter) => setView({ filter })} />
      {children}
      {all !== undefined && (
        <span className="dim">
          {shown === all ? all : `${shown} of ${all}`} {all === 1 ? what.replace(/s$/, "") : what}
        </span>
      )}
    </div>
  );
}

export function matches(filter: string | undefined, texts: string[]): boolean {
  const needle = filter?.toLowerCase() ?? "";
  return texts.some((text) => text.toLowerCase().includes(needle));
}
