import type { DatabaseContents, DatabaseUsage } from "../../api";
import { Table } from "../../components/Table";
import { bytes, count, percent } from "../../format";
import { hitRatio } from "../../history";
import css from "./Sizing.module.css";

/** Each database's memory, reserve, hits and evictions, the limit of the kept ones, and the compression ratio. */
export function Databases({ contents }: { contents: DatabaseContents }) {
  const { keptBytes, keptLimitBytes, compressedRawBytes: raw, compressedStoredBytes: stored } = contents;
  return (
    <>
      <h2 className={css.heading}>Memory by database</h2>
      {keptBytes > 0 && (
        <p className="dim">
          Kept databases use {bytes(keptBytes)}, {percent(keptBytes / keptLimitBytes)} of their limit.
        </p>
      )}
      {stored > 0 && (
        <p className="dim">
          The compression ratio is {(raw / stored).toFixed(1)}: {bytes(raw)} of values take {bytes(stored)}.
        </p>
      )}
      <Table<DatabaseUsage>
        label="Databases"
        rows={contents.databases}
        id={({ db }) => db}
        sort="database"
        empty="All databases are empty."
        even
        columns={[
          { name: "database", title: true, value: ({ db }) => String(db) },
          { name: "items", value: (it) => it.items, show: (it) => count(it.items) },
          {
            name: "size",
            hint: "Including replicas",
            value: (it) => it.bytes,
            show: (it) => bytes(it.bytes),
          },
          {
            name: "reserve",
            hint: "Below this, the database is not evicted",
            value: (it) => it.reserveBytes,
            show: (it) => (it.reserveBytes ? bytes(it.reserveBytes) : "–"),
          },
          {
            name: "hits",
            heading: "hit ratio",
            value: (it) => hitRatio(it) ?? -1,
            show: (it) => (it.hits + it.misses ? percent(hitRatio(it) ?? 0) : "no reads"),
            minor: true,
          },
          { name: "evicted", value: (it) => it.evicted, show: (it) => count(it.evicted) },
        ]}
      />
    </>
  );
}
