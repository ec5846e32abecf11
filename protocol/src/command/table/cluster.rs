//! CLUSTER and related commands.

use velodrome_ids::Slot;

use crate::command::flags::{ADMIN, FAST, LOADING, NO_ASYNC_LOADING, NO_MULTI, NOSCRIPT, STALE};
use crate::command::spec::Spec;
use crate::command::tokens::{choice, ends_with_option, integer};
use crate::command::{Command, CommandError, Decoded};
use crate::resp::Args;

/// `CLUSTER …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum ClusterCommand<'a> {
    /// `SLOTS`
    Slots,
    /// `SHARDS`
    Shards,
    /// `NODES`
    Nodes,
    /// `INFO`
    Info,
    /// `MYID`
    MyId,
    /// `MYSHARDID`
    MyShardId,
    /// `KEYSLOT key`
    KeySlot { key: &'a [u8] },
    /// `COUNTKEYSINSLOT slot`
    CountKeysInSlot { slot: Slot },
    /// `GETKEYSINSLOT slot count`
    GetKeysInSlot { slot: Slot, count: u64 },
    /// `REPLICAS node` and `SLAVES node`
    Replicas { node: &'a [u8] },
    /// `LINKS`
    Links,
    /// `STATUS`
    Status,
    /// `STATS` (Velodrome extension).
    Stats,
    /// `CALL node request…` (internal): runs a request about clients or the slow log on a node, or on all for `*`.
    Call { node: &'a [u8], request: Args<'a> },
    /// `LOCATE key`
    Locate { key: &'a [u8] },
    /// `FAILOVER node`
    Failover { node: &'a [u8] },
    /// `LEAVE node [DRYRUN]`
    Leave { node: &'a [u8], dry_run: bool },
    /// `STAY node`
    Stay { node: &'a [u8] },
    /// `FORGET node`
    Forget { node: &'a [u8] },
    /// `PRIMARIES TOGETHER|SPREAD`
    Primaries { together: bool },
    /// `REPLICATION factor`
    Replication { factor: i64 },
    /// `SETTINGS`
    Settings,
    /// `UNSET parameter`
    Unset { parameter: &'a [u8] },
    /// `JOIN nodes [REJOIN]`
    Join { nodes: &'a [u8], is_member: bool },
    /// `HELP`
    Help,
}

pub(super) const SPECS: &[Spec] = &[
    Spec::container("cluster", "3.0.0", "Inspects and manages the cluster", CLUSTER),
    Spec::new("readonly", 1, LOADING.and(STALE).and(FAST), |_| Ok(Command::ReadOnly))
        .doc("3.0.0", "Allows reads from replicas on the current connection")
        .categories(&["connection"]),
    Spec::new("readwrite", 1, LOADING.and(STALE).and(FAST), |_| Ok(Command::ReadWrite))
        .doc("3.0.0", "Reverts READONLY, so that reads go to primaries")
        .categories(&["connection"]),
    Spec::new("asking", 1, FAST, |_| Ok(Command::Asking))
        .doc("3.0.0", "Accepted for cluster clients that follow ASK redirects; has no effect")
        .categories(&["connection"]),
];

const CLUSTER: &[Spec] = &[
    Spec::new("cluster|slots", 2, STALE, |_| Ok(Command::Cluster(ClusterCommand::Slots)))
        .doc("3.0.0", "Returns the mapping of slot ranges to nodes")
        .complexity("O(N) with N the number of slot ranges")
        .tips(&["nondeterministic_output"])
        .deprecated("7.0.0", "`CLUSTER SHARDS`"),
    Spec::new("cluster|shards", 2, STALE, |_| Ok(Command::Cluster(ClusterCommand::Shards)))
        .doc("7.0.0", "Returns the slot ranges with their nodes and the nodes' health")
        .complexity("O(N) with N the number of slot ranges")
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|nodes", 2, STALE, |_| Ok(Command::Cluster(ClusterCommand::Nodes)))
        .doc("3.0.0", "Returns the cluster topology, one node per line")
        .complexity("O(N) with N the number of nodes")
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|info", 2, STALE, |_| Ok(Command::Cluster(ClusterCommand::Info)))
        .doc("3.0.0", "Returns the state of the cluster")
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|myid", 2, STALE, |_| Ok(Command::Cluster(ClusterCommand::MyId)))
        .doc("3.0.0", "Returns the ID of this node"),
    Spec::new("cluster|myshardid", 2, LOADING.and(STALE), |_| {
        Ok(Command::Cluster(ClusterCommand::MyShardId))
    })
    .doc("7.2.0", "Returns the Redis Cluster shard ID, which is the node ID here")
    .tips(&["nondeterministic_output"]),
    Spec::new("cluster|keyslot", 3, STALE, |args| {
        Ok(Command::Cluster(ClusterCommand::KeySlot { key: args.get(2) }))
    })
    .doc("3.0.0", "Returns the hash slot of a key")
    .complexity("O(N) with N the key's length")
    .syntax("key:string"),
    Spec::new("cluster|countkeysinslot", 3, STALE, countkeysinslot)
        .doc("3.0.0", "Returns the number of keys in a hash slot")
        .syntax("slot:int"),
    Spec::new("cluster|getkeysinslot", 4, STALE, getkeysinslot)
        .doc("3.0.0", "Returns key names from a hash slot")
        .complexity("O(N) with N the number of keys requested")
        .tips(&["nondeterministic_output"])
        .syntax("slot:int count:int"),
    Spec::new("cluster|replicas", 3, ADMIN.and(STALE), |args| {
        Ok(Command::Cluster(ClusterCommand::Replicas { node: args.get(2) }))
    })
    .doc("5.0.0", "Lists the replicas of a node")
    .tips(&["nondeterministic_output"])
    .syntax("node-id"),
    Spec::new("cluster|slaves", 3, ADMIN.and(STALE), |args| {
        Ok(Command::Cluster(ClusterCommand::Replicas { node: args.get(2) }))
    })
    .doc("3.0.0", "Lists the replicas of a node; alias of CLUSTER REPLICAS")
    .tips(&["nondeterministic_output"])
    .deprecated("5.0.0", "`CLUSTER REPLICAS`")
    .syntax("node-id"),
    Spec::new("cluster|links", 2, STALE, |_| Ok(Command::Cluster(ClusterCommand::Links)))
        .doc("7.0.0", "Lists the links to other nodes")
        .complexity("O(N) with N the number of nodes")
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|status", 2, STALE, |_| Ok(Command::Cluster(ClusterCommand::Status)))
        .doc("7.2.0", "Returns the nodes, their health and rebalancing progress, as JSON")
        .complexity("O(N) with N the number of nodes")
        .tips(&["nondeterministic_output"]),
    Spec::new("cluster|stats", 2, STALE.and(NO_MULTI), |_| {
        Ok(Command::Cluster(ClusterCommand::Stats))
    })
    .doc("7.2.4", "Returns aggregated metrics for each node, as JSON")
    .complexity("O(N) with N the number of shards")
    .tips(&["nondeterministic_output"]),
    Spec::new("cluster|call", -5, ADMIN.and(STALE).and(NO_MULTI).and(NOSCRIPT), |args| {
        Ok(Command::Cluster(ClusterCommand::Call { node: args.get(2), request: args.slice(3) }))
    })
    .doc(
        "7.4.0",
        "Internal: the HTTP API reaches the clients, slow logs and settings of other nodes with it",
    )
    .complexity("O(N) with N the number of shards")
    .syntax("node command arg..."),
    Spec::new("cluster|locate", 3, STALE, |args| {
        Ok(Command::Cluster(ClusterCommand::Locate { key: args.get(2) }))
    })
    .doc("7.2.0", "Returns a key's slot and the nodes and shards that store it, as JSON")
    .tips(&["nondeterministic_output"])
    .syntax("key:string"),
    Spec::new("cluster|failover", 3, ADMIN.and(STALE).and(NO_ASYNC_LOADING), |args| {
        Ok(Command::Cluster(ClusterCommand::Failover { node: args.get(2) }))
    })
    .doc("3.0.0", "Fails over the groups that a node is primary for to other nodes")
    .syntax("node"),
    Spec::new("cluster|leave", -3, ADMIN.and(STALE), |args| {
        let dry_run = ends_with_option(args, 3, "DRYRUN")?;
        Ok(Command::Cluster(ClusterCommand::Leave { node: args.get(2), dry_run }))
    })
    .doc("7.2.0", "Migrates all data off a node and removes it from the cluster")
    .syntax("node [DRYRUN]"),
    Spec::new("cluster|stay", 3, ADMIN.and(STALE), |args| {
        Ok(Command::Cluster(ClusterCommand::Stay { node: args.get(2) }))
    })
    .doc("7.2.0", "Cancels a node's pending CLUSTER LEAVE")
    .syntax("node"),
    Spec::new("cluster|forget", 3, ADMIN.and(STALE).and(NO_ASYNC_LOADING), |args| {
        Ok(Command::Cluster(ClusterCommand::Forget { node: args.get(2) }))
    })
    .doc("3.0.0", "Removes a failed node from the cluster")
    .syntax("node"),
    Spec::new("cluster|primaries", 3, ADMIN.and(STALE), |args| {
        let together = choice(args.get(2), &[("TOGETHER", true), ("SPREAD", false)])?;
        Ok(Command::Cluster(ClusterCommand::Primaries { together }))
    })
    .doc("7.4.0", "Places all primaries on one node, or spreads them over all nodes")
    .syntax("(mode: TOGETHER | SPREAD)"),
    Spec::new("cluster|replication", 3, ADMIN.and(STALE), |args| {
        Ok(Command::Cluster(ClusterCommand::Replication { factor: integer(args.get(2))? }))
    })
    .doc("7.4.0", "Sets the number of nodes that store each key")
    .syntax("factor:int"),
    Spec::new("cluster|settings", 2, ADMIN.and(STALE), |_| {
        Ok(Command::Cluster(ClusterCommand::Settings))
    })
    .doc("7.4.0", "Returns the cluster-wide settings and those of each node, as JSON")
    .complexity("O(N) with N the number of nodes")
    .tips(&["nondeterministic_output"]),
    Spec::new("cluster|unset", 3, ADMIN.and(STALE), |args| {
        Ok(Command::Cluster(ClusterCommand::Unset { parameter: args.get(2) }))
    })
    .doc("7.4.0", "Removes a cluster-wide setting, so that each node's own value applies again")
    .syntax("parameter"),
    Spec::new("cluster|join", -3, ADMIN.and(STALE), |args| {
        let is_member = ends_with_option(args, 3, "REJOIN")?;
        Ok(Command::Cluster(ClusterCommand::Join { nodes: args.get(2), is_member }))
    })
    .doc("7.2.4", "Restarts this empty standalone node as a member of a cluster")
    .syntax("nodes [REJOIN]"),
    Spec::new("cluster|help", 2, LOADING.and(STALE), |_| {
        Ok(Command::Cluster(ClusterCommand::Help))
    })
    .doc("5.0.0", "Lists the subcommands with their syntax"),
];

fn countkeysinslot(args: Args<'_>) -> Decoded<'_> {
    let slot = slot(args.get(2))?.ok_or(CommandError::Static("ERR Invalid slot"))?;
    Ok(Command::Cluster(ClusterCommand::CountKeysInSlot { slot }))
}

fn getkeysinslot(args: Args<'_>) -> Decoded<'_> {
    let error = || CommandError::Static("ERR Invalid slot or number of keys");
    let slot = slot(args.get(2))?;
    let count = u64::try_from(integer(args.get(3))?).map_err(|_| error())?;
    let slot = slot.ok_or_else(error)?;
    Ok(Command::Cluster(ClusterCommand::GetKeysInSlot { slot, count }))
}

/// Parses a slot number. `None` if it is an integer but out of range.
pub(super) fn slot(text: &[u8]) -> Result<Option<Slot>, CommandError> {
    let number = integer(text)?;
    Ok(u16::try_from(number).ok().and_then(Slot::checked))
}
