import { useState } from "react";
import { Action } from "../../components/Action";
import { Dialog } from "../../components/Dialog";
import dialogCss from "../../components/Dialog.module.css";
import { refreshAll } from "../../resource";
import { bytesOf, labelOf, nameOf, unescaped } from "./bytes";
import { COLLECTIONS } from "./collections";
import { DOCUMENT_TYPE } from "./Document";
import { runOnKey } from "./database";
import css from "./KeyDetails.module.css";
import { ValueField } from "./ValueField";
import { useKeysView } from "./view";

/** A button that creates a key of any type. */
export function NewKey() {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <Action needs="write" run={() => setOpen(true)}>
        New key…
      </Action>
      {isOpen && <NewKeyDialog close={() => setOpen(false)} />}
    </>
  );
}

function NewKeyDialog({ close }: { close: () => void }) {
  const [{ db, folder = "" }, setView] = useKeysView();
  const [label, setLabel] = useState(folder);
  const [type, setType] = useState("string");
  const [elementName, setElementName] = useState("");
  const [value, setValue] = useState("");
  const collection = COLLECTIONS[type];

  const create = async () => {
    const key = { db, name: nameOf(label) };
    const isCreated = collection
      ? !(await runOnKey(key, "EXISTS")) && (await collection.add(key, { name: nameOf(elementName), value }))
      : type === DOCUMENT_TYPE
        ? await runOnKey(key, "JSON.SET", "$", bytesOf(value), "NX")
        : await runOnKey(key, "SET", unescaped(value), "NX");
    if (!isCreated) throw new Error("This key already exists.");
    close();
    setView({ key: labelOf(key.name) });
    await refreshAll("/keys/");
  };
  return (
    <Dialog title={`New key in database ${db ?? 0}`} close={close}>
      <div className={css.field}>
        <label>
          Name
          <input
            className="mono"
            spellCheck={false}
            value={label}
            onChange={(event) => setLabel(event.target.value)}
          />
        </label>
      </div>
      <label>
        Type{" "}
        <select value={type} onChange={(event) => setType(event.target.value)}>
          {["string", ...Object.keys(COLLECTIONS)].map((name) => (
            <option key={name}>{name}</option>
          ))}
          <option value={DOCUMENT_TYPE}>JSON</option>
        </select>
      </label>
      {collection?.isNamed && (
        <div className={css.field}>
          <label>
            {collection.name}
            <input
              className="mono"
              spellCheck={false}
              value={elementName}
              onChange={(event) => setElementName(event.target.value)}
            />
          </label>
        </div>
      )}
      <div className={css.field}>
        <ValueField
          label={collection?.value ?? "Value"}
          rows={collection?.isScored ? 1 : 4}
          value={value}
          change={setValue}
        />
      </div>
      {type !== DOCUMENT_TYPE && <p className="dim">{collection?.hint} Escape bytes as \x00 to \xff.</p>}
      <div className={dialogCss.actions}>
        <button type="button" onClick={close}>
          Cancel
        </button>
        <Action needs="write" kind="main" run={create} disabledReason={label ? null : "Enter a name first."}>
          Create
        </Action>
      </div>
    </Dialog>
  );
}
