import { useVirtualizer } from "@tanstack/react-virtual";
import { useRef, useState } from "react";
import type { KeyTree } from "../../api";
import { Action } from "../../components/Action";
import { Notice } from "../../components/Notice";
import { RedisCli } from "../../components/RedisCli";
import { bytes, count, duration, exact } from "../../format";
import { useResources } from "../../resource";
import { useView } from "../../view";
import { type Bytes, labelOf, nameOf } from "./bytes";
import { DeleteKeys } from "./DeleteKeys";
import { route } from "./database";
import css from "./Keys.module.css";
import { foldersTo, patternOfFolder } from "./pattern";

const ROW_HEIGHT = 24;

type Row = {
  /** Folders end in the separator. */
  path: Bytes;
  name: string;
  depth: number;
  kind: "folder" | "key" | "omitted";
  keys: number;
  bytes: number;
  /** Fraction of the parent folder's bytes. */
  share: number;
  expiry: string;
};

/** The keyspace as a folder tree with per-folder totals, largest first. */
export function Tree({ separator }: { separator: Bytes }) {
  const [view, setView] = useView();
  const [open, setOpen] = useState(() => new Set(foldersTo(nameOf(view.folder ?? ""), separator)));
  const [deleting, setDeleting] = useState<Bytes>();
  const prefixes = ["", ...open];
  const listings = useResources<KeyTree>(
    prefixes.map((prefix) =>
      route("/keys/tree", view.db, { prefix: btoa(prefix), separator: btoa(separator) }),
    ),
    5000,
  );
  const loaded = new Map(prefixes.map((prefix, i) => [prefix, listings[i].data]));
  const rows = rowsBelow("", 0, separator, loaded);
  const selected = view.key ? nameOf(view.key) : undefined;

  const frame = useRef<HTMLDivElement>(null);
  const virtual = useVirtualizer({
    count: rows.length,
    getScrollElement: () => frame.current,
    estimateSize: () => ROW_HEIGHT,
    overscan: 12,
  });

  const activate = (row: Row) => {
    if (row.kind === "key") setView({ key: labelOf(row.path) });
    if (row.kind !== "folder") return;
    const next = new Set(open);
    if (!next.delete(row.path)) next.add(row.path);
    setOpen(next);
    setView({ folder: next.has(row.path) ? labelOf(row.path) : undefined });
  };
  /** Up and Down move between rows; Left and Right collapse and expand folders. */
  const onKeyDown = (event: React.KeyboardEvent, row: Row, index: number) => {
    const isOpen = open.has(row.path);
    const step = event.key === "ArrowDown" ? 1 : event.key === "ArrowUp" ? -1 : 0;
    if (step) {
      virtual.scrollToIndex(Math.max(0, index + step));
      frame.current?.querySelector<HTMLElement>(`[data-index="${index + step}"] button`)?.focus();
    } else if (row.kind === "folder" && event.key === (isOpen ? "ArrowLeft" : "ArrowRight")) activate(row);
    else return;
    event.preventDefault();
  };

  const root = listings[0];
  if (root.data && rows.length === 0)
    return (
      <p className={css.empty}>
        {"There are no keys yet. Write one: "}
        <RedisCli command={`${view.db ? `-n ${Number(view.db)} ` : ""}SET user:1:name Ada EX 3600`} />
      </p>
    );
  return (
    <>
      <Notice error={root.error} stale={!!root.data} />
      <div className={css.columns} aria-hidden="true">
        <span>name</span>
        <span>keys</span>
        <span>size ↓</span>
        <span>expires</span>
      </div>
      <div ref={frame} className={css.rows}>
        <ul style={{ height: virtual.getTotalSize() }} aria-label="Keys by folder">
          {virtual.getVirtualItems().map(({ index, start }) => {
            const row = rows[index];
            const isCurrent = row.kind === "key" && row.path === selected;
            return (
              <li
                key={row.path + row.kind}
                data-index={index}
                className={css.row}
                data-current={isCurrent}
                style={{ transform: `translateY(${start}px)` }}
              >
                {row.kind === "omitted" ? (
                  <span className={css.name} style={{ paddingLeft: 18 + row.depth * 16 }}>
                    {row.name}
                  </span>
                ) : (
                  <button
                    type="button"
                    className={css.name}
                    style={{ paddingLeft: row.depth * 16 }}
                    aria-expanded={row.kind === "folder" ? open.has(row.path) : undefined}
                    aria-current={isCurrent || undefined}
                    title={labelOf(row.path)}
                    onClick={() => activate(row)}
                    onKeyDown={(event) => onKeyDown(event, row, index)}
                  >
                    {row.name}
                  </button>
                )}
                <span title={exact(row.keys)}>{row.kind === "folder" && count(row.keys)}</span>
                <span className={css.size}>
                  <i style={{ width: `${row.share * 100}%` }} />
                  {row.kind !== "omitted" && bytes(row.bytes)}
                </span>
                <span className={css.expiry}>{row.expiry}</span>
                {row.kind === "folder" && (
                  <span className={css.rowAction}>
                    <Action
                      needs="write"
                      run={() => setDeleting(row.path)}
                      label={`Delete ${labelOf(row.path)}`}
                    >
                      Delete…
                    </Action>
                  </span>
                )}
              </li>
            );
          })}
        </ul>
      </div>
      {deleting && (
        <DeleteKeys
          pattern={patternOfFolder(deleting)}
          what={`all keys with prefix ${labelOf(deleting)}`}
          close={() => setDeleting(undefined)}
        />
      )}
    </>
  );
}

/** The visible rows under `prefix`: its folders, each followed by its children if expanded, then its keys. */
function rowsBelow(
  prefix: Bytes,
  depth: number,
  separator: Bytes,
  loaded: Map<Bytes, KeyTree | undefined>,
): Row[] {
  const tree = loaded.get(prefix);
  if (!tree) return [];
  const total = [...tree.folders, ...tree.keys].reduce((sum, entry) => sum + entry.bytes, 0);
  const rows: Row[] = [];
  for (const folder of tree.folders.map(decoded).toSorted(largestFirst)) {
    const path = prefix + folder.name + separator;
    rows.push({
      path,
      name: labelOf(folder.name + separator),
      depth,
      kind: "folder",
      keys: folder.keys,
      bytes: folder.bytes,
      share: folder.bytes / total,
      expiry: expiryOf(folder),
    });
    if (loaded.has(path)) rows.push(...rowsBelow(path, depth + 1, separator, loaded));
  }
  for (const key of tree.keys.map(decoded).toSorted(largestFirst))
    rows.push({
      path: prefix + key.name,
      name: key.name ? labelOf(key.name) : "(empty name)",
      depth,
      kind: "key",
      keys: 1,
      bytes: key.bytes,
      share: key.bytes / total,
      expiry: key.ttlMs == null ? "" : `in ${duration(key.ttlMs)}`,
    });
  if (tree.omitted > 0)
    rows.push({
      path: prefix,
      name: `${exact(tree.omitted)} smaller entries omitted; search to find them`,
      depth,
      kind: "omitted",
      keys: 0,
      bytes: 0,
      share: 0,
      expiry: "",
    });
  return rows;
}

type Sized = { name: string; bytes: number };
const decoded = <T extends Sized>(entry: T) => ({ ...entry, name: atob(entry.name) });
const largestFirst = (a: Sized, b: Sized) =>
  b.bytes - a.bytes || a.name.localeCompare(b.name, "en", { numeric: true });

function expiryOf({ keys, expiring, nextExpiryMs }: KeyTree["folders"][number]): string {
  if (!expiring) return "";
  const which = expiring === keys ? "all" : count(expiring);
  return nextExpiryMs == null ? which : `${which}, next in ${duration(nextExpiryMs)}`;
}
