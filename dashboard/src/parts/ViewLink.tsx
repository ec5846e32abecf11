import { Link } from "@tanstack/react-router";
import type { ReactNode } from "react";
import type { View } from "../view";

/** A link to the same page with another view. */
export function ViewLink({ change, children }: { change: View; children: ReactNode }) {
  return (
    <Link to="." search={(view: View) => ({ ...view, ...change })} activeOptions={{ exact: true }}>
      {children}
    </Link>
  );
}
