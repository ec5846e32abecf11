import { expect, test } from "vitest";
import type { Minute, Sample } from "./api";
import { columns, merge, pointAt, timeline } from "./history";

const sample = (second: number, ops = second) => ({ atMs: second * 1000, ops }) as Sample;

test("duplicate and late samples are deduplicated and sorted", () => {
  const merged = merge([sample(1), sample(4)], [sample(2), sample(3), sample(4, 40)]);
  expect(merged.map(({ ops }) => ops)).toEqual([1, 2, 3, 40]);
});

test("a chart's line breaks where samples are missing", () => {
  const [times, ops] = columns([sample(1), sample(2), sample(10)], [({ ops }) => ops]);
  expect(times).toEqual([1, 2, 3, 10]);
  expect(ops).toEqual([1, 2, null, 10]);
});

const minute = (end: number) => ({ peak: sample(end), seconds: 60 }) as Minute;

test("per-minute points fill in where per-second samples have aged out", () => {
  const seconds = [118, 119, 120, 121].map((second) => sample(second));
  const points = timeline([minute(59), minute(119), minute(179)], seconds);
  expect(points.map(({ ops }) => ops)).toEqual([59, 119, 120, 121]);
  expect(columns(points, [({ ops }) => ops])[1]).not.toContain(null);
});

test("a timestamp maps to its second or minute, and to nothing in a gap", () => {
  const points = timeline([minute(59), minute(119)], [sample(300.7), sample(301.7)]);
  const found = [60, 200, 300, 301, 400].map((atS) => pointAt(points, atS)?.ops);
  expect(found).toEqual([119, undefined, 300.7, 301.7, undefined]);
});
