import { expect, test } from "vitest";
import { bytes, count, duration, micros, parseDuration, percent, rate, trimZeros } from "./format";

/** Replaces narrow no-break spaces, to keep the expected values readable. */
const plain = (text: string) => text.replaceAll("\u202f", " ");

test("numbers keep three significant digits and switch units before rounding overflows", () => {
  expect([0, 7, 999, 1000, 12_345, 999_499, 999_500, 1e9].map((n) => plain(count(n)))).toEqual([
    "0",
    "7",
    "999",
    "1.00 k",
    "12.3 k",
    "999 k",
    "1.00 M",
    "1.00 G",
  ]);
  expect(plain(rate(48_211))).toBe("48.2 k/s");
  expect([0, 1023, 1024, 1.42 * 2 ** 30].map((n) => plain(bytes(n)))).toEqual([
    "0 B",
    "1023 B",
    "1.00 KiB",
    "1.42 GiB",
  ]);
  expect([0.4, 9.97, 84.2, 1500, 2_000_000].map((n) => plain(micros(n)))).toEqual([
    "0.4 µs",
    "10 µs",
    "84 µs",
    "1.50 ms",
    "2.00 s",
  ]);
});

test("axis labels drop trailing zeros", () => {
  expect([plain(trimZeros(count(50_000))), plain(trimZeros(count(1_250_000))), trimZeros("100")]).toEqual([
    "50 k",
    "1.25 M",
    "100",
  ]);
});

test("a ratio below 1 is never rounded to 100 %", () => {
  expect([0, 0.985, 0.9997, 1].map((n) => plain(percent(n)))).toEqual(["0 %", "98.5 %", "99.9 %", "100 %"]);
});

test("durations are formatted with two units, and parsed", () => {
  expect([0, 340, 90_000, 273_600_000].map((ms) => plain(duration(ms)))).toEqual([
    "0 ms",
    "340 ms",
    "1 min 30 s",
    "3 d 4 h",
  ]);
  expect(["90", "90 s", "1.5h", "1 d 4 h", "250ms"].map(parseDuration)).toEqual([
    90_000, 90_000, 5_400_000, 100_800_000, 250,
  ]);
  expect(["", "soon", "5 parsecs", "-3", "3 h later"].map(parseDuration)).toEqual([
    null,
    null,
    null,
    null,
    null,
  ]);
});

test.each([
  ["86 400", 86_400_000],
  ["86\u202f400 s", 86_400_000],
  ["2 hours", 7_200_000],
  ["1 Day 30 minutes", 88_200_000],
  ["86 40", null],
  ["86,400", null],
  ["1 h 30", null],
  ["1 s 1 s", null],
  ["2 M", null],
  ["1 constructor", null],
  ["9".repeat(20), null],
])("the duration %s is understood as it is meant, or rejected", (text, ms) =>
  expect(parseDuration(text)).toBe(ms),
);
