const ESCAPES: Record<string, string> = { n: "\n", r: "\r", t: "\t", b: "\b", a: "\x07" };

/** Splits a line into arguments as redis-cli does, with "…" and '…'. Null if a quote is not closed. */
export function splitArgs(line: string): string[] | null {
  const args: string[] = [];
  let rest = line.trimStart();
  while (rest) {
    const quoted = /^"((?:[^"\\]|\\.)*)"(?=\s|$)/s.exec(rest) ?? /^'((?:[^'\\]|\\.)*)'(?=\s|$)/s.exec(rest);
    const arg = quoted ?? /^([^\s"']\S*)/.exec(rest);
    if (!arg) return null;
    if (!quoted) args.push(arg[1]);
    else if (rest[0] === "'") args.push(arg[1].replaceAll("\\'", "'"));
    else args.push(unescaped(arg[1]));
    rest = rest.slice(arg[0].length).trimStart();
  }
  return args;
}

function unescaped(text: string): string {
  return text.replace(/\\(?:x([0-9a-fA-F]{2})|(.))/gs, (_, hex, char) =>
    hex ? String.fromCharCode(Number.parseInt(hex, 16)) : (ESCAPES[char] ?? char),
  );
}

/** Quotes and joins arguments; the inverse of `splitArgs`. */
export function joinArgs(args: string[]): string {
  return args
    .map((arg) =>
      /^[^\s"'\\]+$/.test(arg) ? arg : `"${arg.replace(/["\\]/g, "\\$&").replaceAll("\n", "\\n")}"`,
    )
    .join(" ");
}
