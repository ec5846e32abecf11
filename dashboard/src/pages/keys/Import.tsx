import { useState } from "react";
import { Action } from "../../parts/Action";
import { Dialog } from "../../parts/Dialog";
import css from "../../parts/Dialog.module.css";
import { refreshAll } from "../../resource";
import { useRefusal } from "../../shell/node";
import { usePlace } from "./place";
import { Tally, useTally } from "./Tally";
import { importKeys } from "./transfer";

/** A button that stores the keys of an exported file in the open database. */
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
  const [{ db }] = usePlace();
  const [file, setFile] = useState<File>();
  const [replaces, setReplaces] = useState(false);
  const [counts, follow] = useTally();
  const isAdmin = !useRefusal("admin");

  const start = async () => {
    if (file) await follow(importKeys(db, file, replaces));
    refreshAll("/keys/tree");
  };
  return (
    <Dialog title={`Import keys into database ${db ?? 0}`} close={close}>
      <p>Each key gets the time to live that it had left when it was exported.</p>
      {!isAdmin && (
        <p className="warn">All types but strings need the right to RESTORE, which the role “admin” has.</p>
      )}
      <input type="file" aria-label="Exported file" onChange={(event) => setFile(event.target.files?.[0])} />
      <label>
        <input type="checkbox" checked={replaces} onChange={(event) => setReplaces(event.target.checked)} />{" "}
        Replace keys that exist
      </label>
      {counts && <Tally counts={counts} verb="Imported" why="already existed" />}
      <div className={css.actions}>
        <button type="button" onClick={close}>
          {counts?.isRunning ? "Stop" : counts ? "Close" : "Cancel"}
        </button>
        <Action needs="write" kind="main" run={start} refusal={file ? null : "Choose a file first."}>
          Import
        </Action>
      </div>
    </Dialog>
  );
}
