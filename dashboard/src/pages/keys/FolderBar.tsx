import { useState } from "react";
import { labelOf, nameOf } from "./bytes";
import { Export } from "./Export";
import { Import } from "./Import";
import css from "./Keys.module.css";
import { NewKey } from "./NewKey";
import { patternOfFolder } from "./pattern";
import { useKeysView } from "./view";

/** The toolbar above the key tree: the separator, and actions on the last opened folder. */
export function FolderBar() {
  const [{ db = "0", folder, separator = "" }, setView] = useKeysView();
  // Local state, because the URL updates asynchronously.
  const [typed, setTyped] = useState<string>();
  return (
    <div className={css.found}>
      <span>
        {folder ? (
          <>
            Prefix <code>{folder}</code>
          </>
        ) : (
          "All keys"
        )}
      </span>
      <label
        className={css.separator}
        title="The delimiter that splits key names into folders, such as / or :: or \x00"
      >
        Separator{" "}
        <input
          className="mono"
          placeholder=":"
          value={typed ?? separator}
          onBlur={() => setTyped(undefined)}
          onChange={({ target }) => {
            setTyped(target.value);
            setView({ separator: target.value, folder: undefined });
          }}
        />
      </label>
      <div className={css.buttons}>
        <button type="button" onClick={() => setView({ tab: "big", below: folder ?? labelOf("") })}>
          Largest keys
        </button>
        <Export
          selection={{ pattern: patternOfFolder(nameOf(folder ?? "")) }}
          what={folder ? `all keys with prefix ${folder}` : `all keys in database ${db}`}
        />
        <Import />
        <NewKey />
      </div>
    </div>
  );
}
