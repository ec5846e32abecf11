import { useRouterState } from "@tanstack/react-router";
import { clock } from "../format";
import { useLatest, useLive } from "../live";
import { searchOf } from "../view";
import { useNode, useOverview } from "./node";
import css from "./Shell.module.css";

const OTHERS_MAX = 5;

/** Says that the node of this page does not answer, and leads to the same view on the others. */
export function Gone() {
  const gone = useLive((live) => live.gone);
  const last = useLatest();
  const name = useNode().data?.name;
  const nodes = useOverview()?.data?.nodes ?? [];
  const { pathname, search } = useRouterState({ select: (state) => state.location });
  if (!gone) return null;
  const others = nodes.filter((node) => node.url && !node.isDown && node.name !== name);
  others.sort((a, b) => a.name.localeCompare(b.name));
  return (
    <p role="alert" className={css.gone}>
      <strong>{name ?? "The node"} does not answer.</strong>
      <span>{last && `What you see is from ${clock(last.atMs)}. `}This page keeps trying.</span>
      {others.slice(0, OTHERS_MAX).map((node) => (
        <a key={node.name} href={`${node.url}/ui${pathname}${searchOf(search)}`}>
          Open {node.name}
        </a>
      ))}
    </p>
  );
}
