import { useCallback, useEffect, useState } from "react";
import type { KeyInfo } from "../../api";
import { Action } from "../../components/Action";
import { Choice } from "../../components/Choice";
import { bytes as size } from "../../format";
import { errorMessage } from "../../http";
import { refresh } from "../../resource";
import { useUnsavedEdit } from "../../shell/unsaved";
import { arrayOf, type Bytes, bytesOf, escaped, textOf, unescaped } from "./bytes";
import { CopyBytes } from "./CopyBytes";
import { type Item, type Key, keyInfoRoute, runOnKey } from "./database";
import css from "./KeyDetails.module.css";
import { formatJson, hexDump } from "./value";

/** Larger values are loaded only on request. */
export const READ_BYTES_MAX = 1 << 20;
/** Rendering more than this makes browsers slow. */
const SHOWN_BYTES_MAX = 128 << 10;

type Format = "json" | "text" | "hex";
type VersionedValue = { bytes: Bytes; version: string; flags: number };

/** Null if the key does not exist. */
async function read(item: Key): Promise<VersionedValue | null> {
  const found = await runOnKey<Item | null>(item, "GETITEM");
  if (!found) return null;
  const [version, , flags, bytes] = found;
  if (typeof bytes !== "string") throw new Error("This key is no longer a string.");
  return { bytes, version, flags };
}

const FORMAT_LABELS: Record<Format, string> = { json: "JSON", text: "Text", hex: "Hex" };

/** Shows and edits a string value. Refreshes when the key changes, except while editing. */
export function Value({ item, info }: { item: Key; info: KeyInfo }) {
  const [value, setValue] = useState<VersionedValue>();
  const [failure, setFailure] = useState("");
  const [chosen, setChosen] = useState<Format>();
  const [draft, setDraft] = useState<string>();
  const [isChanged, setChanged] = useState(false);
  /** The server's value after a conflicting write during editing; null if the key no longer exists. */
  const [theirs, setTheirs] = useState<VersionedValue | null>();
  const [shouldLoad, setShouldLoad] = useState(info.valueBytes <= READ_BYTES_MAX);
  const editing = draft !== undefined;
  useUnsavedEdit(editing && isChanged);

  const reload = useCallback(
    () =>
      read(item).then(
        (fresh) => {
          if (fresh) setValue(fresh);
          setFailure("");
        },
        (error) => setFailure(errorMessage(error)),
      ),
    [item],
  );
  // Reload whenever the key's version changes.
  useEffect(() => {
    if (shouldLoad && !editing) reload();
  }, [shouldLoad, editing, info.version, reload]);

  if (!shouldLoad)
    return (
      <p>
        <button type="button" onClick={() => setShouldLoad(true)}>
          Load value ({size(info.valueBytes)})
        </button>
      </p>
    );
  if (!value) return <p className={failure ? "bad" : "dim"}>{failure || "Loading value…"}</p>;

  const text = textOf(value.bytes);
  const json = text === null ? null : formatJson(text, 2);
  const formats = [json !== null && "json", text !== null && "text", "hex"].filter(
    (format) => format !== false,
  ) as Format[];
  const format = formats.find((candidate) => candidate === chosen) ?? formats[0];
  // Only minified JSON can be edited with indentation and still be saved byte for byte.
  const isIndented = format === "json" && text !== null && formatJson(text, 0) === text;

  /** Writes the draft with compare-and-set against `expected`; null expects the key to be absent. */
  const save = async (expected: VersionedValue | null) => {
    const typed = unescaped(draft ?? "");
    const minified = formatJson(textOf(typed) ?? "", 0);
    if (format === "json" && minified === null)
      throw new Error("This is not valid JSON. Correct it, or edit it as text.");
    const bytes = isIndented ? bytesOf(minified ?? "") : typed;
    const expiry = info.ttlMs < 0 ? ["NOTTL"] : ["PX", Math.max(1, info.ttlMs)];
    // A new TTL changes the version too, so only other bytes or flags are a conflict.
    const current = await read(item);
    if (current?.bytes !== expected?.bytes || current?.flags !== expected?.flags) return setTheirs(current);
    const condition = current ? ["IFVERSION", current.version, "KEEPTTL"] : ["NX", ...expiry];
    if (!(await runOnKey(item, "SET", bytes, "FLAGS", value.flags, ...condition)))
      return setTheirs(await read(item));
    setDraft(undefined);
    setTheirs(undefined);
    await Promise.all([reload(), refresh(keyInfoRoute(item))]);
  };
  const edit = () => {
    setDraft(escaped(isIndented && json ? bytesOf(json) : value.bytes));
    setChanged(false);
  };
  const cancel = () => {
    setDraft(undefined);
    setTheirs(undefined);
  };

  const render = (bytes: Bytes) => {
    if (format === "hex") return hexDump(arrayOf(bytes.slice(0, SHOWN_BYTES_MAX / 4)));
    const head = bytes.slice(0, SHOWN_BYTES_MAX);
    const indented = format === "json" && head === bytes ? formatJson(textOf(bytes) ?? "", 2) : null;
    return escaped(indented === null ? head : bytesOf(indented));
  };
  const isTruncated = value.bytes.length > (format === "hex" ? SHOWN_BYTES_MAX / 4 : SHOWN_BYTES_MAX);

  return (
    <div className={css.value}>
      <div className={css.bar}>
        {editing ? (
          <span>{format === "json" && "Editing as JSON. "}Escape bytes as \x00 to \xff.</span>
        ) : (
          <Choice
            label="Show the value as"
            value={format}
            choices={formats.map((candidate) => [candidate, FORMAT_LABELS[candidate]])}
            choose={setChosen}
          />
        )}
        {editing ? (
          <span>
            <button type="button" onClick={cancel}>
              Cancel
            </button>{" "}
            {theirs === undefined && (
              <Action needs="write" kind="main" run={() => save(value)}>
                Save
              </Action>
            )}
          </span>
        ) : (
          <span>
            <CopyBytes what="value" bytes={value.bytes} />{" "}
            <Action needs="write" run={edit}>
              Edit
            </Action>
          </span>
        )}
      </div>
      {failure && <p className="bad">{failure} Showing stale data.</p>}
      {theirs !== undefined && (
        <div role="alert" className={css.conflict}>
          {theirs ? (
            <>
              <p>Another client changed this value while you were editing. Current value:</p>
              <pre>{render(theirs.bytes)}</pre>
            </>
          ) : (
            <p>This key was deleted or expired while you were editing.</p>
          )}
          <p>
            <button type="button" onClick={cancel}>
              {theirs ? "Keep theirs" : "Discard my edit"}
            </button>{" "}
            <Action needs="write" kind="danger" run={() => save(theirs)}>
              {theirs ? "Overwrite with mine" : "Recreate the key"}
            </Action>
          </p>
          <p>Your edit:</p>
        </div>
      )}
      {editing ? (
        <textarea
          aria-label="Value"
          rows={18}
          spellCheck={false}
          value={draft}
          onChange={(event) => {
            setDraft(event.target.value);
            setChanged(true);
          }}
        />
      ) : (
        <pre tabIndex={0} data-format={format}>
          {render(value.bytes)}
        </pre>
      )}
      {isTruncated && !editing && (
        <p className="dim">Truncated; the full value is {size(value.bytes.length)}.</p>
      )}
    </div>
  );
}
