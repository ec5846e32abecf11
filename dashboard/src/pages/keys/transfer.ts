// Export and import of keys. Both work in batches and yield an outcome per key.
import type { KeyList } from "../../api";
import { get, HttpError } from "../../http";
import type { Bytes } from "./bytes";
import { type Command, type Db, type Item, type Reply, route, runAll } from "./database";
import { type Entry, entriesOf, lineOf } from "./file";

/** One key, or all that match a pattern. */
export type Selection = { name: Bytes } | { pattern: Bytes };
export type Outcome = { key: Bytes; result: "done" | "skipped" | Error };

const BATCH_KEYS = 500;
const BATCH_BYTES = 512 << 10;
/** HTTP statuses for an oversized request and an oversized response. */
const TOO_LARGE_STATUSES = [413, 507];

/** Passes the file to `write` in chunks. Keys that disappear during the export are skipped. */
export async function* exportKeys(db: Db, selection: Selection, write: (chunk: Blob) => void) {
  for await (const batch of batches(selected(db, selection), ({ bytes }) => bytes)) {
    // Read the TTL first: a key that expires between the two commands must not be exported as persistent.
    const commands = batch.flatMap(({ key, isString }) => [
      ["PTTL", key],
      [isString ? "GETITEM" : "DUMP", key],
    ]);
    const replies = await runBatch(db, commands);
    const lines: string[] = [];
    const outcomes = batch.map(({ key }, i): Outcome => {
      const entry = entryOf(key, replies[2 * i], replies[2 * i + 1]);
      if (entry === null || entry instanceof Error) return { key, result: entry ?? "skipped" };
      lines.push(lineOf(entry));
      return { key, result: "done" };
    });
    write(new Blob(lines));
    yield outcomes;
  }
}

/** Existing keys are skipped unless `overwrite` is set. */
export async function* importKeys(db: Db, file: Blob, overwrite: boolean) {
  // Validate the whole file before writing anything.
  for await (const _ of entriesOf(file));
  const bytesOf = (entry: Entry) => entry.key.length + ("dump" in entry ? entry.dump : entry.value).length;
  for await (const batch of batches(entriesOf(file), bytesOf)) {
    const replies = await runBatch(
      db,
      batch.map((entry) => commandOf(entry, overwrite)),
    );
    yield batch.map(({ key }, i): Outcome => {
      const reply = replies[i];
      if (reply instanceof Error && !reply.message.startsWith("BUSYKEY")) return { key, result: reply };
      return { key, result: reply === "OK" ? "done" : "skipped" };
    });
  }
}

async function* selected(db: Db, selection: Selection) {
  for await (const keys of "name" in selection ? [[selection.name]] : matching(db, selection.pattern)) {
    const sizes = await runAll(
      db,
      keys.flatMap((key) => [
        ["STRLEN", key],
        ["MEMORY", "USAGE", key],
      ]),
    );
    yield* keys.map((key, i) => {
      // STRLEN fails on collections. MEMORY USAGE understates the length of a compressed string.
      const isString = typeof sizes[2 * i] === "number";
      return { key, isString, bytes: Number(sizes[isString ? 2 * i : 2 * i + 1]) || 0 };
    });
  }
}

async function* matching(db: Db, pattern: Bytes) {
  let cursor = "";
  do {
    const chunk = await get<KeyList>(route("/keys", db, { pattern: btoa(pattern), cursor }));
    yield chunk.keys.map((key) => atob(key));
    cursor = chunk.cursor ?? "";
  } while (cursor);
}

/** A large key gets its own batch, so that its failure affects no other key. */
async function* batches<T>(items: AsyncIterable<T>, bytesOf: (item: T) => number) {
  let batch: T[] = [];
  let bytes = 0;
  for await (const item of items) {
    if (batch.length === BATCH_KEYS || (batch.length > 0 && bytes + bytesOf(item) > BATCH_BYTES)) {
      yield batch;
      [batch, bytes] = [[], 0];
    }
    batch.push(item);
    bytes += bytesOf(item);
  }
  if (batch.length > 0) yield batch;
}

async function runBatch(db: Db, commands: Command[]): Promise<Reply[]> {
  try {
    return await runAll(db, commands);
  } catch (error) {
    if (error instanceof HttpError && TOO_LARGE_STATUSES.includes(error.status))
      return commands.map(() => error);
    throw error;
  }
}

function entryOf(key: Bytes, pttl: Reply, content: Reply): Entry | Error | null {
  if (content instanceof Error) return content;
  if (pttl instanceof Error) return pttl;
  if (content === null || pttl === -2) return null;
  const ttlMs = pttl === -1 ? undefined : Math.max(1, Number(pttl));
  if (typeof content === "string") return { key, ttlMs, dump: content };
  const [, , flags, value] = content as Item;
  return typeof value === "string" ? { key, ttlMs, flags, value } : null;
}

function commandOf(entry: Entry, overwrite: boolean): Command {
  const { key, ttlMs } = entry;
  if ("dump" in entry) return ["RESTORE", key, ttlMs ?? 0, entry.dump, ...(overwrite ? ["REPLACE"] : [])];
  const expiry = ttlMs ? ["PX", ttlMs] : ["NOTTL"];
  return ["SET", key, entry.value, "FLAGS", entry.flags ?? 0, ...expiry, ...(overwrite ? [] : ["NX"])];
}
