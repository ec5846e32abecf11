// The export format is JSON Lines, one line per key:
//
//     {"key":"greeting","ttlMs":60000,"value":"hello"}
//     {"key":{"base64":"/wA="},"dump":"AQEBYQkA…"}
//
// Collections are stored as DUMP payloads, which preserve consumer groups and hash field TTLs. Strings are not,
// because DUMP omits the flags that HTTP and memcached clients use to identify a value's format.
import { type Bytes, bytesOf, textOf } from "./bytes";

/** One key. Without `ttlMs` it never expires. */
export type Entry = { key: Bytes; ttlMs?: number } & ({ value: Bytes; flags?: number } | { dump: Bytes });

export function lineOf(entry: Entry): string {
  const content =
    "dump" in entry
      ? { dump: btoa(entry.dump) }
      : { flags: entry.flags || undefined, value: encodeBytes(entry.value) };
  return `${JSON.stringify({ key: encodeBytes(entry.key), ttlMs: entry.ttlMs, ...content })}\n`;
}

/** Streams the entries of a file. Throws at the first invalid line. */
export async function* entriesOf(file: Blob): AsyncGenerator<Entry> {
  let number = 0;
  for await (const line of linesOf(file)) {
    number += 1;
    if (!line.trim()) continue;
    const entry = entryOf(line);
    if (!entry) throw new Error(`Line ${number} is not an exported key. Choose a file created by Export.`);
    yield entry;
  }
}

async function* linesOf(file: Blob): AsyncGenerator<string> {
  const reader = file.stream().pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = chunk.value.split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    yield* lines;
  }
  yield rest;
}

function entryOf(line: string): Entry | null {
  try {
    const { key, ttlMs, flags, value, dump } = JSON.parse(line);
    if (!isAtLeast(ttlMs ?? 1, 1) || !isAtLeast(flags ?? 0, 0)) return null;
    const content = typeof dump === "string" ? { dump: atob(dump) } : { flags, value: decodeBytes(value) };
    return { key: decodeBytes(key), ttlMs, ...content };
  } catch {
    return null;
  }
}

const isAtLeast = (number: number, min: number) => Number.isInteger(number) && number >= min;
const encodeBytes = (bytes: Bytes) => textOf(bytes) ?? { base64: btoa(bytes) };
const decodeBytes = (json: string | { base64: string }) =>
  typeof json === "string" ? bytesOf(json) : atob(json.base64);
