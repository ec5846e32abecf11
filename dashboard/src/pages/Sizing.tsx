import type { NodeSummary, PrefixStats, SizingReport } from "../api";
import { Choice } from "../components/Choice";
import { Notice } from "../components/Notice";
import { Table } from "../components/Table";
import { bytes, count, percent, trimZeros } from "../format";
import { useResource } from "../resource";
import { useNode, useOverview } from "../shell/node";
import { useView } from "../view";
import { Curve } from "./sizing/Curve";
import { Databases } from "./sizing/Databases";
import css from "./sizing/Sizing.module.css";

export default function Sizing() {
  const { data, error } = useResource<SizingReport>("/memory/sizes", 5000);
  const [node, overview] = [useNode(), useOverview()];
  return (
    <>
      <Notice error={error} stale={!!data} />
      {data && node.data && overview.fetchedMs > 0 && (
        <>
          {node.data.clustered && !overview.data?.primary && (
            <Share name={node.data.name} nodes={overview.data?.nodes ?? []} />
          )}
          <h2 className={css.advice}>{data.advice}</h2>
          {data.byBytes.length > 0 && <HitRatioEstimate report={data} />}
          <h2 className={css.heading}>Memory and hits by key prefix</h2>
          <Prefixes prefixes={data.prefixes} />
          <Databases contents={data} />
        </>
      )}
    </>
  );
}

/** With spread primaries, each node knows only its own keys. */
function Share({ name, nodes }: { name: string; nodes: NodeSummary[] }) {
  const others = nodes.filter((node) => node.url && !node.isDown && node.name !== name);
  return (
    <p className={css.share}>
      <strong>This page shows only the share of {name}</strong>, because the primaries are spread over the
      cluster.
      {others.length > 0 && " Other shares:"}
      {others.map((node) => (
        <a key={node.name} href={`${node.url}/ui/sizes`}>
          {node.name}
        </a>
      ))}
    </p>
  );
}

function HitRatioEstimate({ report }: { report: SizingReport }) {
  const [view, setView] = useView();
  const isClustered = useNode().data?.clustered;
  const primary = useOverview().data?.primary;
  const unit = view.metric === "items" ? "items" : "bytes";
  const [points, current, format] =
    unit === "items" ? [report.byItems, report.items, count] : [report.byBytes, report.limitBytes, bytes];
  const show = (size: number) => trimZeros(format(size));
  const targets = report.goals.map((target) => ({ hitRatio: target.hitRatio, size: target[unit] ?? 0 }));
  return (
    <>
      <p className="dim">
        Estimated for {isClustered && primary ? `the primary, ${primary},` : "this node"} under LRU, from a
        sample of its last {count(report.reads)} reads. Reads of new, deleted or expired keys miss at any
        size.
      </p>
      <div className={css.head}>
        <dl className={css.targets}>
          <div>
            <dt>current, {percent(report.hitRatio)}</dt>
            <dd>{show(current)}</dd>
          </div>
          {targets.map(({ hitRatio, size }) => (
            <div key={hitRatio}>
              <dt>for {trimZeros(percent(hitRatio))}</dt>
              <dd>{size ? show(size) : <span className="dim">not reached</span>}</dd>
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
        current={{ size: Math.max(current, 1), hitRatio: report.hitRatio }}
        targets={points.filter(({ size }) => targets.some((target) => target.size === size))}
        format={show}
      />
    </>
  );
}

function Prefixes({ prefixes }: { prefixes: PrefixStats[] }) {
  const shareBar = (ratio: number) => (
    <>
      {percent(ratio)}
      <span className={css.bar}>
        <span style={{ width: `${ratio * 100}%` }} />
      </span>
    </>
  );
  return (
    <Table<PrefixStats>
      label="Prefixes"
      rows={prefixes}
      id={({ prefix }) => prefix}
      sort="-of memory"
      empty="No keys have been accessed yet."
      columns={[
        {
          name: "prefix",
          value: (p) => p.prefix,
          show: (p) => (p.prefix ? <code>{p.prefix}</code> : <span className="dim">other keys</span>),
          wide: true,
        },
        { name: "keys", value: (p) => p.items, show: (p) => (p.items ? count(p.items) : "few"), minor: true },
        { name: "memory", value: (p) => p.bytes, show: (p) => (p.items ? bytes(p.bytes) : "–"), minor: true },
        {
          name: "of memory",
          heading: "memory share",
          value: (p) => p.memoryShare,
          show: (p) => shareBar(p.memoryShare),
        },
        {
          name: "of hits",
          heading: "hit share",
          value: (p) => p.hitShare,
          show: (p) => shareBar(p.hitShare),
        },
        {
          name: "hit ratio",
          value: (p) => p.hitRatio ?? -1,
          show: (p) => (p.hitRatio == null ? "no reads" : percent(p.hitRatio)),
        },
      ]}
    />
  );
}
