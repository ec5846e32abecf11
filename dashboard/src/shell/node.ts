import type { Addresses, NodeInfo, Overview, Role } from "../api";
import { useResource, useResources } from "../resource";

const RANK: Record<Role, number> = { read: 0, write: 1, admin: 2 };

export const useNode = () => useResource<NodeInfo>("/node", 3000);

export const useAddresses = () => useResource<Addresses>("/addresses", 10_000);

/** The nodes and copies of the cluster; undefined for a node that is alone. */
export function useOverview() {
  return useResources<Overview>(useNode().data?.clustered ? ["/cluster/overview"] : [], 1000).at(0);
}

/** Says which nodes are down; empty if none is. */
export function downText(names: string[]): string {
  if (names.length === 0) return "";
  return `${names.join(", ")} ${names.length === 1 ? "is" : "are"} down.`;
}

/** Why the user may not do what needs `role`, or null if they may. */
export function useRefusal(role: Role): string | null {
  const { data } = useNode();
  if (!data || RANK[data.role] >= RANK[role]) return null;
  return `Your key has the role “${data.role}”; this needs “${role}”.`;
}
