// Carries keys from a database to a file and back. Both ways go in batches, and yield what became of each key.
import type { KeyList } from "../../api";
import { get, Problem } from "../../http";
import type { Bytes } from "./bytes";
import { type Command, type Db, type Item, type Reply, route, runAll } from "./database";
import { type Entry, entriesOf, lineOf } from "./file";

/** One key, or all that match a pattern. */
export type Selection = { name: Bytes } | { pattern: Bytes };
export type Outcome = { key: Bytes; result: "done" | "skipped" | Error };

const BATCH_KEYS = 500;
const BATCH_BYTES = 512 << 10;
/** The node's answers to a request that is too long, and to one whose reply would be. */
const TOO_LONG = [413, 507];

/** Hands the file to `write`, part by part. Keys that vanish meanwhile are skipped. */
export async function* exportKeys(db: Db, selection: Selection, write: (part: Blob) => void) {
  for await (const batch of batches(selected(db, selection), ({ bytes }) => bytes)) {
    // The time to live comes first: a key that expired between the two must not seem to live forever.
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

/** Keys that exist are skipped, unless `replaces`. */
export async function* importKeys(db: Db, file: Blob, replaces: boolean) {
  // A damaged file fails here, before anything is written.
  for await (const _ of entriesOf(file));
  const bytesOf = (entry: Entry) => entry.key.length + ("dump" in entry ? entry.dump : entry.value).length;
  for await (const batch of batches(entriesOf(file), bytesOf)) {
    const replies = await runBatch(
      db,
      batch.map((entry) => commandOf(entry, replaces)),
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
    const facts = await runAll(
      db,
      keys.flatMap((key) => [
        ["STRLEN", key],
        ["MEMORY", "USAGE", key],
      ]),
    );
    yield* keys.map((key, i) => {
      // STRLEN refuses collections. A string may be compressed, so its memory says too little.
      const isString = typeof facts[2 * i] === "number";
      return { key, isString, bytes: Number(facts[isString ? 2 * i : 2 * i + 1]) || 0 };
    });
  }
}

async function* matching(db: Db, pattern: Bytes) {
  let cursor = "";
  do {
    const part = await get<KeyList>(route("/keys", db, { pattern: btoa(pattern), cursor }));
    yield part.keys.map((key) => atob(key));
    cursor = part.cursor ?? "";
  } while (cursor);
}

/** A long key has a batch to itself, so no other fails with it. */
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
    if (error instanceof Problem && TOO_LONG.includes(error.status)) return commands.map(() => error);
    throw error;
  }
}

function entryOf(key: Bytes, leftMs: Reply, content: Reply): Entry | Error | null {
  if (content instanceof Error) return content;
  if (leftMs instanceof Error) return leftMs;
  if (content === null || leftMs === -2) return null;
  const ttlMs = leftMs === -1 ? undefined : Math.max(1, Number(leftMs));
  if (typeof content === "string") return { key, ttlMs, dump: content };
  const [, , flags, value] = content as Item;
  return typeof value === "string" ? { key, ttlMs, flags, value } : null;
}

function commandOf(entry: Entry, replaces: boolean): Command {
  const { key, ttlMs } = entry;
  if ("dump" in entry) return ["RESTORE", key, ttlMs ?? 0, entry.dump, ...(replaces ? ["REPLACE"] : [])];
  const expiry = ttlMs ? ["PX", ttlMs] : ["NOTTL"];
  return ["SET", key, entry.value, "FLAGS", entry.flags ?? 0, ...expiry, ...(replaces ? [] : ["NX"])];
}
