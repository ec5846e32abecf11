import { type ReactNode, useRef, useState } from "react";
import type { Role } from "../api";
import { errorMessage } from "../http";
import { usePermissionError } from "../shell/node";
import css from "./Action.module.css";

type Props = {
  needs: Role;
  run: () => unknown;
  children: ReactNode;
  /** Disables the button regardless of the user's role. */
  disabledReason?: string | null;
  kind?: "main" | "danger" | "plain";
  /** Whether Enter in its form presses it. A main button does so by default. */
  submits?: boolean;
  label?: string;
};

/** A button that acts on the node. If not permitted, it is disabled, and pressing it shows the reason. */
export function Action({
  needs,
  run,
  children,
  disabledReason,
  kind,
  submits = kind === "main",
  label,
}: Props) {
  const permissionError = usePermissionError(needs);
  const [state, setState] = useState<"idle" | "busy" | "refused" | { failed: string }>("idle");
  const button = useRef<HTMLButtonElement>(null);
  const reason = permissionError ?? disabledReason;
  if (state === "refused" && !reason) setState("idle");
  const failed = typeof state === "object" ? state.failed : null;

  const click = async () => {
    if (state === "busy") return;
    if (reason) return setState("refused");
    setState("busy");
    try {
      await run();
      setState("idle");
    } catch (error) {
      setState({ failed: errorMessage(error) });
    }
  };
  return (
    <>
      {failed && (
        <span role="alert" className={css.failure}>
          {failed}{" "}
        </span>
      )}
      <button
        ref={button}
        type={submits ? "submit" : "button"}
        className={kind}
        aria-disabled={!!reason || state === "busy"}
        aria-label={label}
        title={reason ?? undefined}
        onClick={click}
      >
        {children}
      </button>
      {state === "refused" && (
        <span
          role="alert"
          popover="auto"
          className={css.reason}
          ref={(popover) => popover?.showPopover({ source: button.current ?? undefined })}
          onToggle={({ newState }) => newState === "closed" && setState("idle")}
        >
          {reason}
        </span>
      )}
    </>
  );
}
