import { useEffect, useState } from "react";
import type { KeyInfo } from "../../api";
import { exact } from "../../format";
import { errorMessage } from "../../http";
import { type Key, runOnKey } from "./database";
import css from "./KeyDetails.module.css";
import { Property } from "./Property";

/** The reply to TYPE for a Bloom filter. */
export const BLOOM_TYPE = "MBbloom--";

/** Shows what BF.INFO reports. A Bloom filter cannot list its items. */
export function BloomFilter({ item, info }: { item: Key; info: KeyInfo }) {
  const [fields, setFields] = useState<(string | number | null)[]>([]);
  const [failure, setFailure] = useState("");
  useEffect(() => {
    runOnKey<typeof fields>(item, "BF.INFO").then(setFields, (error) => setFailure(errorMessage(error)));
  }, [item, info.version]);
  if (failure) return <p className="bad">{failure}</p>;
  return (
    <dl className={css.properties}>
      {fields.map(
        (value, i) =>
          i % 2 === 1 && (
            <Property key={fields[i - 1]} name={String(fields[i - 1]).toLowerCase()}>
              {typeof value === "number" ? exact(value) : (value ?? "–")}
            </Property>
          ),
      )}
    </dl>
  );
}
