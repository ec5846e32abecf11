// Paginated reads and edits for each collection type.
import type { EditKind } from "../../api";
import { type Bytes, escaped, escapedLine, unescaped } from "./bytes";
import { type Command, editUnlessChanged, type Key, runOnKey } from "./database";
import { patternOf } from "./pattern";

/** `name` identifies the element. `value` is escaped text, as displayed and edited. */
export type Element = { name: Bytes; value: string };
/** `next` is the cursor of the next page, if there may be one. */
export type Page = { elements: Element[]; next?: string };
/** The order of a sorted set, and the score at which it begins; empty for the first. */
export type ScoreRange = { isReversed: boolean; score: string };
type PageRequest = ScoreRange & {
  from?: string;
  search: string;
  count: number;
  length: number;
  signal: AbortSignal;
};

export type Collection = {
  /** Singular and plural. */
  noun: [string, string];
  /** Column headings. Sets have only `value`. */
  name?: string;
  value: string;
  /** Whether the user enters a name for a new element. */
  isNamed?: boolean;
  /** Whether reading takes a `ScoreRange`. */
  isScored?: boolean;
  search: string;
  /** Help text for adding an element. */
  hint?: string;
  /** The command that counts the elements. */
  length: string;
  read: (key: Key, request: PageRequest) => Promise<Page>;
  /** `add` and `change` return 0 if the element already exists, or has changed since it was read. */
  add: (key: Key, element: Element) => Promise<unknown>;
  change?: (key: Key, old: Element, value: string) => Promise<unknown>;
  remove: (key: Key, old: Element) => Promise<unknown>;
};

/** Maximum COUNT of one scan call. */
const SCAN_COUNT_MAX = 10_000;

const hash: Collection = {
  noun: ["field", "fields"],
  name: "Field",
  value: "Value",
  isNamed: true,
  search: "Find fields",
  length: "HLEN",
  read: (key, request) => scan(key, "HSCAN", request, pairs),
  add: (key, { name, value }) => runOnKey(key, "HSETNX", name, unescaped(value)),
  change: (key, old, value) => edit(key, "field", old, value),
  remove: (key, { name }) => runOnKey(key, "HDEL", name),
};

const list: Collection = {
  noun: ["element", "elements"],
  name: "Index",
  value: "Value",
  search: "Go to an index; -1 is the last",
  hint: "The element is appended to the list.",
  length: "LLEN",
  async read(key, { from, search, count, length }) {
    const index = search === "-" ? 0 : Number(from ?? search);
    if (!Number.isSafeInteger(index)) throw new Error("The index must be an integer, such as 500 or -10.");
    const start = index < 0 ? Math.max(0, length + index) : index;
    const values = await runOnKey<Bytes[]>(key, "LRANGE", start, start + count - 1);
    const elements = values.map((value, i) => element(String(start + i), value));
    return { elements, next: cursorIfBefore(start + count, length) };
  },
  add: (key, { value }) => runOnKey(key, "RPUSH", unescaped(value)),
  change: (key, old, value) => edit(key, "element", old, value),
  remove: (key, old) => edit(key, "removeElement", old, crypto.getRandomValues(new Uint32Array(4)).join()),
};

const set: Collection = {
  noun: ["member", "members"],
  value: "Member",
  search: "Find members",
  length: "SCARD",
  read: (key, request) => scan(key, "SSCAN", request, (members) => members.map((it) => element(it, it))),
  add: (key, { value }) => runOnKey(key, "SADD", unescaped(value)),
  change: (key, { name }, value) => edit(key, "member", { name, value: "1" }, value),
  remove: (key, { name }) => runOnKey(key, "SREM", name),
};

const zset: Collection = {
  noun: ["member", "members"],
  name: "Member",
  value: "Score",
  isNamed: true,
  search: "Find members",
  isScored: true,
  length: "ZCARD",
  async read(key, request) {
    if (request.search) return scan(key, "ZSCAN", request, pairs);
    const start = request.from ? Number(request.from) : await rankOfScore(key, request);
    const end = start + request.count;
    const values = await runOnKey<Bytes[]>(
      key,
      request.isReversed ? "ZREVRANGE" : "ZRANGE",
      start,
      end - 1,
      "WITHSCORES",
    );
    return { elements: pairs(values), next: cursorIfBefore(end, request.length) };
  },
  add: (key, { name, value }) => runOnKey(key, "ZADD", "NX", scoreOf(value), name),
  change: (key, old, value) => edit(key, "score", old, scoreOf(value)),
  remove: (key, { name }) => runOnKey(key, "ZREM", name),
};

const stream: Collection = {
  noun: ["entry", "entries"],
  name: "ID",
  value: "Fields",
  search: "Go to an ID",
  hint: "Write one field on each line, as name=value.",
  length: "XLEN",
  async read(key, { from, search, count }) {
    if (!/^(\d+-?\d*)?$/.test(search)) throw new Error("An ID looks like 1700000000000-0.");
    const start = from ?? (search.replace(/-$/, "") || "+");
    const entries = await runOnKey<[string, Bytes[]][]>(key, "XREVRANGE", start, "-", "COUNT", count + 1);
    const elements = entries.slice(0, count).map(([name, fields]) => ({ name, value: linesOf(fields) }));
    return { elements, next: entries[count]?.[0] };
  },
  add: (key, { value }) => runOnKey(key, "XADD", "*", ...fieldsOf(value)),
  remove: (key, { name }) => runOnKey(key, "XDEL", name),
};

/** Keyed by the reply of TYPE. */
export const COLLECTIONS: Record<string, Collection | undefined> = { hash, list, set, zset, stream };

const element = (name: Bytes, value: Bytes): Element => ({ name, value: escaped(value) });
const cursorIfBefore = (index: number, length: number) => (index < length ? String(index) : undefined);

function pairs(values: Bytes[]): Element[] {
  return values.flatMap((name, i) => (i % 2 === 0 ? [element(name, values[i + 1])] : []));
}

/** Scans until a page is roughly full. COUNT doubles each time, so a rare pattern needs few requests. */
async function scan(
  key: Key,
  command: string,
  request: PageRequest,
  read: (values: Bytes[]) => Element[],
): Promise<Page> {
  const match = request.search ? ["MATCH", patternOf(request.search)] : [];
  const elements: Element[] = [];
  let cursor = request.from ?? "0";
  let scanCount = request.count;
  do {
    request.signal.throwIfAborted();
    const [next, values] = await runOnKey<[string, Bytes[]]>(
      key,
      command,
      cursor,
      ...match,
      "COUNT",
      scanCount,
    );
    elements.push(...read(values));
    cursor = next;
    scanCount = Math.min(scanCount * 2, SCAN_COUNT_MAX);
  } while (cursor !== "0" && elements.length < request.count / 2);
  // Sort only a complete result: one sorted page of several would falsely suggest a contiguous range.
  if (!request.from && cursor === "0")
    elements.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  return { elements, next: cursor === "0" ? undefined : cursor };
}

function edit(key: Key, kind: EditKind, old: Element, value: string) {
  return editUnlessChanged(key, kind, old.name, unescaped(old.value), unescaped(value));
}

/** The number of members before the range. */
async function rankOfScore(key: Key, { isReversed, score }: ScoreRange): Promise<number> {
  if (/^[-+.]*$/.test(score.trim())) return 0;
  const bound = `(${scoreOf(score)}`;
  return runOnKey<number>(key, "ZCOUNT", ...(isReversed ? [bound, "+inf"] : ["-inf", bound]));
}

function scoreOf(text: string): string {
  const score = text.trim();
  if (/^[-+]?(inf|(\d+\.?\d*|\.\d+)(e[-+]?\d+)?)$/i.test(score)) return score;
  throw new Error("The score must be a number, such as 12, -0.5 or inf.");
}

/** Formats a stream entry's fields; the inverse of `fieldsOf`. */
export function linesOf(fields: Bytes[]): string {
  const values = fields.map(escapedLine);
  return values
    .flatMap((name, i) => (i % 2 === 0 ? [`${name.replaceAll("=", "\\x3d")}=${values[i + 1]}`] : []))
    .join("\n");
}

export function fieldsOf(text: string): Command {
  return text
    .replace(/\n+$/, "")
    .split("\n")
    .flatMap((line, i) => {
      const at = line.indexOf("=");
      if (at < 0) throw new Error(`Line ${i + 1} has no “=”. Write it as name=value.`);
      return [unescaped(line.slice(0, at)), unescaped(line.slice(at + 1))];
    });
}
