// What can be done to a node of a cluster, and what follows from it.
import type { ClusterNode, Topology } from "../../api";

export const OPERATION_NAMES = { failover: "Fail over", leave: "Remove", stay: "Keep", forget: "Forget" };
export type Operation = keyof typeof OPERATION_NAMES;

export function operationsFor({ state, primaries }: ClusterNode): Operation[] {
  if (state === "down") return ["forget"];
  if (state === "leaving") return ["stay"];
  return primaries > 0 ? ["failover", "leave"] : ["leave"];
}

export function effectOf(operation: Operation, node: ClusterNode, topology: Topology): string {
  switch (operation) {
    case "failover":
      return "Replicas on other nodes are promoted for its slots. It stays a replica. If primaries are spread, the slots fail back after a minute.";
    case "leave":
      return `${replicasWithout(node, topology)} The node then stops. It is rejected, even after a restart, until you run “velodrome cluster stay ${node.name}”.`;
    case "stay":
      return "Cancels the removal. The node stays in the cluster, and its primaries and replicas migrate back.";
    case "forget":
      return `The cluster drops the node. ${replicasWithout(node, topology)} If it comes back, it must rejoin.`;
  }
}

function replicasWithout(node: ClusterNode, { nodes, copies: { wanted } }: Topology): string {
  const remaining = nodes.filter(({ name, state }) => name !== node.name && state !== "leaving").length;
  if (remaining >= wanted) return "Other nodes take over its primaries and replicas.";
  return `No other node can take its replicas, so every key has only ${remaining} of ${wanted} until you add a node.`;
}
