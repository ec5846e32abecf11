import type { ClusterNode, Topology } from "../../api";
import { Action } from "../../components/Action";
import { get, send } from "../../http";
import { refreshAll } from "../../resource";
import { confirm } from "../../shell/Confirmation";
import { effectOf, OPERATION_NAMES, type Operation, operationsFor } from "./operations";

/** The buttons that change a node's membership. Each asks first, with the server's warnings. */
export function NodeActions({ node, topology }: { node: ClusterNode; topology: Topology }) {
  const confirmAndRun = async (operation: Operation) => {
    const [name, text] = [OPERATION_NAMES[operation], effectOf(operation, node, topology)];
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
      label={`${OPERATION_NAMES[operation]} ${node.name}`}
    >
      {OPERATION_NAMES[operation]}…
    </Action>
  ));
}
