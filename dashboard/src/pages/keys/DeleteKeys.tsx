import { useCallback, useEffect, useRef, useState } from "react";
import type { KeysDeleted } from "../../api";
import { bytes, exact } from "../../format";
import { problemText, send } from "../../http";
import { Dialog } from "../../parts/Dialog";
import dialogCss from "../../parts/Dialog.module.css";
import { refreshAll } from "../../resource";
import { useView } from "../../view";
import type { Bytes } from "./bytes";
import { route } from "./database";

type Step = "counting" | "ready" | "deleting" | "done" | "failed";
type Sum = { keys: number; bytes: number };

/** Deletes all keys of a pattern: first a dry run that counts them, then in parts that can be stopped. */
export function DeleteKeys({ pattern, what, close }: { pattern: Bytes; what: string; close: () => void }) {
  const [{ db }] = useView();
  const [step, setStep] = useState<Step>("counting");
  const [found, setFound] = useState<Sum>({ keys: 0, bytes: 0 });
  const [deleted, setDeleted] = useState<Sum>({ keys: 0, bytes: 0 });
  const [problem, setProblem] = useState("");
  const stop = useRef<AbortController>(null);

  const run = useCallback(
    async (dryRun: boolean, report: (sum: Sum) => void, next: Step) => {
      const control = new AbortController();
      stop.current = control;
      const sum = { keys: 0, bytes: 0 };
      let cursor: string | null | undefined;
      try {
        do {
          const body = { pattern: btoa(pattern), dryRun, ...(cursor && { cursor }) };
          const part = await send<KeysDeleted>("POST", route("/keys/delete", db), body, {}, control.signal);
          sum.keys += dryRun ? part.matched : part.deleted;
          sum.bytes += part.bytes;
          report({ ...sum });
          cursor = part.cursor;
        } while (cursor && !control.signal.aborted);
        if (!control.signal.aborted) setStep(next);
      } catch (error) {
        if (control.signal.aborted) return;
        setProblem(problemText(error));
        setStep("failed");
      }
    },
    [pattern, db],
  );
  useEffect(() => {
    run(true, setFound, "ready");
    return () => stop.current?.abort();
  }, [run]);

  const leave = () => {
    stop.current?.abort();
    if (deleted.keys > 0) refreshAll("/keys/tree");
    close();
  };
  const sumOf = ({ keys, bytes: size }: Sum) => `${exact(keys)} keys, ${bytes(size)}`;
  return (
    <Dialog title={`Delete ${what}`} close={leave}>
      <p aria-live="polite">
        {step === "counting" && `Counting: ${sumOf(found)} so far. Nothing is deleted yet.`}
        {step === "ready" &&
          (found.keys ? `This deletes ${sumOf(found)}. It cannot be undone.` : "No key matches.")}
        {step === "deleting" && `Deleted ${sumOf(deleted)} of ${exact(found.keys)} keys.`}
        {step === "done" && `Deleted ${sumOf(deleted)}.`}
        {step === "failed" &&
          `${problem} ${deleted.keys ? `${sumOf(deleted)} are gone.` : "Nothing was deleted."}`}
      </p>
      <progress
        aria-label="Progress"
        max={Math.max(found.keys, 1)}
        value={step === "done" ? Math.max(found.keys, 1) : deleted.keys}
        style={{ width: "100%", visibility: step === "deleting" || step === "done" ? "visible" : "hidden" }}
      />
      <div className={dialogCss.actions}>
        <button type="button" onClick={leave}>
          {step === "deleting" ? "Stop" : step === "done" || step === "failed" ? "Close" : "Cancel"}
        </button>
        {(step === "counting" || step === "ready") && (
          <button
            type="button"
            className="danger"
            disabled={step !== "ready" || found.keys === 0}
            onClick={() => {
              setStep("deleting");
              run(false, setDeleted, "done");
            }}
          >
            Delete {step === "ready" && found.keys ? `${exact(found.keys)} keys` : ""}
          </button>
        )}
      </div>
    </Dialog>
  );
}
