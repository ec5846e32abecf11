// Runs commands against one database, with binary-safe keys and values.
import { create } from "zustand";
import type { EditKind } from "../../api";
import { send } from "../../http";
import { refreshAll } from "../../resource";
import { inDatabase } from "../../view";
import type { Bytes } from "./bytes";

/** A database index as it appears in the URL. */
export type Db = string | undefined;
export type Key = { db: Db; name: Bytes };
export type Command = (Bytes | number)[];
export type Reply = Bytes | number | null | Error | Reply[];
/** The reply to GETITEM for a string. */
export type Item = [version: string, ttlMs: number, flags: number, value: Bytes];

type Encoded = string | number | null | { error: string } | Encoded[];

/** The URL of a route with Base64-encoded key names in the request and response. */
export function route(path: string, db: Db, query: Record<string, string> = {}): string {
  return inDatabase(`${path}?${new URLSearchParams({ ...query, base64: "true" })}`, db);
}

export const keyInfoRoute = ({ db, name }: Key) => route("/keys/about", db, { key: btoa(name) });

/** Runs commands in order. Errors are returned as replies, not thrown. */
export async function runAll(db: Db, commands: Command[]): Promise<Reply[]> {
  // Inspecting a key must not affect its eviction order.
  const all = [["CLIENT", "NO-TOUCH", "ON"], ...commands];
  const body = { commands: all.map((args) => args.map((arg) => btoa(String(arg)))) };
  const { replies } = await send<{ replies: Encoded[] }>("POST", inDatabase("/commands/base64", db), body);
  return replies.slice(1).map(decoded);
}

/** Runs a command, and throws on an error reply. */
export async function run<T extends Reply>(db: Db, ...command: Command): Promise<T> {
  const [reply] = await runAll(db, [command]);
  if (reply instanceof Error) throw reply;
  return reply as T;
}

/** Runs a command whose first argument is the key. */
export const runOnKey = <T extends Reply>({ db, name }: Key, command: string, ...rest: Command) =>
  run<T>(db, command, name, ...rest);

function decoded(reply: Encoded): Reply {
  if (typeof reply === "string") return atob(reply);
  if (typeof reply === "number" || reply === null) return reply;
  return Array.isArray(reply) ? reply.map(decoded) : new Error(reply.error.replace(/^ERR /, ""));
}

/** Changes an element or a document, unless it is no longer `old`. Returns how many it has changed. */
export async function editUnlessChanged(key: Key, kind: EditKind, name: Bytes, old: Bytes, value: Bytes) {
  const body = { kind, key: btoa(key.name), name: btoa(name), old: btoa(old), new: btoa(value) };
  const { changed } = await send<{ changed: boolean }>("POST", inDatabase("/keys/edit", key.db), body);
  return Number(changed);
}

/** Counts the times that this page has added or deleted keys. */
export const useKeyChanges = create(() => 0);

/** Brings the tree and the search results up to date. */
export function keysChanged(): Promise<void> {
  useKeyChanges.setState((count) => count + 1, true);
  return refreshAll("/keys/tree");
}
