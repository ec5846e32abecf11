// Request and response types of the node's HTTP API. Field names carry their units. `npm run types` regenerates
// api.gen.ts from the node's OpenAPI document.
import type { components } from "./api.gen.ts";

type Schemas = components["schemas"];

export type Latency = Schemas["Latency"];
export type ShardMetrics = Schemas["Cores"];
export type Sample = Schemas["Sample"];
export type Minute = Schemas["Minute"];
export type Addresses = Schemas["Addresses"];
export type Alert = Schemas["Alert"];
export type Alerts = Schemas["AllAlerts"];
export type Role = Schemas["Role"];
export type NodeInfo = Schemas["Node"];

/** A reply with the types of RESP2. */
export type Reply =
  | { type: "text" | "status" | "error"; value: string }
  | { type: "bytes"; base64: string }
  | { type: "integer"; value: number | string }
  | { type: "null" }
  | { type: "list"; items: Reply[] };
export type ShardTiming = Schemas["Run"];
export type CommandResult = Omit<Schemas["Answer"], "reply"> & { reply: Reply };
export type CommandHelp = Schemas["Description"];

export type KeyList = Schemas["Listing"];
export type Folder = Schemas["Folder"];
export type KeyTree = Schemas["Tree"];
export type KeysDeleted = Schemas["Deleted"];
export type KeyInfo = Schemas["About"];
export type EditKind = Schemas["EditKind"];
export type HotKeys = Schemas["HotKeys"];
export type BigKeys = Schemas["BigKeys"];

export type Segment = Schemas["Segment"];
export type MemoryMap = Schemas["MemoryMap"];

export type SizingReport = Schemas["Sizes"];
export type SizePoint = Schemas["SizePoint"];
export type DatabaseUsage = Schemas["DatabaseUsage"];
export type DatabaseContents = Schemas["Contents"];
export type PrefixStats = Schemas["PrefixWorth"];

export type Client = Schemas["Client"];
export type SlowEntry = Schemas["SlowCommand"];
export type Queue = Schemas["Queue"];
export type QueueList = Schemas["Queues"];
export type ConsumerGroup = Schemas["ConsumerGroup"];
export type Setting = Schemas["Setting"];
export type ChangedSettings = Schemas["ChangedSettings"];
export type SettingPreview = Schemas["Preview"];
export type ClusterSettings = Schemas["ClusterSettings"];
export type SettingDifference = Schemas["SettingDifference"];

export type ClusterNode = Schemas["NodeState"];
export type Topology = Schemas["Topology"];
export type ClusterOverview = Schemas["Overview"];
export type NodeSummary = Schemas["NodeNow"];
export type Failover = Schemas["Failover"];

export type KeyLocation = Schemas["Located"];
export type ReplicaLag = Schemas["ReplicaLag"];
export type NodeStats = Schemas["NodeFigures"];
export type ClusterStats = Schemas["ClusterTotals"];

export type CommandLatency = Schemas["CommandLatency"];

/** The body of every error, RFC 9457. */
export type ProblemBody = Partial<Schemas["Problem"]>;
