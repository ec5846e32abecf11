import type { ReactNode } from "react";
import { create } from "zustand";
import type { CommandHelp, CommandResult } from "../../api";
import { problemText, send } from "../../http";
import { useLive } from "../../live";
import { confirm } from "../../shell/Confirmation";
import { dangerOf } from "./danger";
import { lineOf } from "./words";

/** One line of the console with what came back. */
export type Entry = { id: number; line: string; result?: CommandResult; problem?: string; note?: ReactNode };

const ENTRIES_MAX = 200;
const HISTORY_MAX = 100;
/** Survives a reload, but not the tab: lines may hold what others should not read. */
const STORED = "velodrome-console";

/** Kept outside the page, so that what was printed is still there when the user comes back. */
export const useConsole = create<{ entries: Entry[]; history: string[] }>(() => ({
  entries: [],
  history: JSON.parse(sessionStorage.getItem(STORED) ?? "[]"),
}));

export function print(entry: Omit<Entry, "id">): void {
  useConsole.setState(({ entries }) => ({
    entries: [...entries, { ...entry, id: (entries.at(-1)?.id ?? 0) + 1 }].slice(-ENTRIES_MAX),
  }));
}

export function clear(): void {
  useConsole.setState({ entries: [] });
}

function remember(line: string): void {
  const history = [...useConsole.getState().history.filter((old) => old !== line), line].slice(-HISTORY_MAX);
  sessionStorage.setItem(STORED, JSON.stringify(history));
  useConsole.setState({ history });
}

/** Runs a command and prints its reply. Asks first if it is dangerous. */
export async function run(args: string[], db: number, commands: CommandHelp[]): Promise<void> {
  const line = lineOf(args);
  remember(line);
  const danger = dangerOf(args, db, useLive.getState().node.at(-1), helpFor(args, commands));
  if (danger && !(await confirm({ title: `Run ${line}?`, text: danger, action: "Run it" }))) {
    print({ line, note: "Not run." });
    return;
  }
  try {
    print({ line, result: await send<CommandResult>("POST", "/command", { args, db }) });
  } catch (error) {
    print({ line, problem: problemText(error) });
  }
}

/** The entry for a command: that of its sub-command, if there is one. */
export function helpFor(args: string[], commands: CommandHelp[]): CommandHelp | undefined {
  const [first, second] = args.map((arg) => arg.toUpperCase());
  const named = (name: string) => commands.find((command) => command.name.toUpperCase() === name);
  return (second && named(`${first} ${second}`)) || (first ? named(first) : undefined);
}
