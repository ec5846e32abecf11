import { useId } from "react";

type Props = {
  label: string;
  rows: number;
  readOnly?: boolean;
  value: string;
  change: (value: string) => void;
};

/** A labelled field for a value. If it has one row, Enter submits its form. */
export function ValueField({ label, rows, readOnly, value, change }: Props) {
  const shared = { id: useId(), spellCheck: false, readOnly, value };
  return (
    <label htmlFor={shared.id}>
      {label}
      {rows === 1 ? (
        <input className="mono" {...shared} onChange={(event) => change(event.target.value)} />
      ) : (
        <textarea rows={rows} {...shared} onChange={(event) => change(event.target.value)} />
      )}
    </label>
  );
}
