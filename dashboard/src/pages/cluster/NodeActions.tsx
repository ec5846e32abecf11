import type { ClusterNode } from "../../api";
import { Action } from "../../components/Action";
import { get, send } from "../../http";
import { refreshAll } from "../../resource";
import { confirm } from "../../shell/Confirmation";

const OPERATIONS = {
  failover: {
    name: "Fail over",
    text: "Replicas on other nodes are promoted for its slots. It stays a replica. If primaries are spread, the slots fail back after a minute.",
  },
  leave: {
    name: "Remove",
    text: "Its primaries and replicas migrate to the other nodes, then it leaves the cluster. Stop it once it is no longer listed.",
  },
  stay: {
    name: "Keep",
    text: "Cancels the removal. The node stays in the cluster, and its primaries and replicas migrate back.",
  },
  forget: {
    name: "Forget",
    text: "The cluster drops the node and rebuilds its replicas on other nodes. If it comes back, it must rejoin.",
  },
};

function operationsFor({ state, primaries }: ClusterNode): (keyof typeof OPERATIONS)[] {
  if (state === "down") return ["forget"];
  if (state === "leaving") return ["stay"];
  return primaries > 0 ? ["failover", "leave"] : ["leave"];
}

/** The buttons that change a node's membership. Each asks first, with the server's warnings. */
export function NodeActions({ node }: { node: ClusterNode }) {
  const confirmAndRun = async (operation: keyof typeof OPERATIONS) => {
    const { name, text } = OPERATIONS[operation];
    const path = `/cluster/nodes/${encodeURIComponent(node.name)}/${operation}`;
    const { message } = await get<{ message: string }>(path);
    const lines = [text, ...message.split("\n").filter(Boolean)].map((line) => (
      <p
        key={line}
        className={line !== text && (operation === "forget" || line.startsWith("warning")) ? "warn" : ""}
      >
        {line[0].toUpperCase() + line.slice(1).replace(/\.?$/, ".")}
      </p>
    ));
    if (!(await confirm({ title: `${name}: node ${node.name}`, text: lines, action: name }))) return;
    await send("POST", path);
    await refreshAll("/cluster/");
  };
  return operationsFor(node).map((operation) => (
    <Action
      key={operation}
      needs="admin"
      run={() => confirmAndRun(operation)}
      label={`${OPERATIONS[operation].name} ${node.name}`}
    >
      {OPERATIONS[operation].name}…
    </Action>
  ));
}
