import { useState } from "react";
import { Action } from "../../components/Action";
import { Dialog } from "../../components/Dialog";
import css from "../../components/Dialog.module.css";
import { usePermissionError } from "../../shell/node";
import { keysChanged } from "./database";
import { TransferProgress, useTransferProgress } from "./TransferProgress";
import { importKeys } from "./transfer";
import { useKeysView } from "./view";

/** A button that imports an export file into the selected database. */
export function Import() {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <Action needs="write" run={() => setOpen(true)}>
        Import…
      </Action>
      {isOpen && <ImportDialog close={() => setOpen(false)} />}
    </>
  );
}

function ImportDialog({ close }: { close: () => void }) {
  const [{ db }] = useKeysView();
  const [file, setFile] = useState<File>();
  const [overwrite, setOverwrite] = useState(false);
  const [counts, track] = useTransferProgress();
  const isAdmin = !usePermissionError("admin");

  const start = async () => {
    if (file) await track(importKeys(db, file, overwrite));
    keysChanged();
  };
  return (
    <Dialog title={`Import keys into database ${db ?? 0}`} close={close}>
      <p>Each key gets the TTL that remained when it was exported.</p>
      {!isAdmin && (
        <p className="warn">
          Types other than string require permission to run RESTORE, which the “admin” role has.
        </p>
      )}
      <input type="file" aria-label="Exported file" onChange={(event) => setFile(event.target.files?.[0])} />
      <label>
        <input type="checkbox" checked={overwrite} onChange={(event) => setOverwrite(event.target.checked)} />{" "}
        Overwrite existing keys
      </label>
      {counts && <TransferProgress counts={counts} verb="Imported" skipReason="already existed" />}
      <div className={css.actions}>
        <button type="button" onClick={close}>
          {counts?.isRunning ? "Stop" : counts ? "Close" : "Cancel"}
        </button>
        <Action needs="write" kind="main" run={start} disabledReason={file ? null : "Choose a file first."}>
          Import
        </Action>
      </div>
    </Dialog>
  );
}
