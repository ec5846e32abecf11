import { Table } from "../../components/Table";
import { bytes, count, percent } from "../../format";
import { useResource } from "../../resource";
import css from "./Sizing.module.css";

type Series = { db: string; value: number }[];

/** The part of `/metrics/json` that is shown here. */
type Metrics = {
  velodrome_database_items: Series;
  velodrome_database_bytes: Series;
  velodrome_database_evicted_items_total: Series;
  velodrome_kept_bytes: number;
  velodrome_kept_limit_bytes: number;
  velodrome_compressed_raw_bytes: number;
  velodrome_compressed_stored_bytes: number;
};

/** This node's memory and evictions for each database, the limit of the kept ones, and the compression ratio. */
export function Databases() {
  const { data } = useResource<Metrics>("/metrics/json", 5000);
  if (!data) return null;
  const column = (name: string, series: Series, format: (value: number) => string) => {
    const value = (db: string) => series.find((point) => point.db === db)?.value ?? 0;
    return { name, value, show: (db: string) => format(value(db)) };
  };
  const [kept, limit] = [data.velodrome_kept_bytes, data.velodrome_kept_limit_bytes];
  const [raw, stored] = [data.velodrome_compressed_raw_bytes, data.velodrome_compressed_stored_bytes];
  return (
    <>
      <h2 className={css.heading}>Memory by database</h2>
      {kept > 0 && (
        <p className="dim">
          Kept databases use {bytes(kept)}, {percent(kept / limit)} of their limit.
        </p>
      )}
      {stored > 0 && (
        <p className="dim">
          The compression ratio is {(raw / stored).toFixed(1)}: {bytes(raw)} of values take {bytes(stored)}.
        </p>
      )}
      <Table<string>
        label="Databases"
        rows={data.velodrome_database_bytes.map(({ db }) => db)}
        id={(db) => db}
        sort="database"
        empty="All databases are empty."
        even
        columns={[
          { name: "database", title: true, value: (db) => db.padStart(2), show: (db) => db },
          column("items", data.velodrome_database_items, count),
          { ...column("size", data.velodrome_database_bytes, bytes), hint: "Including replicas" },
          column("evicted", data.velodrome_database_evicted_items_total, count),
        ]}
      />
    </>
  );
}
