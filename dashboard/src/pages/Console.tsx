import { useLayoutEffect, useRef, useState } from "react";
import type { CommandHelp } from "../api";
import { useResource } from "../resource";
import { splitCommands } from "./console/args";
import css from "./console/Console.module.css";
import { clear, type Entry, helpFor, print, run, stop, useConsole } from "./console/console";
import { Forms } from "./console/Forms";
import { Timing } from "./console/Timing";

const CANDIDATES_MAX = 8;
/** Longer replies are truncated, to keep the page responsive. */
const REPLY_CHARS_MAX = 100_000;

/** A redis-cli style console, with a form for the most common commands. */
export default function Console() {
  const { data } = useResource<{ commands: CommandHelp[] }>("/commands", 0);
  const { entries, unfinished } = useConsole();
  const [line, setLine] = useState("");
  const commands = data?.commands ?? [];
  const help = helpFor(line.trim().split(/\s+/), commands);

  const end = useRef<HTMLDivElement>(null);
  // Scroll each new entry into view.
  useLayoutEffect(() => {
    end.current?.scrollIntoView({ block: "nearest" });
  }, [entries, unfinished]);

  const submit = () => {
    const typed = splitCommands(line);
    setLine("");
    if (!typed)
      return print({
        line,
        failure:
          "Invalid argument(s): a quote is open at the end of a line, or no space follows one. Put JSON in '…'.",
      });
    for (const { args, line } of typed) {
      if (args[0].toUpperCase() === "CLEAR") clear();
      else run(args, commands, line);
    }
  };
  return (
    <div className={css.page}>
      <section className={css.console} aria-label="Console">
        <div className={css.output} role="log" aria-label="Replies" tabIndex={0}>
          {entries.length + unfinished.length === 0 && (
            <p className="dim">
              Type any command, for example <code>SET greeting hello EX 60</code>. Each reply shows the shard
              that executed the command, its queue time and its execution time.
            </p>
          )}
          {entries.map((entry) => (
            <OutputEntry key={entry.id} entry={entry} />
          ))}
          {unfinished.length > 0 && <Running lines={unfinished} />}
          <div ref={end} />
        </div>
        <Prompt line={line} setLine={setLine} submit={submit} commands={commands} />
      </section>
      <aside className={css.side}>
        <section className={css.help} aria-live="polite">
          {help ? (
            <>
              <code>{help.syntax}</code>
              <p>{help.summary}</p>
            </>
          ) : (
            <p className="dim">
              <kbd>↑</kbd> <kbd>↓</kbd> history, <kbd>Tab</kbd> completes, <code>CLEAR</code> clears the
              output. Command help appears here as you type.
            </p>
          )}
        </section>
        <Forms commands={commands} />
      </aside>
    </div>
  );
}

function OutputEntry({ entry }: { entry: Entry }) {
  const text = entry.output;
  return (
    <div className={css.entry}>
      <div className={css.line}>
        <code>{entry.line}</code>
        {entry.result && <Timing result={entry.result} />}
      </div>
      {text !== undefined && (
        <pre className={text.startsWith("(error)") ? "bad" : undefined}>
          {text.slice(0, REPLY_CHARS_MAX)}
          {text.length > REPLY_CHARS_MAX && "\n… (truncated)"}
        </pre>
      )}
      {entry.failure && <p className="bad">{entry.failure}</p>}
      {entry.note && <p>{entry.note}</p>}
    </div>
  );
}

function Running({ lines: [first, ...waiting] }: { lines: string[] }) {
  return (
    <div className={css.entry}>
      <div className={css.line}>
        <code>{first}</code>
      </div>
      <p className="dim">
        Running…{waiting.length > 0 && ` ${waiting.length} more will run afterwards.`}{" "}
        <button type="button" onClick={stop}>
          Stop
        </button>
      </p>
    </div>
  );
}

type PromptProps = {
  line: string;
  setLine: (line: string) => void;
  submit: () => void;
  commands: CommandHelp[];
};

function Prompt({ line, setLine, submit, commands }: PromptProps) {
  const { history, queued, db } = useConsole();
  /** Offset from the end of the history; 0 for a new line. */
  const [historyOffset, setHistoryOffset] = useState(0);
  const typed = line.trimStart().toUpperCase();
  const candidates = typed
    ? commands
        .map(({ name }) => name.toUpperCase())
        .filter((name) => name.startsWith(typed) && name !== typed)
        .slice(0, CANDIDATES_MAX)
    : [];

  const onKeyDown = (event: React.KeyboardEvent<HTMLTextAreaElement>) => {
    const step = event.key === "ArrowUp" ? 1 : event.key === "ArrowDown" ? -1 : 0;
    if (event.key === "Enter" && !event.shiftKey && !event.nativeEvent.isComposing)
      event.currentTarget.form?.requestSubmit();
    else if (step && !line.includes("\n")) {
      const next = Math.max(0, Math.min(history.length, historyOffset + step));
      setHistoryOffset(next);
      setLine(next ? history[history.length - next] : "");
    } else if (event.key === "Tab" && !event.shiftKey && candidates.length > 0) setLine(`${candidates[0]} `);
    else return;
    event.preventDefault();
  };
  return (
    <form
      className={css.prompt}
      onSubmit={(event) => {
        event.preventDefault();
        setHistoryOffset(0);
        submit();
      }}
    >
      <label htmlFor="prompt">
        db{db}
        {queued && "(TX)"}&gt;
      </label>
      {/* An input would join pasted lines into one command. */}
      <textarea
        id="prompt"
        rows={1}
        enterKeyHint="send"
        data-search
        autoComplete="off"
        autoCapitalize="off"
        spellCheck={false}
        // biome-ignore lint/a11y/noAutofocus: the prompt is the purpose of this page.
        autoFocus
        value={line}
        onChange={(event) => setLine(event.target.value)}
        onKeyDown={onKeyDown}
      />
      <button type="submit">Run</button>
      <div className={css.candidates}>
        {candidates.map((name) => (
          <button key={name} type="button" tabIndex={-1} onClick={() => setLine(`${name} `)}>
            {name}
          </button>
        ))}
      </div>
    </form>
  );
}
