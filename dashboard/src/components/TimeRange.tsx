import { clock, dayOf } from "../format";
import { useLive } from "../live";
import { LIVE, pinnedView, RANGE_MINUTES, type Range } from "../range";
import { useView } from "../view";
import { Choice } from "./Choice";
import css from "./TimeRange.module.css";
import { ViewLink } from "./ViewLink";

/** The time range picker, with the timestamp of the displayed metrics. */
export function TimeRange({ range }: { range: Range }) {
  const [, setView] = useView();
  const lost = useLive((live) => live.state === "lost");
  return (
    <div className={css.range}>
      <span className={range.pinnedS === null ? "dim" : undefined}>{timestampLabel(range, lost)}</span>
      {range.pinnedS === null ? (
        <ViewLink change={pinnedView(range, range.toS)}>Pin this time</ViewLink>
      ) : (
        <ViewLink change={LIVE}>Back to live</ViewLink>
      )}
      <Choice
        label="Time range"
        value={String(range.minutes)}
        choices={RANGE_MINUTES.map((minutes) => [
          String(minutes),
          minutes < 60 ? `${minutes} min` : `${minutes / 60} h`,
        ])}
        choose={(last) => setView({ last, to: undefined })}
      />
    </div>
  );
}

function timestampLabel({ at, atS }: Range, lost: boolean): string {
  if (atS === null) return at ? `${lost ? "last seen" : "now,"} ${clock(at.atMs)}` : "";
  const ms = at?.atMs ?? atS * 1000;
  if (at?.minute) return `peaks at ${dayOf(ms)}${clock(ms).slice(0, 5)}`;
  return `${at ? "at" : "no data for"} ${dayOf(ms)}${clock(ms)}`;
}
