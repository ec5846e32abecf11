import type { BigKeys as BigKeyList, HotKeys as HotKeyList, KeyTree } from "../../api";
import { Notice } from "../../components/Notice";
import { MissingSlots } from "../../components/PartialNote";
import { type Column, Table } from "../../components/Table";
import { bytes, duration, exact, percent } from "../../format";
import { useResource } from "../../resource";
import { useView } from "../../view";
import { type Bytes, labelOf } from "./bytes";
import { route } from "./database";
import css from "./Keys.module.css";

/** `key` is Base64-encoded. */
type RankedKey = { key: string; db: number };

function useKeyColumns<T extends RankedKey>(): Column<T>[] {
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

/** The most frequently accessed keys. */
export function HotKeys() {
  const { data, error } = useResource<HotKeyList>("/hot-keys?base64=true", 3000);
  const columns = useKeyColumns<HotKeyList["keys"][number]>();
  return (
    <>
      <p className={css.caption}>
        {data
          ? `Based on ${data.accesses ? exact(data.accesses) : "all"} accesses in the last ${duration(data.windowMs)}`
          : "Counting"}
      </p>
      <Notice error={error} stale={!!data} />
      {!error && <MissingSlots />}
      <Table
        label="Hot keys"
        rows={data?.keys}
        id={({ key, db }) => `${db} ${key}`}
        sort="-share"
        empty="No hot keys. A key is listed when it receives more than 1 % of all accesses."
        columns={[
          ...columns,
          { name: "accesses", value: (k) => k.accesses, show: (k) => exact(k.accesses) },
          { name: "share", value: (k) => k.share, show: (k) => percent(k.share) },
        ]}
      />
    </>
  );
}

/** The largest keys by memory usage. */
export function BigKeys() {
  const { data, error } = useResource<BigKeyList>("/big-keys?count=100&base64=true", 10_000);
  return (
    <>
      <p className={css.caption}>The 100 largest keys by memory usage</p>
      <Notice error={error} stale={!!data} />
      {!error && <MissingSlots />}
      <BigKeyTable keys={data?.keys} />
    </>
  );
}

/** The largest keys with a prefix, including those in subfolders. */
export function BigKeysWithPrefix({ prefix }: { prefix: Bytes }) {
  const [{ db = "0" }] = useView();
  const path = route("/keys/tree", db, { prefix: btoa(prefix), flat: "true" });
  const { data, error } = useResource<KeyTree>(path, 10_000);
  const keys = data?.keys
    .slice(0, 100)
    .map(({ name, bytes }) => ({ key: btoa(prefix + atob(name)), db: Number(db), bytes }));
  return (
    <>
      <p className={css.caption}>
        The largest keys{" "}
        {prefix ? (
          <>
            with prefix <code>{labelOf(prefix)}</code>
          </>
        ) : (
          `in database ${db}`
        )}
      </p>
      <Notice error={error} stale={!!data} />
      <BigKeyTable keys={keys} />
    </>
  );
}

function BigKeyTable({ keys }: { keys?: BigKeyList["keys"] }) {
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
