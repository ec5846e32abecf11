import type { ReactNode } from "react";
import { create } from "zustand";
import type { CommandHelp, CommandResult } from "../../api";
import { errorMessage, send } from "../../http";
import { useLive } from "../../live";
import { confirm } from "../../shell/Confirmation";
import { joinArgs } from "./args";
import { warningFor } from "./warnings";

/** One console command and its result. */
export type Entry = { id: number; line: string; result?: CommandResult; failure?: string; note?: ReactNode };

const ENTRIES_MAX = 200;
const HISTORY_MAX = 100;
/** The history is in sessionStorage, not localStorage, because commands may contain secrets. */
const STORAGE_KEY = "velodrome-console";

type ConsoleState = {
  entries: Entry[];
  history: string[];
  /** The commands since MULTI. Each HTTP request has its own connection, so they are sent together with EXEC. */
  queued: string[][] | null;
};

/** Global state, so that the output survives navigation to another page. */
export const useConsole = create<ConsoleState>(() => ({
  queued: null,
  entries: [],
  history: JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "[]"),
}));

export function print(entry: Omit<Entry, "id">): void {
  useConsole.setState(({ entries }) => ({
    entries: [...entries, { ...entry, id: (entries.at(-1)?.id ?? 0) + 1 }].slice(-ENTRIES_MAX),
  }));
}

export function clear(): void {
  useConsole.setState({ entries: [] });
}

function addToHistory(line: string): void {
  const history = [...useConsole.getState().history.filter((old) => old !== line), line].slice(-HISTORY_MAX);
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify(history));
  useConsole.setState({ history });
}

/** Runs a command and prints its reply. Dangerous commands require confirmation. */
export async function run(args: string[], db: number, commands: CommandHelp[]): Promise<void> {
  const line = joinArgs(args);
  addToHistory(line);
  const { queued } = useConsole.getState();
  const command = args[0].toUpperCase();
  const acknowledge = (note: string, next: string[][] | null) => {
    useConsole.setState({ queued: next });
    print({ line, note });
  };
  if (command === "MULTI" && queued) return print({ line, failure: "MULTI calls can not be nested." });
  if (command === "MULTI") return acknowledge("OK", []);
  if (command === "DISCARD" && queued) return acknowledge("OK", null);
  if (command === "EXEC" && queued?.length === 0) return acknowledge("(empty list)", null);
  if (command === "WATCH")
    return print({ line, failure: "WATCH needs a connection of its own: use redis-cli." });
  const warning = warningFor(args, db, useLive.getState().node.at(-1), helpFor(args, commands));
  if (warning && !(await confirm({ title: `Run ${line}?`, text: warning, action: "Run it" }))) {
    print({ line, note: "Cancelled." });
    return;
  }
  if (queued && command !== "EXEC") return acknowledge("QUEUED", [...queued, args]);
  useConsole.setState({ queued: null });
  try {
    print({
      line,
      result: await send<CommandResult>("POST", "/command", { args, db, queued: queued ?? [] }),
    });
  } catch (error) {
    print({ line, failure: errorMessage(error) });
  }
}

/** The help for a command, or for its subcommand if there is one. */
export function helpFor(args: string[], commands: CommandHelp[]): CommandHelp | undefined {
  const [first, second] = args.map((arg) => arg.toUpperCase());
  const named = (name: string) => commands.find((command) => command.name.toUpperCase() === name);
  return (second && named(`${first} ${second}`)) || (first ? named(first) : undefined);
}
