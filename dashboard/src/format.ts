// Numbers as people read them: three significant digits and a unit, separated by a narrow no-break space.

const SPACE = "\u202f";

/** Divides by `step` until the number is short, and names the unit it arrives at. */
function scaled(value: number, step: number, units: string[]): string {
  let unit = 0;
  // 999.5 would be written as 1000, so it already takes the next unit.
  while (Math.abs(value) >= (step === 1000 ? 999.5 : 1023.5) && unit < units.length - 1) {
    value /= step;
    unit += 1;
  }
  const size = Math.abs(value);
  // Always as many digits, so that a live figure does not change its width. Parts of the smallest unit matter little.
  const decimals =
    unit > 0 ? (size >= 99.95 ? 0 : size >= 9.995 ? 1 : 2) : size < 9.95 && size % 1 !== 0 ? 1 : 0;
  const name = units[unit];
  return value.toFixed(decimals) + (name && !name.startsWith("/") ? SPACE : "") + name;
}

export const count = (value: number) => scaled(Math.round(value), 1000, ["", "k", "M", "G", "T"]);
export const rate = (value: number) => scaled(Math.round(value), 1000, ["/s", "k/s", "M/s", "G/s"]);
export const bytes = (value: number) => scaled(value, 1024, ["B", "KiB", "MiB", "GiB", "TiB"]);
export const byteRate = (value: number) => scaled(value, 1024, ["B/s", "KiB/s", "MiB/s", "GiB/s"]);
export const micros = (value: number) => scaled(value, 1000, ["µs", "ms", "s"]);

/** Without zeros that say nothing, for the marks of an axis. */
export const shortened = (text: string) => text.replace(/\.0+(?!\d)/, "");

/** Every digit, in groups of three: for numbers that somebody will compare or act on. */
export const exact = (value: number) => value.toLocaleString("en-US").replaceAll(",", SPACE);

export function percent(share: number): string {
  const value = share * 100;
  // 99.97 % must not read as 100 %.
  const text = value >= 99.95 && value < 100 ? "99.9" : value.toFixed(value === 0 || value >= 100 ? 0 : 1);
  return `${text}${SPACE}%`;
}

const SPANS: [string, number][] = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["min", 60_000],
  ["s", 1000],
];

/** The two largest units of a span of time: `3 d 4 h`, `12 s`, `340 ms`. */
export function span(ms: number): string {
  const first = SPANS.findIndex(([, unitMs]) => ms >= unitMs);
  if (first < 0) return `${Math.max(0, Math.round(ms))}${SPACE}ms`;
  const [unit, unitMs] = SPANS[first];
  const whole = Math.floor(ms / unitMs);
  const next = SPANS[first + 1];
  const rest = next ? Math.floor((ms % unitMs) / next[1]) : 0;
  return `${whole}${SPACE}${unit}${rest ? ` ${rest}${SPACE}${next[0]}` : ""}`;
}

export const clock = (ms: number) => new Date(ms).toLocaleTimeString("en-GB");

/** What stands before a time that is not of today: `24 Dec, `. */
export function dayOf(ms: number): string {
  const date = new Date(ms);
  if (date.toDateString() === new Date().toDateString()) return "";
  return `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })}, `;
}

const UNIT_MS: Record<string, number> = {
  ms: 1,
  s: 1000,
  m: 60_000,
  min: 60_000,
  h: 3_600_000,
  d: 86_400_000,
};

/** Reads what people write for a span of time: `90`, `90 s`, `1.5h`, `1 d 4 h`. A bare number is seconds. Null if it is none. */
export function spanMs(text: string): number | null {
  const parts = [...text.trim().matchAll(/(\d+(?:\.\d+)?)\s*([a-z]*)\s*/gy)];
  const read = parts.reduce((length, [part]) => length + part.length, 0);
  if (parts.length === 0 || read !== text.trim().length) return null;
  let sum = 0;
  for (const [, number, unit] of parts) {
    const unitMs = UNIT_MS[unit || "s"];
    if (!unitMs) return null;
    sum += Number(number) * unitMs;
  }
  return Math.round(sum);
}
