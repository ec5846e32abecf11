import { useState } from "react";
import { labelOf, nameOf } from "./bytes";
import { Export } from "./Export";
import { Import } from "./Import";
import css from "./Keys.module.css";
import { patternOfFolder } from "./pattern";
import { usePlace } from "./place";

/** Stands above the tree: what divides names into folders, and what can be done with the folder opened last. */
export function FolderBar() {
  const [{ db = "0", folder, separator = "" }, setPlace] = usePlace();
  // The address follows with a delay.
  const [typed, setTyped] = useState<string>();
  return (
    <div className={css.found}>
      <span>
        {folder ? (
          <>
            Below <code>{folder}</code>
          </>
        ) : (
          "All keys"
        )}
      </span>
      <label className={css.separator} title="What ends the name of a folder, such as / or :: or \x00">
        Separator{" "}
        <input
          className="mono"
          placeholder=":"
          value={typed ?? separator}
          onBlur={() => setTyped(undefined)}
          onChange={({ target }) => {
            setTyped(target.value);
            setPlace({ separator: target.value, folder: undefined });
          }}
        />
      </label>
      <div className={css.buttons}>
        <button type="button" onClick={() => setPlace({ tab: "big", below: folder ?? labelOf("") })}>
          Largest keys
        </button>
        <Export
          selection={{ pattern: patternOfFolder(nameOf(folder ?? "")) }}
          what={folder ? `all keys below ${folder}` : `all keys of database ${db}`}
        />
        <Import />
      </div>
    </div>
  );
}
