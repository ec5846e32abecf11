import type { Reply } from "../../api";

/** A reply as redis-cli prints it. */
export function replyText(reply: Reply): string {
  // Multi-line text, such as INFO output, is printed unquoted.
  if (reply.type === "text" && reply.value.includes("\n"))
    return reply.value.replaceAll("\r\n", "\n").trimEnd();
  return valueText(reply);
}

function valueText(reply: Reply): string {
  switch (reply.type) {
    case "status":
      return reply.value;
    case "error":
      return `(error) ${reply.value}`;
    case "text":
      return JSON.stringify(reply.value);
    case "bytes":
      return bytesText(reply.base64);
    case "integer":
    case "double":
      return `(${reply.type}) ${reply.value}`;
    case "boolean":
      return reply.value ? "(true)" : "(false)";
    case "null":
      return "(nil)";
    case "list":
    case "set":
      return numbered(reply.items.map(valueText), reply.type);
    case "map":
      return numbered(
        reply.entries.map(([key, value]) => `${valueText(key)} => ${indented(valueText(value), 3)}`),
        "map",
      );
  }
}

function numbered(items: string[], kind: string): string {
  if (items.length === 0) return `(empty ${kind})`;
  const width = String(items.length).length;
  return items.map((item, i) => `${String(i + 1).padStart(width)}) ${indented(item, width + 2)}`).join("\n");
}

const indented = (text: string, spaces: number) => text.replaceAll("\n", `\n${" ".repeat(spaces)}`);

/** A quoted string. Invalid UTF-8 is escaped as \xHH. */
function bytesText(base64: string): string {
  const bytes = Uint8Array.from(atob(base64), (char) => char.charCodeAt(0));
  try {
    return JSON.stringify(new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes));
  } catch {
    const chars = [...bytes].map((byte) =>
      byte >= 32 && byte < 127 && byte !== 34 && byte !== 92
        ? String.fromCharCode(byte)
        : `\\x${byte.toString(16).padStart(2, "0")}`,
    );
    return `"${chars.join("")}"`;
  }
}
