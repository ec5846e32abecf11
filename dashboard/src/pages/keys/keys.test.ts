import { expect, test } from "vitest";
import { bytesOf, escaped, labelOf, nameOf, textOf, unescaped } from "./bytes";
import { fieldsOf, linesOf } from "./collections";
import { type Entry, entriesOf, lineOf } from "./file";
import { foldersTo, patternOf, patternOfFolder } from "./pattern";
import { formatJson, hexDump, parseJson } from "./value";

test("text without wildcards is a substring search", () => {
  expect(["user", "user:*", "a?c"].map(patternOf)).toEqual(["*user*", "user:*", "a?c"]);
});

test("deleting a folder never matches other keys", () => {
  expect(patternOfFolder("a*b:[1]:")).toBe("a\\*b:\\[1\\]:*");
});

test("opening a folder opens its ancestors", () => {
  expect(foldersTo("a:b:", ":")).toEqual(["a:", "a:b:"]);
  expect(foldersTo("", ":")).toEqual([]);
});

test("a JSON tree keeps large numbers and the order of names", () => {
  expect(parseJson('{"2":12345678901234567890,"1":[[],"]\\","]}').children).toEqual([
    { name: '"2"', token: "12345678901234567890" },
    {
      name: '"1"',
      token: "[",
      children: [
        { name: "0", token: "[", children: [] },
        { name: "1", token: '"]\\","' },
      ],
    },
  ]);
});

test("JSON is formatted without changing its values", () => {
  const compact = '{"id":12345678901234567890,"a":[],"b":[1,{"c":"x, y: {z}"}]}';
  const pretty = formatJson(compact, 2);
  expect(pretty).toBe(
    '{\n  "id": 12345678901234567890,\n  "a": [],\n  "b": [\n    1,\n    {\n      "c": "x, y: {z}"\n    }\n  ]\n}',
  );
  expect(formatJson(pretty ?? "", 0)).toBe(compact);
  expect(formatJson("{broken", 2)).toBeNull();
  expect(formatJson("42", 2)).toBeNull();
});

test("invalid UTF-8 is shown in hex", () => {
  const bytes = new Uint8Array([0xff, 0x00, 0x41]);
  expect(textOf("\xff\0A")).toBeNull();
  expect(hexDump(bytes)).toMatch(/^000000 {2}ff 00 41 +··A$/);
});

const FRAGMENTS = [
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
const EDGE_CASES = FRAGMENTS.flatMap((a) => FRAGMENTS.flatMap((b) => FRAGMENTS.map((c) => a + b + c)));

test("arbitrary bytes round-trip through escaping", () => {
  expect(EDGE_CASES.map((bytes) => nameOf(labelOf(bytes)))).toEqual(EDGE_CASES);
  expect(EDGE_CASES.map((bytes) => unescaped(escaped(bytes)))).toEqual(EDGE_CASES);
  expect(fieldsOf(linesOf([...EDGE_CASES, ...EDGE_CASES]))).toEqual([...EDGE_CASES, ...EDGE_CASES]);
});

test("only non-printable bytes are escaped", () => {
  const names = [bytesOf("größe:🚲"), "App\\User", "a\xff\n", ""];
  expect(names.map(labelOf)).toEqual(["größe:🚲", "App\\User", "a\\xff\\x0a", '""']);
});

test("an escaped byte is never a wildcard", () => {
  expect(patternOf("\\xff\\x2a")).toBe("*\xff\\**");
});

async function read(...chunks: string[]) {
  const entries = [];
  for await (const entry of entriesOf(new Blob(chunks))) entries.push(entry);
  return entries;
}

test("entries round-trip through a file across chunk boundaries", async () => {
  const entries = EDGE_CASES.map(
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
])("the line %s is rejected with its line number", (line) =>
  expect(read('{"key":"a","value":""}\r\n\n', line)).rejects.toThrow("Line 3 "),
);
