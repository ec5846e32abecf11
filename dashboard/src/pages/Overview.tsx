import type { ClusterOverview, NodeInfo, Sample } from "../api";
import { Choice } from "../components/Choice";
import { Notice } from "../components/Notice";
import { ReplicationStatus } from "../components/ReplicationStatus";
import { TimeRange } from "../components/TimeRange";
import { ViewLink } from "../components/ViewLink";
import { useLive } from "../live";
import { useRange } from "../range";
import { useNode, useOverview } from "../shell/node";
import { useView } from "../view";
import { Alerts, Faults } from "./overview/Alerts";
import { Charts } from "./overview/Charts";
import { Commands } from "./overview/Commands";
import { Connect } from "./overview/Connect";
import { Nodes } from "./overview/Nodes";
import css from "./overview/Overview.module.css";
import { Persistence } from "./overview/Persistence";
import { Users } from "./overview/Users";

/** Monitoring tools poll even an unused node. Keyless traffic, such as pub/sub, counts as use only if sustained. */
const UNUSED_BUSY_SECONDS_MAX = 30;

const isUnused = (samples: Sample[]) =>
  samples.length > 0 &&
  samples.every(({ items, hits, misses }) => items + hits + misses === 0) &&
  samples.filter(({ ops, connections }) => ops > 0 && connections > 0).length <= UNUSED_BUSY_SECONDS_MAX;

export function Overview() {
  const [view] = useView();
  const { data: node, error } = useNode();
  const overview = useOverview();
  const samples = useLive((live) => (node?.clustered ? live.cluster : live.node));
  const lost = useLive((live) => live.state === "lost");
  // Wait for everything that affects the layout, to avoid layout shifts.
  if (!node || overview.fetchedMs === 0 || (samples.length === 0 && !lost)) return <Notice error={error} />;

  const unused = isUnused(samples) && !node.databaseItems.some(Boolean);
  const connect = view.tab ? view.tab === "connect" : unused && !view.at && !view.last;
  return (
    <>
      <div className={css.health}>
        {node.clustered && overview.data && <Health {...overview.data} />}
        <Alerts />
        {!connect && <ViewLink change={{ tab: "connect" }}>Connect a client</ViewLink>}
      </div>
      <Faults />
      {connect ? <Connect unused={unused && !view.tab} /> : <Metrics node={node} overview={overview.data} />}
    </>
  );
}

function Health({ nodes, copies, unservedSlots, primary }: ClusterOverview) {
  const unreachable = useLive((live) => live.unreachable);
  if (unreachable) return <p className="bad">Cluster state is unknown.</p>;
  return (
    <p>
      {unservedSlots > 0 && <strong className="bad">Requests are failing. </strong>}
      <strong>
        {nodes.filter(({ isDown }) => !isDown).length} of {nodes.length} nodes up.
      </strong>{" "}
      <ReplicationStatus copies={copies} />
      {primary && unservedSlots === 0 && ` The primary is ${primary}.`}
    </p>
  );
}

/** Cluster-wide charts, per-node metrics, and this node's per-command latency. */
function Metrics({ node, overview }: { node: NodeInfo; overview: ClusterOverview | undefined }) {
  const [view, setView] = useView();
  const scope = node.clustered && view.tab !== "node" ? "cluster" : "node";
  const range = useRange(scope);
  const notReporting = overview?.nodes.filter(({ isDown, latest }) => !isDown && !latest).length;
  return (
    <>
      <div className={css.head}>
        {node.clustered && (
          <Choice
            label="Metrics scope"
            value={scope === "node" ? "node" : "charts"}
            choices={[
              ["charts", notReporting ? `All nodes except ${notReporting}` : "All nodes"],
              ["node", "This node"],
            ]}
            choose={(tab) => setView({ tab })}
          />
        )}
        <TimeRange range={range} />
      </div>
      <Charts range={range} clustered={node.clustered} failovers={overview?.failovers ?? []} />
      {node.clustered && overview && <Nodes nodes={overview.nodes} thisNode={node.name} />}
      {overview && <Persistence nodes={overview.nodes} />}
      <Commands node={node} />
      {overview && <Users usPerS={overview.userUsPerS} />}
    </>
  );
}
