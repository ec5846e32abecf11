import { useState } from "react";
import { Action } from "../../components/Action";
import { Dialog } from "../../components/Dialog";
import dialogCss from "../../components/Dialog.module.css";
import { errorMessage } from "../../http";
import { confirm } from "../../shell/Confirmation";
import { useUnsavedEdit } from "../../shell/unsaved";
import { labelOf, nameOf, unescaped } from "./bytes";
import { CopyBytes } from "./CopyBytes";
import type { Collection, Element } from "./collections";
import type { Key } from "./database";
import css from "./KeyDetails.module.css";
import { ValueField } from "./ValueField";

type Props = { item: Key; collection: Collection; old?: Element; close: () => void };

/** A dialog to view, copy, edit or delete one element. Without `old`, it adds one. */
export function ElementForm({ item, collection, old, close }: Props) {
  const [name, setName] = useState(old ? labelOf(old.name) : "");
  const [value, setValue] = useState(old?.value ?? "");
  const [failure, setFailure] = useState("");
  const [noun] = collection.noun;
  const isImmutable = !!old && !collection.change;
  useUnsavedEdit(value !== (old?.value ?? ""));

  const attempt = async (change: () => unknown) => {
    try {
      if ((await change()) !== 0) close();
      else if (old)
        setFailure(`Another client changed or removed this ${noun}. Cancel to see the current value.`);
      else setFailure(`This ${noun} already exists. Open it to edit it.`);
    } catch (error) {
      setFailure(errorMessage(error));
    }
  };
  const save = () =>
    attempt(() =>
      old ? collection.change?.(item, old, value) : collection.add(item, { name: nameOf(name), value }),
    );
  const remove = async (element: Element) => {
    const prompt = { title: `Delete this ${noun}?`, text: "This cannot be undone.", action: "Delete" };
    if (await confirm(prompt)) await attempt(() => collection.remove(item, element));
  };
  return (
    <Dialog title={`${isImmutable ? "Stream" : old ? "Edit" : "Add"} ${noun}`} close={close}>
      {collection.name && (old || collection.isNamed) && (
        <div className={css.field}>
          <label>
            {collection.name}
            <input
              className="mono"
              spellCheck={false}
              readOnly={!!old}
              value={name}
              onChange={(event) => setName(event.target.value)}
            />
          </label>
          {old && <CopyBytes what={collection.name} bytes={old.name} />}
        </div>
      )}
      <div className={css.field}>
        <ValueField
          label={collection.value}
          rows={collection.isScored ? 1 : 8}
          readOnly={isImmutable}
          value={value}
          change={setValue}
        />
        {old && <CopyBytes what={collection.value} bytes={unescaped(value)} />}
      </div>
      <p className="dim">
        {!old && collection.hint}{" "}
        {isImmutable ? "Stream entries are immutable." : "Escape bytes as \\x00 to \\xff."}
      </p>
      {failure && (
        <p role="alert" className="bad">
          {failure}
        </p>
      )}
      <div className={dialogCss.actions}>
        {old && (
          <Action needs="write" kind="danger" run={() => remove(old)}>
            Delete {noun}…
          </Action>
        )}
        <button type="button" onClick={close}>
          Cancel
        </button>
        {!isImmutable && (
          <Action needs="write" kind="main" run={save}>
            Save
          </Action>
        )}
      </div>
    </Dialog>
  );
}
