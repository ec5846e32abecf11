import type { CommandHelp, Sample } from "../../api";
import { bytes, exact } from "../../format";

/** Up to this many keys, KEYS causes no noticeable latency. */
const KEYS_HARMLESS_MAX = 100_000;

/** The warning to confirm before running a dangerous command. Null if no confirmation is needed. */
export function warningFor(args: string[], db: number, sample?: Sample, help?: CommandHelp): string | null {
  const [command, ...rest] = args.map((arg) => arg.toUpperCase());
  const totals = sample ? `: ${exact(sample.items)} keys, ${bytes(sample.memoryBytes)} on this node` : "";
  switch (command) {
    case "FLUSHALL":
      return `This deletes every key in every database, on all nodes${totals}. This cannot be undone.`;
    case "FLUSHDB":
      return `This deletes every key in database ${db}, on all nodes. This cannot be undone.`;
    case "SHUTDOWN":
      return "This stops the node and disconnects its clients, including this page.";
    case "SWAPDB":
      return `Clients of database ${rest[0]} will see the keys of database ${rest[1]}, and vice versa.`;
    case "DEBUG":
      return "DEBUG commands can stop the node or lose data.";
    case "CONFIG":
      return rest[0] === "SET"
        ? `This changes the node's configuration immediately: ${args.slice(2).join(" ")}.`
        : null;
    case "KEYS":
      return sample && sample.items > KEYS_HARMLESS_MAX
        ? `This scans ${exact(sample.items)} keys in one call and delays other clients. Use SCAN to iterate incrementally.`
        : null;
    default:
      return help?.dangerous ? help.summary : null;
  }
}
