import { useState } from "react";
import { type Bytes, escaped, textOf } from "./bytes";
import css from "./KeyDetails.module.css";

const CONFIRMED_MS = 1500;

/** A button that copies text as it is, and other bytes with escapes. */
export function CopyBytes({ what, bytes }: { what: string; bytes: Bytes }) {
  const [outcome, setOutcome] = useState<string>();
  const click = async () => {
    const text = bytes.includes("\0") ? null : textOf(bytes);
    setOutcome((await copy(text ?? escaped(bytes))) ? "Copied" : "Refused");
    setTimeout(() => setOutcome(undefined), CONFIRMED_MS);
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
    // Without TLS, only pages from localhost have `navigator.clipboard`.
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
