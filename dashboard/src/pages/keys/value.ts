/**
 * Pretty-prints JSON with `indent` spaces per level, or minifies it if `indent` is 0. Null if it is not a JSON
 * document. Tokens are kept verbatim, because parsing would round large numbers.
 */
export function formatJson(text: string, indent: number): string | null {
  try {
    const parsed = JSON.parse(text);
    if (indent > 0 && (typeof parsed !== "object" || parsed === null)) return null;
  } catch {
    return null;
  }
  const tokens = tokensOf(text);
  let depth = 0;
  let result = "";
  const line = () => (indent > 0 ? `\n${" ".repeat(indent * depth)}` : "");
  tokens.forEach((token, i) => {
    const previous = tokens[i - 1];
    if (token === "}" || token === "]") {
      depth -= 1;
      if (previous !== "{" && previous !== "[") result += line();
    } else if (previous === "{" || previous === "[" || previous === ",") result += line();
    result += token;
    if (token === "{" || token === "[") depth += 1;
    if (token === ":" && indent > 0) result += " ";
  });
  return result;
}

/** A JSON value: the text of a scalar, or an opening bracket or brace with its children. */
export type JsonNode = { name: string; token: string; children?: JsonNode[] };

/** Parses valid JSON. Unlike `JSON.parse`, it keeps large numbers and the order of numeric names. */
export function parseJson(text: string): JsonNode {
  const tokens = tokensOf(text);
  let at = 0;
  const value = (name: string): JsonNode => {
    const token = tokens[at++];
    if (token !== "{" && token !== "[") return { name, token };
    const children: JsonNode[] = [];
    while (tokens[at] !== "}" && tokens[at] !== "]") {
      if (children.length > 0) at += 1;
      const child = token === "{" ? tokens[at] : String(children.length);
      if (token === "{") at += 2;
      children.push(value(child));
    }
    at += 1;
    return { name, token, children };
  };
  return value("$");
}

function tokensOf(text: string): string[] {
  return text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+/g) ?? [];
}

/** A hex dump: offset, 16 bytes, and their printable ASCII characters. */
export function hexDump(bytes: Uint8Array): string {
  const lines: string[] = [];
  for (let offset = 0; offset < bytes.length; offset += 16) {
    const row = [...bytes.subarray(offset, offset + 16)];
    const hex = row.map((byte) => byte.toString(16).padStart(2, "0"));
    const ascii = row.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "·"));
    const halves = `${hex.slice(0, 8).join(" ").padEnd(23)}  ${hex.slice(8).join(" ").padEnd(23)}`;
    lines.push(`${offset.toString(16).padStart(6, "0")}  ${halves}  ${ascii.join("")}`);
  }
  return lines.join("\n");
}
