import { useState } from "react";
import { type Bytes, escaped, textOf } from "./bytes";
import css from "./KeyDetails.module.css";

const FEEDBACK_MS = 1500;

/** Copies to the clipboard: text verbatim, binary data escaped. */
export function CopyBytes({ what, bytes }: { what: string; bytes: Bytes }) {
  const [outcome, setOutcome] = useState<string>();
  const click = async () => {
    const text = bytes.includes("\0") ? null : textOf(bytes);
    setOutcome((await copy(text ?? escaped(bytes))) ? "Copied" : "Failed");
    setTimeout(() => setOutcome(undefined), FEEDBACK_MS);
  };
  return (
    <button type="button" className={css.copy} aria-label={`Copy ${what}`} onClick={click}>
      <span aria-live="polite">{outcome ?? "Copy"}</span>
    </button>
  );
}

async function copy(text: string): Promise<boolean> {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    // `navigator.clipboard` exists only in secure contexts (HTTPS or localhost).
    const fill = (event: ClipboardEvent) => {
      event.clipboardData?.setData("text/plain", text);
      event.preventDefault();
    };
    document.addEventListener("copy", fill);
    const isCopied = document.execCommand("copy");
    document.removeEventListener("copy", fill);
    return isCopied;
  }
}
