import { Choice } from "../components/Choice";
import { SearchBox } from "../components/SearchBox";
import { count } from "../format";
import { useNode } from "../shell/node";
import { nameOf, unescaped } from "./keys/bytes";
import { FolderBar } from "./keys/FolderBar";
import { KeyDetails } from "./keys/KeyDetails";
import css from "./keys/Keys.module.css";
import { MemoryMap } from "./keys/MemoryMap";
import { patternOf } from "./keys/pattern";
import { BigKeys, BigKeysWithPrefix, HotKeys } from "./keys/Rankings";
import { Results } from "./keys/Results";
import { Tree } from "./keys/Tree";
import { useKeysView } from "./keys/view";

const TABS = { tree: "Tree", hot: "Hot keys", big: "Big keys", memory: "Memory map" };
type Tab = keyof typeof TABS;

export default function Keys() {
  const [view, setView] = useKeysView();
  const tab = (view.tab ?? "tree") in TABS ? ((view.tab ?? "tree") as Tab) : "tree";
  return (
    <div className={css.page} data-selected={!!view.key}>
      <div className={css.list}>
        <div className={css.head}>
          <SearchBox
            label="Substring or pattern, such as user:*"
            hint="* any characters, ? one character, [ab] one of these, \xff a byte"
            className={css.search}
            value={view.pattern}
            change={(pattern) => setView({ pattern })}
          />
          <Choice
            label="List"
            value={tab}
            choices={Object.entries(TABS).map(([key, name]) => [key as Tab, name])}
            choose={(chosen) =>
              setView({ tab: chosen === "tree" ? undefined : chosen, pattern: undefined, below: undefined })
            }
          />
          <Database />
        </div>
        {view.pattern ? (
          <Results key={view.db} pattern={patternOf(view.pattern)} />
        ) : tab === "tree" ? (
          <>
            <FolderBar />
            <Tree key={`${view.db} ${view.separator}`} separator={unescaped(view.separator || ":")} />
          </>
        ) : tab === "hot" ? (
          <HotKeys />
        ) : tab === "big" && view.below ? (
          <BigKeysWithPrefix prefix={nameOf(view.below)} />
        ) : tab === "big" ? (
          <BigKeys />
        ) : (
          <MemoryMap />
        )}
      </div>
      {view.key && <KeyDetails key={`${view.db} ${view.key}`} name={nameOf(view.key)} />}
    </div>
  );
}

function Database() {
  const [{ db = "0" }, setView] = useKeysView();
  const node = useNode().data;
  const choose = (chosen: string) =>
    setView({ db: chosen === "0" ? undefined : chosen, key: undefined, folder: undefined, below: undefined });
  return (
    <select aria-label="Database" value={db} onChange={(event) => choose(event.target.value)}>
      {node?.databaseItems.map((items, number) => (
        <option key={number} value={number}>
          Database {number}
          {items > 0 && `, ${count(items)} ${node.clustered ? "local " : ""}${items === 1 ? "key" : "keys"}`}
        </option>
      ))}
    </select>
  );
}
