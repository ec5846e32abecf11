// How each type of collection is read, a page at a time, and changed.
import { type Bytes, escaped, escapedLine, unescaped } from "./bytes";
import { ask, type Command, type Key, run } from "./database";
import { patternOf } from "./pattern";

/** `name` tells an element from the others. `value` is escaped text, as people read and edit it. */
export type Element = { name: Bytes; value: string };
/** `next` is where the next page begins, if there may be one. */
export type Page = { elements: Element[]; next?: string };
type Wanted = { from?: string; search: string; count: number; length: number; signal: AbortSignal };

export type Collection = {
  /** What an element is called, and several. */
  noun: [string, string];
  /** Headings. The members of a set need only one. */
  name?: string;
  value: string;
  /** Whether the user names a new element. */
  isNamed?: boolean;
  search: string;
  /** What to know when adding an element. */
  hint?: string;
  /** The command that counts the elements. */
  length: string;
  read: (key: Key, wanted: Wanted) => Promise<Page>;
  /** Changes answer 0 if the element is already there, or no longer as it was read. */
  add: (key: Key, element: Element) => Promise<unknown>;
  change?: (key: Key, old: Element, value: string) => Promise<unknown>;
  remove: (key: Key, old: Element) => Promise<unknown>;
};

/** Most elements that one step of a search looks at. */
const STEP_MAX = 10_000;

const hash: Collection = {
  noun: ["field", "fields"],
  name: "Field",
  value: "Value",
  isNamed: true,
  search: "Find fields",
  length: "HLEN",
  read: (key, wanted) => scan(key, "HSCAN", wanted, pairs),
  add: (key, { name, value }) => ask(key, "HSETNX", name, unescaped(value)),
  change: (key, old, value) =>
    ifUnchanged(key, "HGET", old, "call('HSETEX', key, 'KEEPTTL', 'FIELDS', 1, name, new)", value),
  remove: (key, { name }) => ask(key, "HDEL", name),
};

const list: Collection = {
  noun: ["element", "elements"],
  name: "Index",
  value: "Value",
  search: "Go to an index; -1 is the last",
  hint: "It goes to the end of the list.",
  length: "LLEN",
  async read(key, { from, search, count, length }) {
    const index = search === "-" ? 0 : Number(from ?? search);
    if (!Number.isSafeInteger(index)) throw new Error("An index is a whole number, such as 500 or -10.");
    const start = index < 0 ? Math.max(0, length + index) : index;
    const values = await ask<Bytes[]>(key, "LRANGE", start, start + count - 1);
    const elements = values.map((value, i) => element(String(start + i), value));
    return { elements, next: within(start + count, length) };
  },
  add: (key, { value }) => ask(key, "RPUSH", unescaped(value)),
  change: (key, old, value) => ifUnchanged(key, "LINDEX", old, "call('LSET', key, name, new)", value),
  remove(key, old) {
    // No command removes by index, so the element first gets a value that no other has.
    const mark = crypto.getRandomValues(new Uint32Array(4)).join();
    return ifUnchanged(key, "LINDEX", old, "call('LSET', key, name, new) call('LREM', key, 1, new)", mark);
  },
};

const set: Collection = {
  noun: ["member", "members"],
  value: "Member",
  search: "Find members",
  length: "SCARD",
  read: (key, wanted) => scan(key, "SSCAN", wanted, (members) => members.map((it) => element(it, it))),
  add: (key, { value }) => ask(key, "SADD", unescaped(value)),
  change(key, { name }, value) {
    // Adding comes first: a set that became empty would lose its time to live.
    const replace = "call('SADD', key, new) if new ~= name then call('SREM', key, name) end";
    return ifUnchanged(key, "SISMEMBER", { name, value: "1" }, replace, value);
  },
  remove: (key, { name }) => ask(key, "SREM", name),
};

const zset: Collection = {
  noun: ["member", "members"],
  name: "Member",
  value: "Score",
  isNamed: true,
  search: "Find members",
  length: "ZCARD",
  async read(key, wanted) {
    if (wanted.search) return scan(key, "ZSCAN", wanted, pairs);
    const start = Number(wanted.from ?? 0);
    const end = start + wanted.count;
    const words = await ask<Bytes[]>(key, "ZRANGE", start, end - 1, "WITHSCORES");
    return { elements: pairs(words), next: within(end, wanted.length) };
  },
  add: (key, { name, value }) => ask(key, "ZADD", "NX", scoreOf(value), name),
  change: (key, old, value) =>
    ifUnchanged(key, "ZSCORE", old, "call('ZADD', key, new, name)", scoreOf(value)),
  remove: (key, { name }) => ask(key, "ZREM", name),
};

const stream: Collection = {
  noun: ["entry", "entries"],
  name: "ID",
  value: "Fields",
  search: "Go back to an ID",
  hint: "Write one field on each line, as name=value.",
  length: "XLEN",
  async read(key, { from, search, count }) {
    if (!/^(\d+-?\d*)?$/.test(search)) throw new Error("An ID looks like 1700000000000-0.");
    const start = from ?? (search.replace(/-$/, "") || "+");
    const entries = await ask<[string, Bytes[]][]>(key, "XREVRANGE", start, "-", "COUNT", count + 1);
    const elements = entries.slice(0, count).map(([name, fields]) => ({ name, value: linesOf(fields) }));
    return { elements, next: entries[count]?.[0] };
  },
  add: (key, { value }) => ask(key, "XADD", "*", ...fieldsOf(value)),
  remove: (key, { name }) => ask(key, "XDEL", name),
};

/** By the name that TYPE answers. */
export const COLLECTIONS: Record<string, Collection | undefined> = { hash, list, set, zset, stream };

const element = (name: Bytes, value: Bytes): Element => ({ name, value: escaped(value) });
const within = (index: number, length: number) => (index < length ? String(index) : undefined);

function pairs(words: Bytes[]): Element[] {
  return words.flatMap((name, i) => (i % 2 === 0 ? [element(name, words[i + 1])] : []));
}

/** Scans until a page is about full. Steps grow, so a rare pattern takes few requests. */
async function scan(
  key: Key,
  command: string,
  wanted: Wanted,
  read: (words: Bytes[]) => Element[],
): Promise<Page> {
  const match = wanted.search ? ["MATCH", patternOf(wanted.search)] : [];
  const elements: Element[] = [];
  let cursor = wanted.from ?? "0";
  let step = wanted.count;
  do {
    wanted.signal.throwIfAborted();
    const [next, words] = await ask<[string, Bytes[]]>(key, command, cursor, ...match, "COUNT", step);
    elements.push(...read(words));
    cursor = next;
    step = Math.min(step * 2, STEP_MAX);
  } while (cursor !== "0" && elements.length < wanted.count / 2);
  // Sorting one page of several would suggest that nothing lies between its rows.
  if (!wanted.from && cursor === "0")
    elements.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  return { elements, next: cursor === "0" ? undefined : cursor };
}

/** Runs the Lua in `change` only if the command `look` still finds the old value, both as one step. */
function ifUnchanged(key: Key, look: string, old: Element, change: string, value: string) {
  const script = `local call, key, name, old, new = redis.call, KEYS[1], unpack(ARGV)
    local found = call('${look}', key, name)
    if not found or tostring(found) ~= old then return 0 end
    ${change}
    return 1`;
  return run(key.db, "EVAL", script, 1, key.name, old.name, unescaped(old.value), unescaped(value));
}

function scoreOf(text: string): string {
  const score = text.trim();
  if (/^[-+]?(inf|(\d+\.?\d*|\.\d+)(e[-+]?\d+)?)$/i.test(score)) return score;
  throw new Error("A score is a number, such as 12, -0.5 or inf.");
}

/** The fields of a stream's entry as `fieldsOf` reads them. */
export function linesOf(fields: Bytes[]): string {
  const words = fields.map(escapedLine);
  return words
    .flatMap((name, i) => (i % 2 === 0 ? [`${name.replaceAll("=", "\\x3d")}=${words[i + 1]}`] : []))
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
