import { useEffect, useMemo, useState } from "react";
import type { KeyInfo } from "../../api";
import { Action } from "../../components/Action";
import { Choice } from "../../components/Choice";
import { bytes as size } from "../../format";
import { errorMessage } from "../../http";
import { refresh } from "../../resource";
import { useUnsavedEdit } from "../../shell/unsaved";
import { type Bytes, bytesOf, textOf } from "./bytes";
import { CopyBytes } from "./CopyBytes";
import tree from "./Document.module.css";
import { editUnlessChanged, type Key, keyInfoRoute, runOnKey } from "./database";
import css from "./KeyDetails.module.css";
import { READ_BYTES_MAX } from "./Value";
import { formatJson, type JsonNode, parseJson } from "./value";

/** The reply to TYPE for a JSON document. */
export const DOCUMENT_TYPE = "ReJSON-RL";

/** Children that a branch shows at first, and adds on request. */
const PAGE_LEN = 100;
const SCALAR_LEN_MAX = 2000;
/** Rendering more text than this makes browsers slow. */
const TEXT_LEN_MAX = 128 << 10;

/** Shows a JSON document as a tree or as text, and edits it. Refreshes when the key changes. */
export function Document({ item, info }: { item: Key; info: KeyInfo }) {
  const [bytes, setBytes] = useState<Bytes>();
  const [failure, setFailure] = useState("");
  /** The document as it was when editing began. */
  const [edited, setEdited] = useState<Bytes>();
  const [format, setFormat] = useState<"tree" | "text">("tree");
  const [shouldLoad, setShouldLoad] = useState(info.valueBytes <= READ_BYTES_MAX);

  useEffect(() => {
    if (!shouldLoad) return;
    runOnKey<Bytes | null>(item, "JSON.GET").then(
      (fresh) => {
        if (fresh !== null) setBytes(fresh);
        setFailure("");
      },
      (error) => setFailure(errorMessage(error)),
    );
  }, [shouldLoad, item, info.version]);
  const text = useMemo(() => textOf(bytes ?? "null") ?? "null", [bytes]);
  const root = useMemo(() => parseJson(text), [text]);

  if (!shouldLoad)
    return (
      <p>
        <button type="button" onClick={() => setShouldLoad(true)}>
          Load document ({size(info.valueBytes)})
        </button>
      </p>
    );
  if (!bytes) return <p className={failure ? "bad" : "dim"}>{failure || "Loading document…"}</p>;

  if (edited) return <Editor item={item} old={edited} close={() => setEdited(undefined)} />;

  const isTruncated = text.length > TEXT_LEN_MAX;
  return (
    <div className={css.value}>
      <div className={css.bar}>
        <Choice
          label="Show the document as"
          value={format}
          choices={[
            ["tree", "Tree"],
            ["text", "Text"],
          ]}
          choose={setFormat}
        />
        <span>
          <CopyBytes what="document" bytes={bytes} />{" "}
          <Action needs="write" run={() => setEdited(bytes)}>
            Edit
          </Action>
        </span>
      </div>
      {failure && <p className="bad">{failure} Showing stale data.</p>}
      {format === "tree" ? (
        <ul className={tree.tree} aria-label="Document" tabIndex={0}>
          <Branch node={root} depth={0} />
        </ul>
      ) : (
        <pre tabIndex={0}>{isTruncated ? text.slice(0, TEXT_LEN_MAX) : (formatJson(text, 2) ?? text)}</pre>
      )}
      {format === "text" && isTruncated && (
        <p className="dim">Truncated; the full document is {size(bytes.length)}.</p>
      )}
    </div>
  );
}

function Editor({ item, old, close }: { item: Key; old: Bytes; close: () => void }) {
  const [initial] = useState(() => formatJson(textOf(old) ?? "", 2) ?? textOf(old) ?? "");
  const [draft, setDraft] = useState(initial);
  useUnsavedEdit(draft !== initial);
  const save = async () => {
    if (formatJson(draft, 0) === null) throw new Error("This is not valid JSON.");
    if (!(await editUnlessChanged(item, "document", ".", old, bytesOf(draft))))
      throw new Error("Another client changed or removed this document. Cancel to see it.");
    await refresh(keyInfoRoute(item));
    close();
  };
  return (
    <div className={css.value}>
      <div className={css.bar}>
        <span>Editing as JSON</span>
        <span>
          <button type="button" onClick={close}>
            Cancel
          </button>{" "}
          <Action needs="write" kind="main" run={save}>
            Save
          </Action>
        </span>
      </div>
      <textarea
        aria-label="Document"
        rows={18}
        spellCheck={false}
        value={draft}
        onChange={(event) => setDraft(event.target.value)}
      />
    </div>
  );
}

/** Only the root is open at first. A closed branch renders no children. */
function Branch({ node: { name, token, children }, depth }: { node: JsonNode; depth: number }) {
  const [isOpen, setOpen] = useState(depth === 0);
  const [shown, setShown] = useState(PAGE_LEN);
  const label = <span className="dim">{name}: </span>;
  if (!children?.length) {
    const scalar = token.length > SCALAR_LEN_MAX ? `${token.slice(0, SCALAR_LEN_MAX)}…` : token;
    return (
      <li className={tree.leaf}>
        {label}
        {children ? (token === "[" ? "[]" : "{}") : scalar}
      </li>
    );
  }
  const count = `${children.length} ${token === "[" ? "element" : "member"}${children.length > 1 ? "s" : ""}`;
  return (
    <li>
      <details open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
        <summary>
          {label}
          {token === "[" ? `[${count}]` : `{${count}}`}
        </summary>
        {isOpen && (
          <ul>
            {children.slice(0, shown).map((child) => (
              <Branch key={child.name} node={child} depth={depth + 1} />
            ))}
            {shown < children.length && (
              <li className={tree.leaf}>
                <button type="button" onClick={() => setShown(shown + PAGE_LEN)}>
                  Show more
                </button>
              </li>
            )}
          </ul>
        )}
      </details>
    </li>
  );
}
