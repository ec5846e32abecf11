import type { Overview } from "../api";
import { percent } from "../format";

/** How many copies the keys have on nodes that are up. */
export function Copies({ copies: { wanted, fewest, shareWithFewest } }: Pick<Overview, "copies">) {
  const whole = fewest >= wanted;
  const who =
    whole || shareWithFewest === 1 ? "Every key has" : `${percent(shareWithFewest)} of the keys have`;
  return (
    <span className={whole ? "dim" : fewest * 2 > wanted ? "warn" : "bad"}>
      {who} {Math.min(fewest, wanted)} of {wanted} {wanted === 1 ? "copy" : "copies"}.
    </span>
  );
}
