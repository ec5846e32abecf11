import type { CommandResult, ShardTiming } from "../../api";
import { micros } from "../../format";
import css from "./Console.module.css";

/** With more shards than this, only the slowest is listed. */
const LISTED_MAX = 2;

const totalUs = ({ queuedUs, executedUs }: ShardTiming) => queuedUs + executedUs;

/** The shards that executed a command, with queue time and execution time. */
export function Timing({ result: { ranOn, hops } }: { result: CommandResult }) {
  if (ranOn.length === 0) return null;
  const nodes = new Set(ranOn.map(({ node }) => node));
  const slowest = ranOn.reduce((a, b) => (totalUs(a) >= totalUs(b) ? a : b));
  const listed = ranOn.length <= LISTED_MAX ? ranOn : [slowest];
  return (
    <span className={css.timing}>
      <span>{hops === 0 ? "0 hops" : `${hops} ${hops === 1 ? "hop" : "hops"}`}</span>
      {ranOn.length > LISTED_MAX && <span>{ranOn.length} shards, slowest:</span>}
      {listed.map((run) => (
        <span key={`${run.node} ${run.core}`} className={css.run}>
          shard {run.core}
          {nodes.size > 1 && ` of ${run.node}`}
          <span>queued {micros(run.queuedUs)}</span>
          <i className={css.bar}>
            <i style={{ width: `${(run.queuedUs / Math.max(totalUs(run), 0.1)) * 100}%` }} />
          </i>
          <span>executed {micros(run.executedUs)}</span>
        </span>
      ))}
    </span>
  );
}
