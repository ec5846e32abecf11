import type { Reply } from "../../api";
import { type Bytes, bytesOf } from "../keys/bytes";
import { quoted } from "./args";

/** The commands whose reply redis-cli prints without quotes. */
const REPORTS =
  /^(info|lolwut|client (list|info)|cluster (nodes|info)|memory (doctor|malloc-stats)|latency (graph|doctor))( |$)/i;

/** A command's reply as redis-cli prints it. */
export function replyText(reply: Reply, args: Bytes[]): string {
  const isReport = reply.type === "text" && REPORTS.test(args.slice(0, 2).join(" "));
  return isReport ? reply.value.replaceAll("\r\n", "\n").trimEnd() : valueText(reply);
}

function valueText(reply: Reply): string {
  switch (reply.type) {
    case "status":
      return reply.value;
    case "error":
    case "integer":
      return `(${reply.type}) ${reply.value}`;
    case "text":
      return quoted(bytesOf(reply.value));
    case "bytes":
      return quoted(atob(reply.base64));
    case "null":
      return "(nil)";
    case "list":
      return numbered(reply.items.map(valueText));
  }
}

function numbered(items: string[]): string {
  const width = String(items.length).length;
  const indent = `\n${" ".repeat(width + 2)}`;
  const lines = items.map((item, i) => `${String(i + 1).padStart(width)}) ${item.replaceAll("\n", indent)}`);
  return lines.join("\n") || "(empty array)";
}
