import { useState } from "react";
import { bytes } from "../../format";
import { Dialog } from "../../parts/Dialog";
import css from "../../parts/Dialog.module.css";
import { usePlace } from "./place";
import { Tally, useTally } from "./Tally";
import { exportKeys, type Selection } from "./transfer";

/** The default of --http-body-max, less what Base64 adds. */
const IMPORTED_BYTES_MAX = 7.4 * 2 ** 20;
/** Time for the browser to begin a download. */
const DOWNLOAD_MS = 60_000;

type Props = { selection: Selection; what: string };

/** A button that saves some keys as a file. */
export function Export(props: Props) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button type="button" onClick={() => setOpen(true)}>
        {"name" in props.selection ? "Export key…" : "Export…"}
      </button>
      {isOpen && <ExportDialog {...props} close={() => setOpen(false)} />}
    </>
  );
}

function ExportDialog({ selection, what, close }: Props & { close: () => void }) {
  const [{ db }] = usePlace();
  const [counts, follow] = useTally();
  const [longest, setLongest] = useState(0);

  const start = async () => {
    const parts: Blob[] = [];
    const sum = await follow(exportKeys(db, selection, (part) => parts.push(part)));
    if (!sum?.done) return;
    setLongest(parts.reduce((most, { size }) => Math.max(most, size), 0));
    download(new Blob(parts), `keys-db${db ?? 0}-${new Date().toISOString().slice(0, 10)}.jsonl`);
  };
  return (
    <Dialog title={`Export ${what}`} close={close}>
      <p>The file has the name, value and time to live of each key. You can import it into any database.</p>
      {counts && <Tally counts={counts} verb="Exported" why="vanished meanwhile" />}
      {longest > IMPORTED_BYTES_MAX && (
        <p className="warn">
          One key takes {bytes(longest)}. To import it, a node may need a larger <code>--http-body-max</code>.
        </p>
      )}
      <div className={css.actions}>
        <button type="button" onClick={close}>
          {counts && !counts.isRunning ? "Close" : "Cancel"}
        </button>
        {(!counts || counts.problem) && (
          <button type="button" className="main" onClick={start}>
            Download
          </button>
        )}
      </div>
    </Dialog>
  );
}

function download(file: Blob, name: string) {
  const href = URL.createObjectURL(file);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
}
