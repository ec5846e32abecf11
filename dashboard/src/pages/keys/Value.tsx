import { useCallback, useEffect, useState } from "react";
import type { KeyAbout } from "../../api";
import { bytes as size } from "../../format";
import { problemText } from "../../http";
import { Action } from "../../parts/Action";
import { Choice } from "../../parts/Choice";
import { refresh } from "../../resource";
import { arrayOf, type Bytes, bytesOf, escaped, textOf, unescaped } from "./bytes";
import { CopyBytes } from "./CopyBytes";
import { aboutRoute, ask, type Item, type Key } from "./database";
import css from "./KeyDetails.module.css";
import { hexOf, layJson } from "./value";

/** Longer values are read only when the user asks for them. */
const READ_BYTES_MAX = 1 << 20;
/** More than this is not put on the page: browsers get slow. */
const SHOWN_BYTES_MAX = 128 << 10;

type Form = "json" | "text" | "hex";
type Read = { bytes: Bytes; version: string; flags: number };

/** Null if the key is gone. */
async function read(item: Key): Promise<Read | null> {
  const found = await ask<Item | null>(item, "GETITEM");
  if (!found) return null;
  const [version, , flags, bytes] = found;
  if (typeof bytes !== "string") throw new Error("This key no longer holds a string.");
  return { bytes, version, flags };
}

const FORMS: Record<Form, string> = { json: "JSON", text: "Text", hex: "Hex" };

/** A string, which follows changes unless it is being edited. */
export function Value({ item, about }: { item: Key; about: KeyAbout }) {
  const [value, setValue] = useState<Read>();
  const [problem, setProblem] = useState("");
  const [chosen, setChosen] = useState<Form>();
  const [draft, setDraft] = useState<string>();
  /** What the key holds if it changed while the user edited it; null if it is gone. */
  const [theirs, setTheirs] = useState<Read | null>();
  const [wanted, setWanted] = useState(about.valueBytes <= READ_BYTES_MAX);
  const editing = draft !== undefined;

  const reload = useCallback(
    () =>
      read(item).then(
        (fresh) => {
          if (fresh) setValue(fresh);
          setProblem("");
        },
        (error) => setProblem(problemText(error)),
      ),
    [item],
  );
  // A new version is a new value.
  useEffect(() => {
    if (wanted && !editing) reload();
  }, [wanted, editing, about.version, reload]);

  if (!wanted)
    return (
      <p>
        <button type="button" onClick={() => setWanted(true)}>
          Read the value of {size(about.valueBytes)}
        </button>
      </p>
    );
  if (!value) return <p className={problem ? "bad" : "dim"}>{problem || "Reading the value"}</p>;

  const text = textOf(value.bytes);
  const json = text === null ? null : layJson(text, 2);
  const forms = [json !== null && "json", text !== null && "text", "hex"].filter(
    (form) => form !== false,
  ) as Form[];
  const form = forms.find((possible) => possible === chosen) ?? forms[0];
  // A text area would drop carriage returns.
  const hasEscapes = form === "hex" || (form === "text" && value.bytes.includes("\r"));

  /** Writes the draft, unless the key holds anything but `over`. */
  const save = async (over: Read | null) => {
    let written = draft ?? "";
    if (form === "json") {
      const compact = layJson(written, 0);
      if (compact === null) throw new Error("This is not valid JSON. Correct it, or edit it as text.");
      // A value that had no white space gets none.
      if (text !== null && layJson(text, 0) === text) written = compact;
    }
    const bytes = hasEscapes ? unescaped(written) : bytesOf(written);
    const expiry = about.ttlMs < 0 ? ["NOTTL"] : ["PX", Math.max(1, about.ttlMs)];
    const condition = over ? ["IFVERSION", over.version, "KEEPTTL"] : ["NX", ...expiry];
    if (!(await ask(item, "SET", bytes, "FLAGS", value.flags, ...condition)))
      return setTheirs(await read(item));
    setDraft(undefined);
    setTheirs(undefined);
    await Promise.all([reload(), refresh(aboutRoute(item))]);
  };
  const cancel = () => {
    setDraft(undefined);
    setTheirs(undefined);
  };

  const shown = (bytes: Bytes) => {
    const part = arrayOf(bytes.slice(0, form === "hex" ? SHOWN_BYTES_MAX / 4 : SHOWN_BYTES_MAX));
    if (form === "hex") return hexOf(part);
    const whole = form === "json" && part.length === bytes.length ? layJson(textOf(bytes) ?? "", 2) : null;
    return whole ?? new TextDecoder().decode(part);
  };
  const cut = value.bytes.length > (form === "hex" ? SHOWN_BYTES_MAX / 4 : SHOWN_BYTES_MAX);

  return (
    <div className={css.value}>
      <div className={css.bar}>
        {editing ? (
          <span>{hasEscapes ? "Write any byte as \\x00 to \\xff" : `Editing as ${FORMS[form]}`}</span>
        ) : (
          <Choice
            label="Show the value as"
            value={form}
            choices={forms.map((possible) => [possible, FORMS[possible]])}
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
            <Action
              needs="write"
              run={() =>
                setDraft(hasEscapes ? escaped(value.bytes) : (form === "json" && json) || (text ?? ""))
              }
            >
              Edit
            </Action>
          </span>
        )}
      </div>
      {problem && <p className="bad">{problem} What you see is from before.</p>}
      {theirs !== undefined && (
        <div role="alert" className={css.conflict}>
          {theirs ? (
            <>
              <p>Somebody else changed this value while you edited it. It is now:</p>
              <pre>{shown(theirs.bytes)}</pre>
            </>
          ) : (
            <p>This key was deleted or expired while you edited it.</p>
          )}
          <p>
            <button type="button" onClick={cancel}>
              {theirs ? "Keep theirs" : "Leave it so"}
            </button>{" "}
            <Action needs="write" kind="danger" run={() => save(theirs)}>
              {theirs ? "Replace it with mine" : "Write mine again"}
            </Action>
          </p>
          <p>Yours:</p>
        </div>
      )}
      {editing ? (
        <textarea
          aria-label="Value"
          rows={18}
          spellCheck={false}
          value={draft}
          onChange={(event) => setDraft(event.target.value)}
        />
      ) : (
        <pre tabIndex={0} data-form={form}>
          {shown(value.bytes)}
        </pre>
      )}
      {cut && !editing && <p className="dim">This is the beginning of {size(value.bytes.length)}.</p>}
    </div>
  );
}
