import { useRouterState } from "@tanstack/react-router";
import { clock } from "../format";
import { useLatest, useLive } from "../live";
import { searchOf } from "../view";
import { useNode, useOverview } from "./node";
import css from "./Shell.module.css";

const LINKS_MAX = 5;

/** Reports that this page's node is unreachable, and links to the same view on other nodes. */
export function UnreachableBanner() {
  const unreachable = useLive((live) => live.unreachable);
  const last = useLatest();
  const name = useNode().data?.name;
  const nodes = useOverview().data?.nodes ?? [];
  const { pathname, search } = useRouterState({ select: (state) => state.location });
  if (!unreachable) return null;
  const others = nodes.filter((node) => node.url && !node.isDown && node.name !== name);
  others.sort((a, b) => a.name.localeCompare(b.name));
  return (
    <p role="alert" className={css.unreachable}>
      <strong>{name ?? "The node"} is not responding.</strong>
      <span>{last && `Showing data from ${clock(last.atMs)}. `}Reconnecting…</span>
      {others.slice(0, LINKS_MAX).map((node) => (
        <a key={node.name} href={`${node.url}/ui${pathname}${searchOf(search)}`}>
          Open {node.name}
        </a>
      ))}
    </p>
  );
}
