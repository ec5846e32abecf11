import type { NodeInfo, Overview, Sample } from "../api";
import { useLive } from "../live";
import { Choice } from "../parts/Choice";
import { Copies } from "../parts/Copies";
import { Notice } from "../parts/Notice";
import { TimeRange } from "../parts/TimeRange";
import { ViewLink } from "../parts/ViewLink";
import { useRange } from "../range";
import { useNode, useOverview } from "../shell/node";
import { useView } from "../view";
import { Alerts } from "./dashboard/Alerts";
import { Charts } from "./dashboard/Charts";
import { Commands } from "./dashboard/Commands";
import { Connect } from "./dashboard/Connect";
import css from "./dashboard/Dashboard.module.css";
import { Nodes } from "./dashboard/Nodes";

/** Tools ask a new node how it is. Only steady commands without keys, as for pub/sub, count as use. */
const FRESH_BUSY_SECONDS_MAX = 30;

const isFresh = (samples: Sample[]) =>
  samples.length > 0 &&
  samples.every(({ items, hits, misses }) => items + hits + misses === 0) &&
  samples.filter(({ ops, connections }) => ops > 0 && connections > 0).length <= FRESH_BUSY_SECONDS_MAX;

export function Dashboard() {
  const [view] = useView();
  const { data: node, error } = useNode();
  const overview = useOverview();
  const samples = useLive((live) => (node?.clustered ? live.cluster : live.node));
  const lost = useLive((live) => live.state === "lost");
  // The page waits for all that decides its layout, so that nothing moves later.
  if (!node || overview?.readMs === 0 || (samples.length === 0 && !lost)) return <Notice error={error} />;

  const fresh = isFresh(samples) && !node.databaseItems.some(Boolean);
  const connect = view.tab ? view.tab === "connect" : fresh && !view.at && !view.last;
  return (
    <>
      <div className={css.health}>
        {overview?.data && <Health {...overview.data} />}
        <Alerts />
        {!connect && <ViewLink change={{ tab: "connect" }}>Connect a client</ViewLink>}
      </div>
      {connect ? <Connect fresh={fresh && !view.tab} /> : <Figures node={node} overview={overview?.data} />}
    </>
  );
}

function Health({ nodes, copies }: Overview) {
  const gone = useLive((live) => live.gone);
  if (gone) return <p className="bad">The state of the cluster is unknown.</p>;
  return (
    <p>
      <strong>
        {nodes.filter(({ isDown }) => !isDown).length} of {nodes.length} nodes up.
      </strong>{" "}
      <Copies copies={copies} />
    </p>
  );
}

/** The totals of all nodes, then the nodes, then the commands of this one. */
function Figures({ node, overview }: { node: NodeInfo; overview: Overview | undefined }) {
  const [view, setView] = useView();
  const scope = node.clustered && view.tab !== "node" ? "cluster" : "node";
  const range = useRange(scope);
  const uncounted = overview?.nodes.filter(({ isDown, latest }) => !isDown && !latest).length;
  return (
    <>
      <div className={css.head}>
        {node.clustered && (
          <Choice
            label="Figures of"
            value={scope === "node" ? "node" : "charts"}
            choices={[
              ["charts", uncounted ? `All nodes but ${uncounted}` : "All nodes"],
              ["node", "This node"],
            ]}
            choose={(tab) => setView({ tab })}
          />
        )}
        <TimeRange range={range} />
      </div>
      <Charts range={range} clustered={node.clustered} />
      {overview && <Nodes nodes={overview.nodes} own={node.name} />}
      <Commands node={node} />
    </>
  );
}
