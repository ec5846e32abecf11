import type { Problem } from "../http";
import { useLive } from "../live";
import css from "./Notice.module.css";

/** Says that a reading failed. What was read before (`stale`) stays where it is, so the notice lies over the page. */
export function Notice({ error, stale }: { error: Problem | undefined; stale?: boolean }) {
  const gone = useLive((live) => live.gone);
  // The login form answers 401, and the banner speaks for a node that is gone.
  if (!error || error.status === 401 || (gone && stale)) return null;
  return (
    <p className={stale ? css.over : css.notice} role="status">
      {error.message}
      {stale && " What you see is from before."}
    </p>
  );
}
