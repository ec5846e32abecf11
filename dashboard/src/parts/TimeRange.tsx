import { clock, dayOf } from "../format";
import { useLive } from "../live";
import { keeping, LENGTHS, NOW, type Range } from "../range";
import { useView } from "../view";
import { Choice } from "./Choice";
import css from "./TimeRange.module.css";
import { ViewLink } from "./ViewLink";

/** Chooses the range and says which moment the figures are of. */
export function TimeRange({ range }: { range: Range }) {
  const [, setView] = useView();
  const lost = useLive((live) => live.state === "lost");
  return (
    <div className={css.range}>
      <span className={range.keptS === null ? "dim" : undefined}>{momentOf(range, lost)}</span>
      {range.keptS === null ? (
        <ViewLink change={keeping(range, range.toS)}>Keep this moment</ViewLink>
      ) : (
        <ViewLink change={NOW}>Back to now</ViewLink>
      )}
      <Choice
        label="Time range"
        value={String(range.minutes)}
        choices={LENGTHS.map((minutes) => [
          String(minutes),
          minutes < 60 ? `${minutes} min` : `${minutes / 60} h`,
        ])}
        choose={(last) => setView({ last, to: undefined })}
      />
    </div>
  );
}

function momentOf({ at, atS }: Range, lost: boolean): string {
  if (atS === null) return at ? `${lost ? "last seen" : "now,"} ${clock(at.atMs)}` : "";
  const ms = at?.atMs ?? atS * 1000;
  if (at?.minute) return `peaks of ${dayOf(ms)}${clock(ms).slice(0, 5)}`;
  return `${at ? "at" : "no record of"} ${dayOf(ms)}${clock(ms)}`;
}
