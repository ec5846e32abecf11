import type { BigKeys as BigKeyList, HotKeys as HotKeyList, KeyTree } from "../../api";
import { bytes, exact, percent, span } from "../../format";
import { Notice } from "../../parts/Notice";
import { type Column, Table } from "../../parts/Table";
import { useResource } from "../../resource";
import { useView } from "../../view";
import { type Bytes, labelOf } from "./bytes";
import { route } from "./database";
import css from "./Keys.module.css";

/** The name is in Base64. */
type Ranked = { key: string; db: number };

function useKeyColumns<T extends Ranked>(): Column<T>[] {
  const [, setView] = useView();
  return [
    {
      name: "key",
      wide: true,
      value: ({ key }) => atob(key),
      show: ({ key, db }) => (
        <button
          type="button"
          className={css.link}
          onClick={() => setView({ key: labelOf(atob(key)), db: db ? String(db) : undefined })}
        >
          {labelOf(atob(key))}
        </button>
      ),
    },
    { name: "db", value: ({ db }) => db, minor: true },
  ];
}

/** The keys that get most requests. */
export function HotKeys() {
  const { data, error } = useResource<HotKeyList>("/hot-keys?base64=true", 3000);
  const columns = useKeyColumns<HotKeyList["keys"][number]>();
  return (
    <>
      <p className={css.window}>
        {data
          ? `Of ${data.accesses ? exact(data.accesses) : "all"} accesses in the last ${span(data.windowMs)}`
          : "Counting"}
      </p>
      <Notice error={error} stale={!!data} />
      <Table
        label="Hot keys"
        rows={data?.keys}
        id={({ key, db }) => `${db} ${key}`}
        sort="-share"
        empty="No key stands out. A key is listed when it gets more than 1 % of the accesses."
        columns={[
          ...columns,
          { name: "accesses", value: (k) => k.accesses, show: (k) => exact(k.accesses) },
          { name: "share", value: (k) => k.share, show: (k) => percent(k.share) },
        ]}
      />
    </>
  );
}

/** The keys that take most memory. */
export function BigKeys() {
  const { data, error } = useResource<BigKeyList>("/big-keys?count=100&base64=true", 10_000);
  return (
    <>
      <p className={css.window}>The 100 keys that take most memory now</p>
      <Notice error={error} stale={!!data} />
      <Sizes keys={data?.keys} />
    </>
  );
}

/** The same for one folder, with all folders in it. */
export function BigKeysBelow({ prefix }: { prefix: Bytes }) {
  const [{ db = "0" }] = useView();
  const path = route("/keys/tree", db, { prefix: btoa(prefix), flat: "true" });
  const { data, error } = useResource<KeyTree>(path, 10_000);
  const keys = data?.keys
    .slice(0, 100)
    .map(({ name, bytes }) => ({ key: btoa(prefix + atob(name)), db: Number(db), bytes }));
  return (
    <>
      <p className={css.window}>
        The largest keys{" "}
        {prefix ? (
          <>
            below <code>{labelOf(prefix)}</code>
          </>
        ) : (
          `of database ${db}`
        )}
      </p>
      <Notice error={error} stale={!!data} />
      <Sizes keys={keys} />
    </>
  );
}

function Sizes({ keys }: { keys?: BigKeyList["keys"] }) {
  const columns = useKeyColumns<BigKeyList["keys"][number]>();
  return (
    <Table
      label="Big keys"
      rows={keys}
      id={({ key, db }) => `${db} ${key}`}
      sort="-size"
      empty="There are no keys yet."
      columns={[...columns, { name: "size", value: (k) => k.bytes, show: (k) => bytes(k.bytes) }]}
    />
  );
}
