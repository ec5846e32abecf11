import { useState } from "react";
import { problemText } from "../../http";
import { Action } from "../../parts/Action";
import { Dialog } from "../../parts/Dialog";
import dialogCss from "../../parts/Dialog.module.css";
import { confirm } from "../../shell/Confirmation";
import { labelOf, nameOf, unescaped } from "./bytes";
import { CopyBytes } from "./CopyBytes";
import type { Collection, Element } from "./collections";
import type { Key } from "./database";
import css from "./KeyDetails.module.css";

type Props = { item: Key; collection: Collection; old?: Element; close: () => void };

/** One element in full, to copy, change or delete. Without `old`, a new one. */
export function ElementForm({ item, collection, old, close }: Props) {
  const [name, setName] = useState(old ? labelOf(old.name) : "");
  const [value, setValue] = useState(old?.value ?? "");
  const [problem, setProblem] = useState("");
  const [noun] = collection.noun;
  const isFixed = !!old && !collection.change;
  const isScore = collection.value === "Score";

  const attempt = async (change: () => unknown) => {
    try {
      if ((await change()) !== 0) close();
      else if (old)
        setProblem(`Somebody else changed or removed this ${noun}. Cancel to see what is there now.`);
      else setProblem(`This ${noun} is already there. Open it to change it.`);
    } catch (error) {
      setProblem(problemText(error));
    }
  };
  const save = () =>
    attempt(() =>
      old ? collection.change?.(item, old, value) : collection.add(item, { name: nameOf(name), value }),
    );
  const remove = async (element: Element) => {
    const question = { title: `Delete this ${noun}?`, text: "This cannot be undone.", action: "Delete" };
    if (await confirm(question)) await attempt(() => collection.remove(item, element));
  };
  return (
    <Dialog title={`${isFixed ? "Stream" : old ? "Edit" : "Add"} ${noun}`} close={close}>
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
        <label>
          {collection.value}
          <textarea
            rows={isScore ? 1 : 8}
            spellCheck={false}
            readOnly={isFixed}
            value={value}
            onChange={(event) => setValue(event.target.value)}
          />
        </label>
        {old && <CopyBytes what={collection.value} bytes={unescaped(value)} />}
      </div>
      <p className="dim">
        {!old && collection.hint}{" "}
        {isFixed ? "The entries of a stream never change." : "Write any byte as \\x00 to \\xff."}
      </p>
      {problem && (
        <p role="alert" className="bad">
          {problem}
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
        {!isFixed && (
          <Action needs="write" kind="main" run={save}>
            Save
          </Action>
        )}
      </div>
    </Dialog>
  );
}
