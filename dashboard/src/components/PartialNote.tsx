import { percent } from "../format";
import { downText, useNode, useOverview } from "../shell/node";
import css from "./Notice.module.css";

const SLOT_COUNT = 16_384;

/** Says that a list lacks the `what` of nodes that are down. */
export function MissingNodes({ what }: { what: string }) {
  const down = useNode().data?.nodesDown ?? [];
  const whose = down.length === 1 ? "its" : "their";
  return down.length > 0 && <Note text={`${downText(down)} This list lacks ${whose} ${what}.`} />;
}

/** Says that a list may lack the keys of slots that no node serves. */
export function MissingSlots() {
  const slots = useOverview().data?.unservedSlots ?? 0;
  const text = `${percent(slots / SLOT_COUNT)} of the keys are not served. This list may lack them.`;
  return slots > 0 && <Note text={text} />;
}

/** It overlays the page, so that nothing moves. */
function Note({ text }: { text: string }) {
  return (
    <p className={css.partial} role="status">
      {text}
    </p>
  );
}
