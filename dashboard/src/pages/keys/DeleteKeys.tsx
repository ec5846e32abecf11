import { useCallback, useEffect, useRef, useState } from "react";
import type { KeysDeleted } from "../../api";
import { Dialog } from "../../components/Dialog";
import dialogCss from "../../components/Dialog.module.css";
import { bytes, exact } from "../../format";
import { errorMessage, send } from "../../http";
import { useView } from "../../view";
import type { Bytes } from "./bytes";
import { keysChanged, route } from "./database";

type Step = "counting" | "ready" | "deleting" | "done" | "failed";
type Totals = { keys: number; bytes: number };

/** Deletes all keys that match a pattern: a dry run counts them, then cancellable batches delete them. */
export function DeleteKeys({ pattern, what, close }: { pattern: Bytes; what: string; close: () => void }) {
  const [{ db }] = useView();
  const [step, setStep] = useState<Step>("counting");
  const [found, setFound] = useState<Totals>({ keys: 0, bytes: 0 });
  const [deleted, setDeleted] = useState<Totals>({ keys: 0, bytes: 0 });
  const [failure, setFailure] = useState("");
  const activeRequest = useRef<AbortController>(null);

  const run = useCallback(
    async (dryRun: boolean, report: (totals: Totals) => void, next: Step) => {
      const controller = new AbortController();
      activeRequest.current = controller;
      const totals = { keys: 0, bytes: 0 };
      let cursor: string | null | undefined;
      try {
        do {
          const body = { pattern: btoa(pattern), dryRun, ...(cursor && { cursor }) };
          const batch = await send<KeysDeleted>(
            "POST",
            route("/keys/delete", db),
            body,
            {},
            controller.signal,
          );
          totals.keys += dryRun ? batch.matched : batch.deleted;
          totals.bytes += batch.bytes;
          report({ ...totals });
          cursor = batch.cursor;
        } while (cursor && !controller.signal.aborted);
        if (!controller.signal.aborted) setStep(next);
      } catch (error) {
        if (controller.signal.aborted) return;
        const outcome = dryRun ? "" : " It is unknown how many keys the last request has deleted.";
        setFailure((earlier) => `${earlier} ${errorMessage(error)}${outcome}`);
        setStep(dryRun ? "failed" : "counting");
      }
    },
    [pattern, db],
  );
  useEffect(() => {
    if (step === "counting") run(true, setFound, "ready");
  }, [step, run]);
  useEffect(() => () => activeRequest.current?.abort(), []);

  const abortAndClose = () => {
    activeRequest.current?.abort();
    keysChanged();
    close();
  };
  const formatTotals = ({ keys, bytes: size }: Totals) => `${exact(keys)} keys, ${bytes(size)}`;
  return (
    <Dialog title={`Delete ${what}`} close={abortAndClose}>
      {failure && (
        <p role="alert" className="bad">
          {failure}
        </p>
      )}
      <p aria-live="polite">
        {step === "counting" && `Counting: ${formatTotals(found)} so far.`}
        {step === "ready" &&
          (found.keys
            ? `This deletes ${formatTotals(found)}. It cannot be undone.`
            : failure
              ? "No keys are left."
              : "No keys match.")}
        {step === "deleting" && `Deleted ${formatTotals(deleted)} of ${exact(found.keys)} keys.`}
        {step === "done" && `Deleted ${formatTotals(deleted)}.`}
      </p>
      <progress
        aria-label="Progress"
        max={Math.max(found.keys, 1)}
        value={step === "done" ? Math.max(found.keys, 1) : deleted.keys}
        style={{ width: "100%", visibility: step === "deleting" || step === "done" ? "visible" : "hidden" }}
      />
      <div className={dialogCss.actions}>
        <button type="button" onClick={abortAndClose}>
          {step === "deleting" ? "Stop" : step === "done" || step === "failed" ? "Close" : "Cancel"}
        </button>
        {(step === "counting" || step === "ready") && (
          <button
            type="button"
            className="danger"
            disabled={step !== "ready" || found.keys === 0}
            onClick={() => {
              setStep("deleting");
              setFailure("");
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
