import { useState } from "react";
import { Dialog } from "../../components/Dialog";
import css from "../../components/Dialog.module.css";
import { bytes } from "../../format";
import { TransferProgress, useTransferProgress } from "./TransferProgress";
import { exportKeys, type Selection } from "./transfer";
import { useKeysView } from "./view";

/** The default of --http-body-max, minus the Base64 overhead. */
const IMPORTED_BYTES_MAX = 7.4 * 2 ** 20;
/** How long the object URL stays valid, so that the browser can start the download. */
const DOWNLOAD_MS = 60_000;

type Props = { selection: Selection; what: string };

/** A button that exports the selected keys to a file. */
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
  const [{ db }] = useKeysView();
  const [counts, track] = useTransferProgress();
  const [longest, setLongest] = useState(0);

  const start = async () => {
    const chunks: Blob[] = [];
    const totals = await track(exportKeys(db, selection, (chunk) => chunks.push(chunk)));
    if (!totals?.done) return;
    setLongest(chunks.reduce((max, { size }) => Math.max(max, size), 0));
    download(new Blob(chunks), `keys-db${db ?? 0}-${new Date().toISOString().slice(0, 10)}.jsonl`);
  };
  return (
    <Dialog title={`Export ${what}`} close={close}>
      <p>The file contains each key's name, value and TTL. You can import it into any database.</p>
      {counts && <TransferProgress counts={counts} verb="Exported" skipReason="no longer existed" />}
      {longest > IMPORTED_BYTES_MAX && (
        <p className="warn">
          One key takes {bytes(longest)}. To import it, a node may need a larger <code>--http-body-max</code>.
        </p>
      )}
      <div className={css.actions}>
        <button type="button" onClick={close}>
          {counts && !counts.isRunning ? "Close" : "Cancel"}
        </button>
        {(!counts || counts.failure) && (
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
