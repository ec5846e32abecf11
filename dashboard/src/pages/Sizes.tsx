import type { Sizes as Answer, PrefixWorth } from "../api";
import { bytes, count, percent, shortened } from "../format";
import { Choice } from "../parts/Choice";
import { Notice } from "../parts/Notice";
import { Table } from "../parts/Table";
import { useResource } from "../resource";
import { useView } from "../view";
import { Curve } from "./sizes/Curve";
import css from "./sizes/Sizes.module.css";

export default function Sizes() {
  const { data, error } = useResource<Answer>("/memory/sizes", 5000);
  return (
    <>
      <Notice error={error} stale={!!data} />
      {data && (
        <>
          <h2 className={css.advice}>{data.advice}</h2>
          {data.byBytes.length > 0 && <Forecast sizes={data} />}
          <h2 className={css.heading}>Which keys are worth their memory</h2>
          <Prefixes prefixes={data.prefixes} />
        </>
      )}
    </>
  );
}

function Forecast({ sizes }: { sizes: Answer }) {
  const [view, setView] = useView();
  const unit = view.metric === "items" ? "items" : "bytes";
  const [points, today, format] =
    unit === "items" ? [sizes.byItems, sizes.items, count] : [sizes.byBytes, sizes.limitBytes, bytes];
  const show = (size: number) => shortened(format(size));
  const goals = sizes.goals.map((goal) => ({ hitRatio: goal.hitRatio, size: goal[unit] ?? 0 }));
  return (
    <>
      <p className="dim">
        For this node with LRU, from a sample of its last {count(sizes.reads)} reads. What is new, was deleted
        or has expired misses at any size.
      </p>
      <div className={css.head}>
        <dl className={css.goals}>
          <div>
            <dt>today, {percent(sizes.hitRatio)}</dt>
            <dd>{show(today)}</dd>
          </div>
          {goals.map(({ hitRatio, size }) => (
            <div key={hitRatio}>
              <dt>for {shortened(percent(hitRatio))}</dt>
              <dd>{size ? show(size) : <span className="dim">no size</span>}</dd>
            </div>
          ))}
        </dl>
        <Choice
          label="Size"
          value={unit}
          choices={[
            ["bytes", "Memory"],
            ["items", "Items"],
          ]}
          choose={(metric) => setView({ metric })}
        />
      </div>
      <Curve
        points={points}
        today={{ size: Math.max(today, 1), hitRatio: sizes.hitRatio }}
        goals={points.filter(({ size }) => goals.some((goal) => goal.size === size))}
        format={show}
      />
    </>
  );
}

function Prefixes({ prefixes }: { prefixes: PrefixWorth[] }) {
  const share = (part: number) => (
    <>
      {percent(part)}
      <span className={css.bar}>
        <span style={{ width: `${part * 100}%` }} />
      </span>
    </>
  );
  return (
    <Table<PrefixWorth>
      label="Prefixes"
      rows={prefixes}
      id={({ prefix }) => prefix}
      sort="-of memory"
      empty="No key has been used yet."
      columns={[
        {
          name: "prefix",
          value: (p) => p.prefix,
          show: (p) => (p.prefix ? <code>{p.prefix}</code> : <span className="dim">other keys</span>),
          wide: true,
        },
        { name: "keys", value: (p) => p.items, show: (p) => (p.items ? count(p.items) : "few"), minor: true },
        { name: "memory", value: (p) => p.bytes, show: (p) => (p.items ? bytes(p.bytes) : "–"), minor: true },
        { name: "of memory", value: (p) => p.memoryShare, show: (p) => share(p.memoryShare) },
        { name: "of hits", value: (p) => p.hitShare, show: (p) => share(p.hitShare) },
        {
          name: "hit ratio",
          value: (p) => p.hitRatio ?? -1,
          show: (p) => (p.hitRatio == null ? "not read" : percent(p.hitRatio)),
        },
      ]}
    />
  );
}
