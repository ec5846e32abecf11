import { expect, test } from "vitest";
import { bytesOf, escaped, labelOf, nameOf, textOf, unescaped } from "./bytes";
import { fieldsOf, linesOf } from "./collections";
import { type Entry, entriesOf, lineOf } from "./file";
import { foldersTo, patternOf, patternOfFolder } from "./pattern";
import { hexOf, layJson } from "./value";

test("text without wildcards finds what contains it", () => {
  expect(["user", "user:*", "a?c"].map(patternOf)).toEqual(["*user*", "user:*", "a?c"]);
});

test("deleting a folder never matches other keys", () => {
  expect(patternOfFolder("a*b:[1]:")).toBe("a\\*b:\\[1\\]:*");
});

test("a folder is opened with all that are around it", () => {
  expect(foldersTo("a:b:", ":")).toEqual(["a:", "a:b:"]);
  expect(foldersTo("", ":")).toEqual([]);
});

test("JSON is laid out without touching its values", () => {
  const compact = '{"id":12345678901234567890,"a":[],"b":[1,{"c":"x, y: {z}"}]}';
  const pretty = layJson(compact, 2);
  expect(pretty).toBe(
    '{\n  "id": 12345678901234567890,\n  "a": [],\n  "b": [\n    1,\n    {\n      "c": "x, y: {z}"\n    }\n  ]\n}',
  );
  expect(layJson(pretty ?? "", 0)).toBe(compact);
  expect(layJson("{broken", 2)).toBeNull();
  expect(layJson("42", 2)).toBeNull();
});

test("bytes that are no text are shown in hex", () => {
  const bytes = new Uint8Array([0xff, 0x00, 0x41]);
  expect(textOf("\xff\0A")).toBeNull();
  expect(hexOf(bytes)).toMatch(/^000000 {2}ff 00 41 +··A$/);
});

const PIECES = [
  "",
  "\\",
  "x41",
  "x",
  '"',
  " ",
  "=",
  "\n",
  "\r",
  "\0",
  "\xff",
  "\xc3",
  "\xa4",
  "\xed\xa0\x80",
  "\xef\xbb\xbf",
];
const ODD = PIECES.flatMap((a) => PIECES.flatMap((b) => PIECES.map((c) => a + b + c)));

test("any bytes come back from what the page shows", () => {
  expect(ODD.map((bytes) => nameOf(labelOf(bytes)))).toEqual(ODD);
  expect(ODD.map((bytes) => unescaped(escaped(bytes)))).toEqual(ODD);
  expect(fieldsOf(linesOf([...ODD, ...ODD]))).toEqual([...ODD, ...ODD]);
});

test("only what does not print is escaped", () => {
  const names = [bytesOf("größe:🚲"), "App\\User", "a\xff\n", ""];
  expect(names.map(labelOf)).toEqual(["größe:🚲", "App\\User", "a\\xff\\x0a", '""']);
});

test("an escaped byte is never a wildcard", () => {
  expect(patternOf("\\xff\\x2a")).toBe("*\xff\\**");
});

async function read(...pieces: string[]) {
  const entries = [];
  for await (const entry of entriesOf(new Blob(pieces))) entries.push(entry);
  return entries;
}

test("any key comes back from a file, wherever its pieces end", async () => {
  const entries = ODD.map(
    (key, i): Entry => (i % 2 ? { key, value: key, flags: i } : { key, ttlMs: 5, dump: key }),
  );
  const text = entries.map(lineOf).join("");
  expect(await read(text.slice(0, 5), text.slice(5, 999), text.slice(999))).toEqual(entries);
});

test.each([
  "null",
  "[]",
  '{"key":"a"',
  '{"key":"a"}',
  '{"key":1,"value":""}',
  '{"key":"a","value":"","ttlMs":0}',
])("the line %s is refused with its number", (line) =>
  expect(read('{"key":"a","value":""}\r\n\n', line)).rejects.toThrow("Line 3 "),
);
