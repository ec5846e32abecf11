// What the node's HTTP routes send and take. Units are in the names. The types come from the node's own
// description of its API: `npm run types` writes them anew.
import type { components } from "./api.gen.ts";

type Schemas = components["schemas"];

export type Latency = Schemas["Latency"];
export type Cores = Schemas["Cores"];
export type Sample = Schemas["Sample"];
export type Minute = Schemas["Minute"];
export type Addresses = Schemas["Addresses"];
export type Alert = Schemas["Alert"];
export type Alerts = Schemas["AllAlerts"];
export type Role = Schemas["Role"];
export type NodeInfo = Schemas["Node"];

export type Reply =
  | { type: "text" | "status" | "error"; value: string }
  | { type: "bytes"; base64: string }
  | { type: "integer" | "double"; value: number | string }
  | { type: "null" }
  | { type: "boolean"; value: boolean }
  | { type: "list" | "set"; items: Reply[] }
  | { type: "map"; entries: [Reply, Reply][] };
export type RanOn = Schemas["Run"];
export type CommandResult = Omit<Schemas["Answer"], "reply"> & { reply: Reply };
export type CommandHelp = Schemas["Description"];

export type KeyList = Schemas["Listing"];
export type Folder = Schemas["Folder"];
export type KeyTree = Schemas["Tree"];
export type KeysDeleted = Schemas["Deleted"];
export type KeyAbout = Schemas["About"];
export type HotKeys = Schemas["HotKeys"];
export type BigKeys = Schemas["BigKeys"];

export type Segment = Schemas["Segment"];
export type MemoryMap = Schemas["MemoryMap"];

export type Sizes = Schemas["Sizes"];
export type SizePoint = Schemas["SizePoint"];
export type PrefixWorth = Schemas["PrefixWorth"];

export type Client = Schemas["Client"];
export type SlowEntry = Schemas["SlowCommand"];
export type Setting = Schemas["Setting"];

export type ClusterNode = Schemas["NodeState"];
export type Topology = Schemas["Topology"];
export type Overview = Schemas["Overview"];
export type NodeNow = Schemas["NodeNow"];
export type Place = Schemas["Copy"];
export type Located = Schemas["Located"];
export type NodeStats = Schemas["NodeFigures"];
export type ClusterStats = Schemas["ClusterTotals"];

export type CommandLatency = Schemas["CommandLatency"];

/** The body of every error, RFC 9457. */
export type ProblemBody = Partial<Schemas["Problem"]>;
