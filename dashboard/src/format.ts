// Human-readable numbers: three significant digits and a unit, separated by a narrow no-break space.

const SPACE = "\u202f";

/** Scales `value` by powers of `step` and appends the matching unit. */
function scaled(value: number, step: number, units: string[]): string {
  let unit = 0;
  // 999.5 would round to 1000, so it uses the next unit.
  while (Math.abs(value) >= (step === 1000 ? 999.5 : 1023.5) && unit < units.length - 1) {
    value /= step;
    unit += 1;
  }
  const magnitude = Math.abs(value);
  // A fixed digit count keeps live values from changing width. Fractions of the smallest unit matter little.
  const decimals =
    unit > 0
      ? magnitude >= 99.95
        ? 0
        : magnitude >= 9.995
          ? 1
          : 2
      : magnitude < 9.95 && magnitude % 1 !== 0
        ? 1
        : 0;
  const name = units[unit];
  return value.toFixed(decimals) + (name && !name.startsWith("/") ? SPACE : "") + name;
}

export const count = (value: number) => scaled(Math.round(value), 1000, ["", "k", "M", "G", "T"]);
export const rate = (value: number) => scaled(Math.round(value), 1000, ["/s", "k/s", "M/s", "G/s"]);
export const bytes = (value: number) => scaled(value, 1024, ["B", "KiB", "MiB", "GiB", "TiB"]);
export const byteRate = (value: number) => scaled(value, 1024, ["B/s", "KiB/s", "MiB/s", "GiB/s"]);
export const micros = (value: number) => scaled(value, 1000, ["µs", "ms", "s"]);

/** Drops an all-zero fraction, for axis labels. */
export const trimZeros = (text: string) => text.replace(/\.0+(?!\d)/, "");

/** The unrounded value with thousands separators, for numbers that the user compares or acts on. */
export const exact = (value: number) => value.toLocaleString("en-US").replaceAll(",", SPACE);

export function percent(ratio: number): string {
  const value = ratio * 100;
  // 99.97 % must not be shown as 100 %.
  const text = value >= 99.95 && value < 100 ? "99.9" : value.toFixed(value === 0 || value >= 100 ? 0 : 1);
  return `${text}${SPACE}%`;
}

const DURATION_UNITS: [string, number][] = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["min", 60_000],
  ["s", 1000],
];

/** Formats a duration with its two largest units: `3 d 4 h`, `12 s`, `340 ms`. */
export function duration(ms: number): string {
  const first = DURATION_UNITS.findIndex(([, unitMs]) => ms >= unitMs);
  if (first < 0) return `${Math.max(0, Math.round(ms))}${SPACE}ms`;
  const [unit, unitMs] = DURATION_UNITS[first];
  const whole = Math.floor(ms / unitMs);
  const next = DURATION_UNITS[first + 1];
  const rest = next ? Math.floor((ms % unitMs) / next[1]) : 0;
  return `${whole}${SPACE}${unit}${rest ? ` ${rest}${SPACE}${next[0]}` : ""}`;
}

export const clock = (ms: number) => new Date(ms).toLocaleTimeString("en-GB");

/** The date prefix for a timestamp, such as `24 Dec, `. Empty for today. */
export function dayOf(ms: number): string {
  const date = new Date(ms);
  if (date.toDateString() === new Date().toDateString()) return "";
  return `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })}, `;
}

/** Largest first. A single `M` could mean months, so only words may have capitals. */
const TYPED_UNITS: [symbol: string, word: RegExp, ms: number][] = [
  ["w", /^weeks?$/i, 604_800_000],
  ["d", /^days?$/i, 86_400_000],
  ["h", /^(hour|hr)s?$/i, 3_600_000],
  ["m", /^min(ute)?s?$/i, 60_000],
  ["s", /^sec(ond)?s?$/i, 1000],
  ["ms", /^milliseconds?$/i, 1],
];

/**
 * Parses `90 s`, `1.5h`, `2 hours` or `1 d 4 h` into milliseconds. A number by itself is seconds, and spaces may
 * separate its thousands. Null if the text is invalid or ambiguous, such as `1 h 30`.
 */
export function parseDuration(text: string): number | null {
  const full = /[a-z]/i.test(text) ? text.trim() : `${text.trim()} s`;
  const parts = [...full.matchAll(/((?:\d{1,3}(?:\s\d{3})+|\d+)(?:\.\d+)?)\s*([a-z]+)\s*/giy)];
  if (parts.map(([part]) => part).join("") !== full) return null;
  let [sumMs, previousMs] = [0, Number.POSITIVE_INFINITY];
  for (const [, number, unit] of parts) {
    const unitMs = TYPED_UNITS.find(([symbol, word]) => unit === symbol || word.test(unit))?.[2];
    if (!unitMs || unitMs >= previousMs) return null;
    sumMs += Number(number.replace(/\s/g, "")) * unitMs;
    previousMs = unitMs;
  }
  return sumMs <= Number.MAX_SAFE_INTEGER ? Math.round(sumMs) : null;
}
