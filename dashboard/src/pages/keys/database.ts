// Asks one database about keys whose names and values may be any bytes.
import { send } from "../../http";
import { inDatabase } from "../../view";
import type { Bytes } from "./bytes";

/** The number of a database as links have it. */
export type Db = string | undefined;
export type Key = { db: Db; name: Bytes };
export type Command = (Bytes | number)[];
export type Reply = Bytes | number | null | Error | Reply[];
/** The reply to GETITEM for a string. */
export type Item = [version: string, ttlMs: number, flags: number, value: Bytes];

type Encoded = string | number | null | { error: string } | Encoded[];

/** A route that takes and answers names in Base64. */
export function route(path: string, db: Db, query: Record<string, string> = {}): string {
  return inDatabase(`${path}?${new URLSearchParams({ ...query, base64: "true" })}`, db);
}

export const aboutRoute = ({ db, name }: Key) => route("/keys/about", db, { key: btoa(name) });

/** Runs commands one after the other. Errors are among the replies. */
export async function runAll(db: Db, commands: Command[]): Promise<Reply[]> {
  // Looking at a key must not save it from eviction.
  const all = [["CLIENT", "NO-TOUCH", "ON"], ...commands];
  const body = { commands: all.map((words) => words.map((word) => btoa(String(word)))) };
  const { replies } = await send<{ replies: Encoded[] }>("POST", inDatabase("/commands/base64", db), body);
  return replies.slice(1).map(decoded);
}

/** Runs a command, and throws if it is refused. */
export async function run<T extends Reply>(db: Db, ...command: Command): Promise<T> {
  const [reply] = await runAll(db, [command]);
  if (reply instanceof Error) throw reply;
  return reply as T;
}

/** Runs a command whose first argument is the key. */
export const ask = <T extends Reply>({ db, name }: Key, command: string, ...rest: Command) =>
  run<T>(db, command, name, ...rest);

function decoded(reply: Encoded): Reply {
  if (typeof reply === "string") return atob(reply);
  if (typeof reply === "number" || reply === null) return reply;
  return Array.isArray(reply) ? reply.map(decoded) : new Error(reply.error.replace(/^ERR /, ""));
}
