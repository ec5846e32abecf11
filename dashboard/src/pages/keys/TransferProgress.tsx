import { useEffect, useRef, useState } from "react";
import { errorMessage } from "../../http";
import { labelOf } from "./bytes";
import css from "./Keys.module.css";
import { pluralise } from "./plural";
import type { Outcome } from "./transfer";

/** Maximum number of failed keys that are listed with their error. */
const REASONS_MAX = 20;

type Counts = {
  isRunning: boolean;
  done: number;
  skipped: number;
  failed: number;
  reasons: string[];
  failure?: string;
};

/** Runs an export or import and counts its keys. Aborts when the component unmounts. */
export function useTransferProgress() {
  const [counts, setCounts] = useState<Counts>();
  const controller = useRef<AbortController>(null);
  useEffect(() => () => controller.current?.abort(), []);

  /** Returns the counts if the transfer completes. */
  const track = async (transfer: AsyncIterable<Outcome[]>) => {
    controller.current = new AbortController();
    const totals: Counts = { isRunning: true, done: 0, skipped: 0, failed: 0, reasons: [] };
    setCounts({ ...totals });
    try {
      for await (const outcomes of transfer) {
        controller.current.signal.throwIfAborted();
        for (const { key, result } of outcomes) {
          totals[result instanceof Error ? "failed" : result] += 1;
          if (result instanceof Error && totals.failed <= REASONS_MAX)
            totals.reasons.push(`${labelOf(key)}: ${result.message}`);
        }
        setCounts({ ...totals });
      }
      setCounts({ ...totals, isRunning: false });
      return totals;
    } catch (error) {
      setCounts({ ...totals, isRunning: false, failure: errorMessage(error) });
    }
  };
  return [counts, track] as const;
}

/** Progress of an export or import. `verb` describes transferred keys, and `skipReason` skipped ones. */
export function TransferProgress({
  counts,
  verb,
  skipReason,
}: {
  counts: Counts;
  verb: string;
  skipReason: string;
}) {
  const { isRunning, done, skipped, failed, reasons, failure } = counts;
  return (
    <>
      <p aria-live="polite">
        {failure ? "Stopped after" : verb} {pluralise(done)}
        {isRunning ? " so far." : "."}
        {skipped > 0 && ` Skipped ${pluralise(skipped)} that ${skipReason}.`}
        {failed > 0 && <span className="bad"> {pluralise(failed)} failed:</span>}
      </p>
      {failed > 0 && (
        <pre className={css.reasons} tabIndex={0}>
          {reasons.join("\n")}
        </pre>
      )}
      {failure && (
        <p role="alert" className="bad">
          {failure}
        </p>
      )}
    </>
  );
}
