// The file of an export has one line of JSON for each key:
//
//     {"key":"greeting","ttlMs":60000,"value":"hello"}
//     {"key":{"base64":"/wA="},"dump":"AQEBYQkA…"}
//
// A collection is what DUMP answers, so a stream keeps its groups and a hash the deadlines of its fields. A string is not,
// because DUMP leaves out the flags by which HTTP and memcached clients know its format.
import { type Bytes, bytesOf, textOf } from "./bytes";

/** One key. Without `ttlMs` it never expires. */
export type Entry = { key: Bytes; ttlMs?: number } & ({ value: Bytes; flags?: number } | { dump: Bytes });

export function lineOf(entry: Entry): string {
  const content =
    "dump" in entry
      ? { dump: btoa(entry.dump) }
      : { flags: entry.flags || undefined, value: written(entry.value) };
  return `${JSON.stringify({ key: written(entry.key), ttlMs: entry.ttlMs, ...content })}\n`;
}

/** Reads a file piece by piece. Throws at the first line that is not a key. */
export async function* entriesOf(file: Blob): AsyncGenerator<Entry> {
  let number = 0;
  for await (const line of linesOf(file)) {
    number += 1;
    if (!line.trim()) continue;
    const entry = entryOf(line);
    if (!entry)
      throw new Error(`Line ${number} is not an exported key. Choose a file that Export has written.`);
    yield entry;
  }
}

async function* linesOf(file: Blob): AsyncGenerator<string> {
  const reader = file.stream().pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    const lines = piece.value.split("\n");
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
    const content = typeof dump === "string" ? { dump: atob(dump) } : { flags, value: read(value) };
    return { key: read(key), ttlMs, ...content };
  } catch {
    return null;
  }
}

const isAtLeast = (number: number, least: number) => Number.isInteger(number) && number >= least;
const written = (bytes: Bytes) => textOf(bytes) ?? { base64: btoa(bytes) };
const read = (json: string | { base64: string }) =>
  typeof json === "string" ? bytesOf(json) : atob(json.base64);
