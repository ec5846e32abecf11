import { useState } from "react";

type Props = {
  label: string;
  value: string | undefined;
  change: (text: string) => void;
  className?: string;
  hint?: string;
};

/**
 * The page's search field, which `/` focuses. Its value is stored in the URL, which updates asynchronously, so the
 * field uses local state while it has focus.
 */
export function SearchBox({ label, value = "", change, className, hint }: Props) {
  const [typed, setTyped] = useState<string>();
  return (
    <input
      data-search
      type="search"
      className={className}
      placeholder={label}
      aria-label={label}
      title={hint}
      value={typed ?? value}
      onFocus={() => setTyped(value)}
      onBlur={() => setTyped(undefined)}
      onChange={(event) => {
        setTyped(event.target.value);
        change(event.target.value);
      }}
    />
  );
}
