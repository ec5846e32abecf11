import { type Bytes, bytesOf } from "../keys/bytes";

const ESCAPES: Record<string, string> = { n: "\n", r: "\r", t: "\t", b: "\b", a: "\x07" };
/** An argument is plain characters, and then perhaps one quoted string. */
const ARGUMENT = /^([^ \t\r\n"']*)(?:"((?:[^"\\]|\\.)*)"|'((?:\\'|[^'\\]|\\(?!'))*)')?(?:[ \t\r\n]+|$)/s;

/** Splits a line into arguments as redis-cli does. Null if a quote is open, or no space follows a closing one. */
export function splitArgs(line: string): Bytes[] | null {
  const args: Bytes[] = [];
  let rest = bytesOf(line.trimStart());
  while (rest) {
    const found = ARGUMENT.exec(rest);
    if (!found) return null;
    const [all, plain, doubleQuoted = "", singleQuoted = ""] = found;
    args.push(plain + unescaped(doubleQuoted) + singleQuoted.replaceAll("\\'", "'"));
    rest = rest.slice(all.length);
  }
  return args;
}

/** The commands of a text, one on each line. Null if any line is invalid, so that no part of a script runs. */
export function splitCommands(text: string): { line: string; args: Bytes[] }[] | null {
  const commands = [];
  for (const line of text.split(/[\r\n]/)) {
    const args = splitArgs(line);
    if (!args) return null;
    if (args.length > 0) commands.push({ line: line.trim(), args });
  }
  return commands;
}

function unescaped(text: Bytes): Bytes {
  return text.replace(/\\(?:x([0-9a-fA-F]{2})|(.))/gs, (_, hex, char) =>
    hex ? String.fromCharCode(Number.parseInt(hex, 16)) : (ESCAPES[char] ?? char),
  );
}

/** A string as redis-cli prints it. */
export function quoted(bytes: Bytes): string {
  const escaped = bytes.replace(/["\\]|[^ -~]/g, (byte) => {
    const letter = '"\\'.includes(byte) ? byte : Object.keys(ESCAPES).find((it) => ESCAPES[it] === byte);
    return `\\${letter ?? `x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`}`;
  });
  return `"${escaped}"`;
}

/** The inverse of `splitArgs`. */
export const joinArgs = (args: Bytes[]) =>
  args.map((arg) => (/^[!#-&(-~]+$/.test(arg) ? arg : quoted(arg))).join(" ");
