import type { ClusterOverview } from "../api";
import { percent } from "../format";

/** The lowest number of live replicas of any key, counting the primary, against the replication factor. */
export function ReplicationStatus({
  copies: { wanted, fewest, shareWithFewest },
}: Pick<ClusterOverview, "copies">) {
  const isFullyReplicated = fewest >= wanted;
  const subject =
    isFullyReplicated || shareWithFewest === 1 ? "Every key has" : `${percent(shareWithFewest)} of keys have`;
  return (
    <span className={isFullyReplicated ? "dim" : fewest * 2 > wanted ? "warn" : "bad"}>
      {subject} {Math.min(fewest, wanted)} of {wanted} {wanted === 1 ? "replica" : "replicas"}.
    </span>
  );
}
