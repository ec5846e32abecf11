import type { ReactNode } from "react";
import { create } from "zustand";
import { Dialog } from "../components/Dialog";
import css from "../components/Dialog.module.css";

type Prompt = { title: string; text: ReactNode; action: string };

const usePrompt = create<{ prompt?: Prompt; resolve?: (confirmed: boolean) => void }>(() => ({}));

/** Asks the user to confirm an irreversible action. `text` describes the effect, in one or more paragraphs; `action` labels the button. */
export function confirm(prompt: Prompt): Promise<boolean> {
  return new Promise((resolve) => usePrompt.setState({ prompt, resolve }));
}

export function Confirmation() {
  const { prompt, resolve } = usePrompt();
  if (!prompt) return null;
  const close = (confirmed: boolean) => {
    usePrompt.setState({ prompt: undefined, resolve: undefined });
    resolve?.(confirmed);
  };
  return (
    <Dialog title={prompt.title} close={() => close(false)}>
      <div className={Array.isArray(prompt.text) ? css.body : undefined}>{prompt.text}</div>
      <div className={css.actions}>
        <button type="button" onClick={() => close(false)}>
          Cancel
        </button>
        <button type="button" className="danger" onClick={() => close(true)}>
          {prompt.action}
        </button>
      </div>
    </Dialog>
  );
}
