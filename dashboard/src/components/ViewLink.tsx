import { Link } from "@tanstack/react-router";
import type { ReactNode } from "react";
import type { View } from "../view";

/** A link to the current page with modified URL state. */
export function ViewLink({ change, children }: { change: View; children: ReactNode }) {
  return (
    <Link to="." search={(view: View) => ({ ...view, ...change })} activeOptions={{ exact: true }}>
      {children}
    </Link>
  );
}
