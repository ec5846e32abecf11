import type { HttpError } from "../http";
import { useLive } from "../live";
import css from "./Notice.module.css";

/** Reports a failed request. If `stale` data is on screen, the notice overlays it so that nothing moves. */
export function Notice({ error, stale }: { error: HttpError | undefined; stale?: boolean }) {
  const unreachable = useLive((live) => live.unreachable);
  // The login dialog handles 401, and the banner reports an unreachable node.
  if (!error || error.status === 401 || (unreachable && stale)) return null;
  return (
    <p className={stale ? css.overlay : css.notice} role="status">
      {error.message}
      {stale && " Showing stale data."}
    </p>
  );
}
