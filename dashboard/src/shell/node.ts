import type { Addresses, ClusterOverview, NodeInfo, Role } from "../api";
import type { Column } from "../components/Table";
import { useResource } from "../resource";

const RANK: Record<Role, number> = { read: 0, write: 1, admin: 2 };

export const useNode = () => useResource<NodeInfo>("/node", 3000);

export const useAddresses = () => useResource<Addresses>("/addresses", 10_000);

/** The nodes with their replication and persistence. A standalone node is a cluster of one. */
export const useOverview = () => useResource<ClusterOverview>("/cluster/overview", 1000);

/** A sentence that lists the nodes that are down; empty if there are none. */
export function downText(names: string[]): string {
  if (names.length === 0) return "";
  return `${names.join(", ")} ${names.length === 1 ? "is" : "are"} down.`;
}

/** The error to show if the user lacks `role`, or else null. */
export function usePermissionError(role: Role): string | null {
  const { data } = useNode();
  if (!data || RANK[data.role] >= RANK[role]) return null;
  return `This requires the “${role}” role; ${data.user} has “${data.role}”.`;
}

/** The table column that names a row's node; none on a standalone node. */
export function useNodeColumn<T extends { node: string }>(): Column<T>[] {
  return useNode().data?.clustered ? [{ name: "node", value: ({ node }) => node }] : [];
}
