import type { ReactNode } from "react";

/** An entry in the list of a key's properties. */
export function Property({ name, children }: { name: string; children: ReactNode }) {
  return (
    <div>
      <dt>{name}</dt>
      <dd>{children}</dd>
    </div>
  );
}
