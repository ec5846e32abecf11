import type { ReactNode } from "react";
import { create } from "zustand";
import type { CommandHelp, CommandResult, Reply } from "../../api";
import { errorMessage, send } from "../../http";
import { useLive } from "../../live";
import { confirm } from "../../shell/Confirmation";
import { inDatabase } from "../../view";
import type { Bytes } from "../keys/bytes";
import { joinArgs } from "./args";
import { replyText } from "./reply";
import { warningFor } from "./warnings";

/** One console command, with its `output` as redis-cli prints it, or else a `failure` or `note` of the page's. */
export type Entry = {
  id: number;
  line: string;
  output?: string;
  result?: CommandResult;
  failure?: string;
  note?: ReactNode;
};

type Outcome = Omit<Entry, "id" | "line">;

const ENTRIES_MAX = 200;
const HISTORY_MAX = 100;
const STORAGE_KEY = "velodrome-console-state";
/** These commands may contain a password, and stay out of the history. */
const SECRET = /^(auth|hello|migrate|acl setuser|config set.* (requirepass|masterauth))( |$)/i;

type ConsoleState = {
  entries: Entry[];
  /** The line that is running, followed by those that wait for it. */
  unfinished: string[];
  history: string[];
  db: number;
  /** The commands since MULTI. Each HTTP request has its own connection, so they are sent together with EXEC. */
  queued: Bytes[][] | null;
};

/** Global state, so that it survives navigation to another page. The history and the database survive a reload. */
export const useConsole = create<ConsoleState>(() => ({
  queued: null,
  entries: [],
  unfinished: [],
  history: [],
  db: 0,
  ...JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "{}"),
}));

function remember(change: Partial<ConsoleState>): void {
  useConsole.setState(change);
  const { history, db } = useConsole.getState();
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify({ history, db }));
}

export function print(entry: Omit<Entry, "id">): void {
  useConsole.setState(({ entries }) => ({
    entries: [...entries, { ...entry, id: (entries.at(-1)?.id ?? 0) + 1 }].slice(-ENTRIES_MAX),
  }));
}

export function clear(): void {
  useConsole.setState({ entries: [] });
}

let running = Promise.resolve();
let controller = new AbortController();

/** Abandons the running command, which ends a blocking one, and drops those that wait for it. */
export function stop(): void {
  controller.abort();
  controller = new AbortController();
}

/** Runs a command after the earlier ones, and prints its reply. Dangerous commands require confirmation. */
export function run(args: Bytes[], commands: CommandHelp[], line = joinArgs(args)): Promise<void> {
  const others = useConsole.getState().history.filter((old) => old !== line);
  if (!SECRET.test(args.join(" "))) remember({ history: [...others, line].slice(-HISTORY_MAX) });
  const { signal } = controller;
  useConsole.setState(({ unfinished }) => ({ unfinished: [...unfinished, line] }));
  running = running.then(async () => {
    print({ line, ...(await attempt(() => execute(args, commands, line, signal), signal)) });
    useConsole.setState(({ unfinished }) => ({ unfinished: unfinished.slice(1) }));
  });
  return running;
}

/** A command without a reply stops those that wait for it, because they may depend on it. */
async function attempt(start: () => Promise<Outcome>, signal: AbortSignal): Promise<Outcome> {
  if (signal.aborted) return { note: "Not run." };
  try {
    return await start();
  } catch (error) {
    if (signal.aborted) return { note: "Stopped. Unless it was blocked, it may have run." };
    stop();
    return { failure: errorMessage(error) };
  }
}

async function execute(
  args: Bytes[],
  commands: CommandHelp[],
  line: string,
  signal: AbortSignal,
): Promise<Outcome> {
  const { queued, db } = useConsole.getState();
  const command = args[0].toUpperCase();
  const acknowledge = (output: string, next: Bytes[][] | null) => {
    useConsole.setState({ queued: next });
    return { output };
  };
  if (command === "MULTI" && !queued) {
    const [error] = await errorsInMulti([args], db);
    return error ? { output: error } : acknowledge("OK", []);
  }
  if (command === "DISCARD" && queued) return acknowledge("OK", null);
  if (command === "EXEC" && queued?.length === 0) return acknowledge("(empty array)", null);
  if (command === "WATCH") return { failure: "WATCH needs a connection of its own: use redis-cli." };
  const warning = warningFor(args, db, useLive.getState().node.at(-1), helpFor(args, commands));
  if (warning && !(await confirm({ title: `Run ${line}?`, text: warning, action: "Run it" }))) {
    stop();
    return { note: "Cancelled." };
  }
  if (queued && command !== "EXEC") {
    const [, error] = await errorsInMulti([["MULTI"], args], db);
    return acknowledge(error ?? "QUEUED", [...queued, args]);
  }

  useConsole.setState({ queued: null });
  const body = {
    args: args.map((arg) => btoa(arg)),
    queued: queued?.map((it) => it.map((arg) => btoa(arg))),
    db,
    base64: true,
    resp2: true,
  };
  const result = await send<CommandResult>("POST", "/command", body, {}, signal);
  if (!queued) followSelect([args], [result.reply]);
  else if (result.reply.type === "list") followSelect(queued.filter(isQueued), result.reply.items);
  return { output: replyText(result.reply, args), result };
}

const isQueued = ([name]: Bytes[]) => name.toUpperCase() !== "MULTI";

/** The errors that MULTI and the commands after it get. The transaction is discarded. */
async function errorsInMulti(transaction: Bytes[][], db: number): Promise<(string | undefined)[]> {
  const commands = [...transaction, ["DISCARD"]].map((it) => it.map((arg) => btoa(arg)));
  const path = inDatabase("/commands/base64", String(db));
  const { replies } = await send<{ replies: { error?: string }[] }>("POST", path, { commands });
  return replies.map(({ error }) => error && `(error) ${error}`);
}

function followSelect(commands: Bytes[][], replies: Reply[]): void {
  const select = commands.findLast(
    ([name], i) => name.toUpperCase() === "SELECT" && replies[i]?.type === "status",
  );
  if (select) remember({ db: Number(select[1]) });
}

/** The help for a command, or for its subcommand if there is one. */
export function helpFor(args: string[], commands: CommandHelp[]): CommandHelp | undefined {
  const [first, second] = args.map((arg) => arg.toUpperCase());
  const named = (name: string) => commands.find((command) => command.name.toUpperCase() === name);
  return (second && named(`${first} ${second}`)) || (first ? named(first) : undefined);
}
