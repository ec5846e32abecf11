import { type ReactNode, useEffect, useId, useRef } from "react";
import css from "./Dialog.module.css";

/** A modal dialog, open as long as it is rendered. Without `close` it cannot be dismissed. It is a form. */
export function Dialog({
  title,
  close,
  children,
}: {
  title: string;
  close?: () => void;
  children: ReactNode;
}) {
  const element = useRef<HTMLDialogElement>(null);
  const id = useId();
  useEffect(() => {
    const dialog = element.current;
    dialog?.showModal();
    return () => dialog?.close();
  }, []);
  return (
    <dialog
      ref={element}
      aria-labelledby={id}
      onCancel={(event) => {
        event.preventDefault();
        close?.();
      }}
      // A second Esc closes it regardless.
      onClose={({ currentTarget }) => !close && currentTarget.isConnected && currentTarget.showModal()}
    >
      <form className={css.body} onSubmit={(event) => event.preventDefault()}>
        <h2 id={id}>{title}</h2>
        {children}
      </form>
    </dialog>
  );
}
