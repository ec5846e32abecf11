import { type ReactNode, useState } from "react";
import type { Role } from "../api";
import { errorMessage } from "../http";
import { usePermissionError } from "../shell/node";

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

/** A button that acts on the node. If not permitted, it is disabled and its tooltip gives the reason. */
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
  const [state, setState] = useState<"idle" | "busy" | { failed: string }>("idle");
  const reason = permissionError ?? disabledReason;
  const failed = typeof state === "object" ? state.failed : null;

  const click = async () => {
    if (reason || state === "busy") return;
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
        <span role="alert" className="bad">
          {failed}{" "}
        </span>
      )}
      <button
        type={submits ? "submit" : "button"}
        className={kind}
        aria-disabled={!!reason || state === "busy"}
        aria-label={label}
        title={reason ?? undefined}
        onClick={click}
      >
        {children}
      </button>
    </>
  );
}
