import { expect, test } from "vitest";
import type { Sample } from "../../api";
import { joinArgs, splitArgs, splitCommands } from "./args";
import { replyText } from "./reply";
import { warningFor } from "./warnings";

test("a line is split like in redis-cli", () => {
  expect(splitArgs(`SET "a key" 'it\\'s' "x\\ny\\x41" plain`)).toEqual([
    "SET",
    "a key",
    "it's",
    "x\nyA",
    "plain",
  ]);
  expect(splitArgs('SET key ""')).toEqual(["SET", "key", ""]);
  expect(splitArgs('SET {"a":1}')).toBeNull();
  expect(splitArgs('a"b c" ä "\\x80"')).toEqual(["ab c", "\xc3\xa4", "\x80"]);
  expect(splitArgs("")).toEqual([]);
  expect(splitArgs('GET "open')).toBeNull();
  expect(splitArgs('GET "a"b')).toBeNull();
});

test("each line is a command, and one invalid line refuses all", () => {
  expect(splitCommands("DEL a\r\n\n  SET b 1\nGET c\n")?.map(({ args }) => args)).toEqual([
    ["DEL", "a"],
    ["SET", "b", "1"],
    ["GET", "c"],
  ]);
  expect(splitCommands("SET a 'one\nDEL b\n'")).toBeNull();
});

test("joinArgs and splitArgs round-trip", () => {
  const args = ["SET", "a key", "", 'quo"te\\', "two\nlines", "\x80\0"];
  expect(splitArgs(joinArgs(args))).toEqual(args);
});

test("replies are formatted like in redis-cli", () => {
  const bytes = (text: string) => ({ type: "bytes", base64: btoa(text) }) as const;
  expect(replyText(bytes("\xff\x00a"), [])).toBe('"\\xff\\x00a"');
  const items = [
    { type: "integer", value: 3 } as const,
    { type: "list" as const, items: [bytes("a"), bytes("b")] },
  ];
  expect(replyText({ type: "list", items }, [])).toBe('1) (integer) 3\n2) 1) "a"\n   2) "b"');
  const lines = { type: "text", value: "# Memory\r\nused:1\r\n" } as const;
  expect(replyText(lines, ["INFO", "memory"])).toBe("# Memory\nused:1");
  expect(replyText(lines, ["GET", "info"])).toBe('"# Memory\\r\\nused:1\\r\\n"');
});

test("only dangerous commands require confirmation", () => {
  const sample = { items: 5_000_000, memoryBytes: 1 << 30 } as Sample;
  expect(warningFor(["flushall"], 0, sample)).toContain("every key");
  expect(warningFor(["config", "set", "maxmemory", "1gb"], 0, sample)).toContain("maxmemory 1gb");
  expect(warningFor(["config", "get", "maxmemory"], 0, sample)).toBeNull();
  expect(warningFor(["KEYS", "*"], 0, sample)).toContain("SCAN");
  expect(warningFor(["KEYS", "*"], 0, { ...sample, items: 10 })).toBeNull();
  expect(warningFor(["GET", "a"], 0, sample)).toBeNull();
});
