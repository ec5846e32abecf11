import { useEffect, useRef, useState } from "react";
import { problemText } from "../../http";
import { labelOf } from "./bytes";
import css from "./Keys.module.css";
import type { Outcome } from "./transfer";
import { counted } from "./words";

/** Keys that are named with the reason why they failed. */
const REASONS_MAX = 20;

type Counts = {
  isRunning: boolean;
  done: number;
  skipped: number;
  failed: number;
  reasons: string[];
  problem?: string;
};

/** Runs an export or import and counts its keys. It stops when the component goes. */
export function useTally() {
  const [counts, setCounts] = useState<Counts>();
  const control = useRef<AbortController>(null);
  useEffect(() => () => control.current?.abort(), []);

  /** Answers the counts if the work came to its end. */
  const follow = async (work: AsyncIterable<Outcome[]>) => {
    control.current = new AbortController();
    const sum: Counts = { isRunning: true, done: 0, skipped: 0, failed: 0, reasons: [] };
    setCounts({ ...sum });
    try {
      for await (const outcomes of work) {
        control.current.signal.throwIfAborted();
        for (const { key, result } of outcomes) {
          sum[result instanceof Error ? "failed" : result] += 1;
          if (result instanceof Error && sum.failed <= REASONS_MAX)
            sum.reasons.push(`${labelOf(key)}: ${result.message}`);
        }
        setCounts({ ...sum });
      }
      setCounts({ ...sum, isRunning: false });
      return sum;
    } catch (error) {
      setCounts({ ...sum, isRunning: false, problem: problemText(error) });
    }
  };
  return [counts, follow] as const;
}

/** How far an export or import has come. `verb` and `why` are the words for keys that were done and skipped. */
export function Tally({ counts, verb, why }: { counts: Counts; verb: string; why: string }) {
  const { isRunning, done, skipped, failed, reasons, problem } = counts;
  return (
    <>
      <p aria-live="polite">
        {problem ? "Stopped after" : verb} {counted(done)}
        {isRunning ? " so far." : "."}
        {skipped > 0 && ` Skipped ${counted(skipped)} that ${why}.`}
        {failed > 0 && <span className="bad"> {counted(failed)} failed:</span>}
      </p>
      {failed > 0 && (
        <pre className={css.reasons} tabIndex={0}>
          {reasons.join("\n")}
        </pre>
      )}
      {problem && (
        <p role="alert" className="bad">
          {problem}
        </p>
      )}
    </>
  );
}
