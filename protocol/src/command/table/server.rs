//! Server commands: databases, configuration, persistence, memory and diagnostics.

use crate::command::flags::{
    ADMIN, ALLOW_BUSY, ANYTIME, FAST, Flags, LOADING, NO_ASYNC_LOADING, NO_MULTI, NOSCRIPT,
    READONLY, STALE, WRITE,
};
use crate::command::spec::{KeySpec, Spec};
use crate::command::tokens::{Tokens, database, ends_with_option, integer, is};
use crate::command::traits::{BEFORE_JOIN, INSPECTS, NEVER_PAUSED, ON_SENTINEL_PORT};
use crate::command::{Command, CommandError, Decoded, Keys, Order};
use crate::resp::Args;

use super::acl;
use super::introspection::{self, CommandCommand};

/// `SHUTDOWN`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shutdown {
    /// `SAVE` or `NOSAVE`.
    pub save: Option<bool>,
    /// `NOW`: do not wait for replicas.
    pub now: bool,
    /// `FORCE`: ignore errors that would prevent the shutdown.
    pub force: bool,
    /// `ABORT`: cancel a shutdown in progress.
    pub abort: bool,
}

/// `CONFIG …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum ConfigCommand<'a> {
    /// `GET pattern…`
    Get { patterns: Args<'a> },
    /// `SET (parameter value)…`
    Set { pairs: Keys<'a> },
    /// `RESETSTAT`
    ResetStat,
    /// `REWRITE`
    Rewrite,
}

/// `MEMORY …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum MemoryCommand<'a> {
    /// `USAGE key [SAMPLES count]`
    Usage { key: &'a [u8], samples: Option<u64> },
    /// `STATS`
    Stats,
    /// `MAP` (Velodrome extension).
    Map,
    /// `FORECAST` (Velodrome extension).
    Forecast,
    /// `DOCTOR`
    Doctor,
    /// `MALLOC-STATS`
    MallocStats,
    /// `PURGE`
    Purge,
}

/// `LATENCY …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum LatencyCommand<'a> {
    /// `LATEST`
    Latest,
    /// `HISTORY event`
    History { event: &'a [u8] },
    /// `GRAPH event`
    Graph { event: &'a [u8] },
    /// `DOCTOR`
    Doctor,
    /// `RESET [event…]`. No events means all.
    Reset { events: Args<'a> },
    /// `HISTOGRAM [command…]`. No commands means all.
    Histogram { commands: Args<'a> },
    /// `COMMANDS` (Velodrome extension).
    Commands,
}

pub(super) const RANKING_TIPS: &[&str] =
    &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"];

const SAVE_FLAGS: Flags = ADMIN.and(NOSCRIPT).and(NO_ASYNC_LOADING);

pub(super) const SPECS: &[Spec] = &[
    Spec::new("flushdb", -1, WRITE, |args| {
        is_flush_mode(args.slice(1)).then_some(Command::FlushDb).ok_or(CommandError::Syntax)
    })
    .doc("1.0.0", "Deletes all keys in the current database")
    .complexity("O(1) immediately, O(N) in the background")
    .categories(&["keyspace", "dangerous"])
    .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
    .syntax("[async: ASYNC@4.0.0 | SYNC@6.2.0]")
    .ordered(Order::FENCE),
    Spec::new("flushall", -1, WRITE, |args| {
        is_flush_mode(args.slice(1)).then_some(Command::FlushAll).ok_or(CommandError::Syntax)
    })
    .doc("1.0.0", "Deletes all keys in all databases")
    .complexity("O(1) immediately, O(N) in the background")
    .categories(&["keyspace", "dangerous"])
    .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
    .syntax("[async: ASYNC@4.0.0 | SYNC@6.2.0]")
    .ordered(Order::FENCE),
    Spec::new("swapdb", 3, WRITE.and(FAST), swapdb)
        .doc("4.0.0", "Swaps the contents of two databases")
        .complexity("O(N) with N the watched keys of both databases")
        .categories(&["keyspace", "dangerous"])
        .syntax("index1:int index2:int")
        .ordered(Order::FENCE),
    Spec::new("monitor", 1, ANYTIME.and(ADMIN), |_| Ok(Command::Monitor))
        .doc("1.0.0", "Streams every command that the server executes"),
    Spec::new("dbsize", 1, READONLY.and(FAST), |_| Ok(Command::DbSize))
        .doc("1.0.0", "Returns the number of keys in the current database")
        .categories(&["keyspace"])
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"]),
    Spec::new("info", -1, LOADING.and(STALE), |args| Ok(Command::Info { sections: args.slice(1) }))
        .doc("1.0.0", "Returns server information and statistics, by section")
        .categories(&["dangerous"])
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .syntax("[section...]")
        .traits(ON_SENTINEL_PORT.and(BEFORE_JOIN).and(NEVER_PAUSED)),
    Spec::new("gauges", 1, ANYTIME.and(ADMIN), |_| Ok(Command::Gauges))
        .doc("7.2.4", "Returns the latest metrics of each shard, and the alerts, as JSON")
        .complexity("O(N) with N the number of shards")
        .tips(&["nondeterministic_output"]),
    Spec::new("time", 1, LOADING.and(STALE).and(FAST), |_| Ok(Command::Time))
        .doc("2.6.0", "Returns the server's current time")
        .tips(&["nondeterministic_output"])
        .traits(BEFORE_JOIN),
    Spec::new("role", 1, ANYTIME.and(FAST), |_| Ok(Command::Role))
        .doc("2.8.12", "Returns the node's replication role")
        .categories(&["admin", "dangerous"])
        .traits(ON_SENTINEL_PORT),
    Spec::new("save", 1, SAVE_FLAGS.and(NO_MULTI), |_| Ok(Command::Save))
        .doc("1.0.0", "Writes a snapshot and replies once it is on disk")
        .complexity("O(N) with N the number of keys"),
    Spec::new("bgsave", -1, SAVE_FLAGS, bgsave)
        .doc("1.0.0", "Writes a snapshot in the background")
        .syntax("[SCHEDULE]@3.2.2"),
    Spec::new("bgrewriteaof", 1, SAVE_FLAGS, |_| Ok(Command::BgRewriteAof))
        .doc("1.0.0", "Compacts the append-only log by writing a snapshot in the background"),
    Spec::new("sync", 1, SAVE_FLAGS.and(NO_MULTI), |_| Ok(Command::Sync))
        .doc("1.0.0", "Sends all keys as an RDB file, for redis-cli --rdb")
        .complexity("O(N) with N the number of keys"),
    Spec::new("replconf", -1, ANYTIME.and(ADMIN).and(ALLOW_BUSY), replica_config)
        .doc("3.0.0", "Prepares the connection for SYNC")
        .syntax("[setting: option value]..."),
    Spec::new("lastsave", 1, LOADING.and(STALE).and(FAST), |_| Ok(Command::LastSave))
        .doc("1.0.0", "Returns the Unix time of the last snapshot")
        .categories(&["admin", "dangerous"])
        .tips(&["nondeterministic_output"]),
    Spec::new("shutdown", -1, ANYTIME.and(ADMIN).and(NO_MULTI).and(ALLOW_BUSY), shutdown)
        .doc("1.0.0", "Shuts down the server")
        .syntax("[nosave_save: NOSAVE | SAVE] [NOW]@7.0.0 [FORCE]@7.0.0 [ABORT]@7.0.0")
        .traits(BEFORE_JOIN.and(NEVER_PAUSED)),
    Spec::container("acl", "6.0.0", "Manages ACL users and permissions", acl::SUBCOMMANDS),
    Spec::container("config", "2.0.0", "Reads and changes the configuration", CONFIG)
        .traits(NEVER_PAUSED),
    Spec::container("memory", "4.0.0", "Inspects memory usage", MEMORY),
    Spec::container(
        "module",
        "4.0.0",
        "Lists the Redis modules whose commands are built in",
        MODULE,
    ),
    Spec::container("latency", "2.8.13", "Inspects latency statistics", LATENCY),
    Spec::new("command", -1, LOADING.and(STALE), |_| Ok(Command::Command(CommandCommand::All)))
        .doc("2.8.13", "Returns the metadata of all commands")
        .complexity("O(N) with N the number of commands")
        .categories(&["connection"])
        .tips(&["nondeterministic_output_order"])
        .subcommands(introspection::SUBCOMMANDS)
        .traits(ON_SENTINEL_PORT.and(BEFORE_JOIN)),
    Spec::new("queues", -1, ADMIN.and(READONLY), |args| {
        Ok(Command::Queues { is_local: ends_with_option(args, 1, "LOCAL")? })
    })
    .doc("7.4.0", "Lists the lists and streams in use, with their backlog and consumers, as JSON")
    .complexity("O(N) with N the number of shards")
    .tips(RANKING_TIPS)
    .syntax("[LOCAL]"),
    Spec::new("bigkeys", -1, ADMIN.and(READONLY), |args| {
        Ok(Command::BigKeys { count: count(args)? })
    })
    .doc("7.2.4", "Lists the keys that use the most memory")
    .tips(RANKING_TIPS)
    .syntax("[COUNT count:int]"),
];

const CONFIG: &[Spec] = &[
    Spec::new("config|get", -3, ANYTIME.and(ADMIN), |args| {
        Ok(Command::Config(ConfigCommand::Get { patterns: args.slice(2) }))
    })
    .doc("2.0.0", "Returns the configuration parameters that match glob patterns")
    .complexity("O(N) with N the number of settings")
    .syntax("(parameter: parameter)...")
    .traits(INSPECTS),
    Spec::new("config|set", -4, ANYTIME.and(ADMIN), config_set)
        .doc("2.0.0", "Sets configuration parameters at runtime")
        .complexity("O(N) with N the number of settings")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .syntax("(parameter_value: parameter value)...")
        .secret(|_| Some(2)),
    Spec::new("config|resetstat", 2, ANYTIME.and(ADMIN), |_| {
        Ok(Command::Config(ConfigCommand::ResetStat))
    })
    .doc("2.0.0", "Resets the statistics reported by INFO"),
    Spec::new("config|rewrite", 2, ANYTIME.and(ADMIN), |_| {
        Ok(Command::Config(ConfigCommand::Rewrite))
    })
    .doc("2.8.0", "Saves the current settings to the configuration file"),
    Spec::help("config|help", "5.0.0"),
];

const MEMORY: &[Spec] = &[
    Spec::new("memory|usage", -3, READONLY, memory_usage)
        .doc("4.0.0", "Returns the memory used by a key and its value, in bytes")
        .keys(&[KeySpec::one(2, &["RO"])])
        .syntax("key [SAMPLES count:int]"),
    Spec::new("memory|stats", 2, Flags::NONE, |_| Ok(Command::Memory(MemoryCommand::Stats)))
        .doc("4.0.0", "Returns a breakdown of memory usage")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
    Spec::new("memory|map", 2, ADMIN.and(READONLY), |_| Ok(Command::Memory(MemoryCommand::Map)))
        .doc("7.2.4", "Returns the memory segments of each shard, as JSON")
        .complexity("O(N) with N the number of segments")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
    Spec::new("memory|forecast", 2, READONLY, |_| Ok(Command::Memory(MemoryCommand::Forecast)))
        .doc("7.2.4", "Returns each shard's hit-ratio curve for other memory limits, as JSON")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
    Spec::new("memory|doctor", 2, Flags::NONE, |_| Ok(Command::Memory(MemoryCommand::Doctor)))
        .doc("4.0.0", "Reports memory problems, with advice")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
    Spec::new("memory|malloc-stats", 2, Flags::NONE, |_| {
        Ok(Command::Memory(MemoryCommand::MallocStats))
    })
    .doc("4.0.0", "Returns information about the memory allocator")
    .tips(&[
        "nondeterministic_output",
        "request_policy:all_shards",
        "response_policy:special",
    ]),
    Spec::new("memory|purge", 2, Flags::NONE, |_| Ok(Command::Memory(MemoryCommand::Purge)))
        .doc("4.0.0", "Releases a bounded amount of unused memory")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
    Spec::help("memory|help", "4.0.0"),
];

const MODULE: &[Spec] = &[
    Spec::new("module|list", 2, ADMIN.and(NOSCRIPT), |_| Ok(Command::Modules))
        .doc("4.0.0", "Returns the Redis modules whose commands are built in")
        .tips(&["nondeterministic_output_order"]),
    Spec::help("module|help", "5.0.0"),
];

const LATENCY: &[Spec] = &[
    Spec::new("latency|latest", 2, ANYTIME.and(ADMIN), |_| {
        Ok(Command::Latency(LatencyCommand::Latest))
    })
    .doc("2.8.13", "Returns the latest latency spike of each event")
    .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"]),
    Spec::new("latency|history", 3, ANYTIME.and(ADMIN), |args| {
        Ok(Command::Latency(LatencyCommand::History { event: args.get(2) }))
    })
    .doc("2.8.13", "Returns the recorded latency spikes of an event")
    .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
    .syntax("event"),
    Spec::new("latency|graph", 3, ANYTIME.and(ADMIN), |args| {
        Ok(Command::Latency(LatencyCommand::Graph { event: args.get(2) }))
    })
    .doc("2.8.13", "Draws the recorded latency spikes of an event as text")
    .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
    .syntax("event"),
    Spec::new("latency|doctor", 2, ANYTIME.and(ADMIN), |_| {
        Ok(Command::Latency(LatencyCommand::Doctor))
    })
    .doc("2.8.13", "Describes the recorded latency spikes, and where to look for their cause")
    .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"]),
    Spec::new("latency|reset", -2, ANYTIME.and(ADMIN), |args| {
        Ok(Command::Latency(LatencyCommand::Reset { events: args.slice(2) }))
    })
    .doc("2.8.13", "Clears the latency spikes of the given events, or of all")
    .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
    .syntax("[event...]"),
    Spec::new("latency|histogram", -2, ANYTIME.and(ADMIN), |args| {
        Ok(Command::Latency(LatencyCommand::Histogram { commands: args.slice(2) }))
    })
    .doc("7.0.0", "Returns the latency histograms of commands")
    .complexity("O(N) with N the number of commands")
    .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
    .syntax("[command...]"),
    Spec::new("latency|commands", 2, ANYTIME.and(ADMIN), |_| {
        Ok(Command::Latency(LatencyCommand::Commands))
    })
    .doc("7.0.0", "Returns each command's queueing and execution time, as JSON")
    .tips(&["nondeterministic_output"]),
    Spec::help("latency|help", "2.8.13"),
];

fn swapdb(args: Args<'_>) -> Decoded<'_> {
    let first =
        database(args.get(1)).map_err(|_| CommandError::Static("ERR invalid first DB index"))?;
    let second =
        database(args.get(2)).map_err(|_| CommandError::Static("ERR invalid second DB index"))?;
    Ok(Command::SwapDb { dbs: [first, second] })
}

/// Whether the options are `ASYNC`, `SYNC` or nothing, which all mean the same.
pub(super) fn is_flush_mode(options: Args<'_>) -> bool {
    options.len() <= 1 && options.iter().all(|mode| is(mode, "ASYNC") || is(mode, "SYNC"))
}

fn replica_config(args: Args<'_>) -> Decoded<'_> {
    let (mut is_rdb_only, mut tokens) = (false, Tokens::new(args, 1));
    while let Some(option) = tokens.next() {
        match tokens.value()? {
            value if is(option, "RDB-ONLY") => is_rdb_only = value == b"1",
            _ if is(option, "CAPA") => {}
            _ => {
                return Err(CommandError::with_argument(
                    "ERR Unrecognized REPLCONF option: {}",
                    option,
                ));
            }
        }
    }
    Ok(Command::ReplicaConfig { is_rdb_only })
}

fn bgsave(args: Args<'_>) -> Decoded<'_> {
    ends_with_option(args, 1, "SCHEDULE").map(|_| Command::BgSave)
}

fn shutdown(args: Args<'_>) -> Decoded<'_> {
    let mut shutdown = Shutdown::default();
    for token in args.slice(1).iter() {
        match token {
            _ if is(token, "SAVE") && shutdown.save != Some(false) => shutdown.save = Some(true),
            _ if is(token, "NOSAVE") && shutdown.save != Some(true) => shutdown.save = Some(false),
            _ if is(token, "NOW") => shutdown.now = true,
            _ if is(token, "FORCE") => shutdown.force = true,
            _ if is(token, "ABORT") => shutdown.abort = true,
            _ => return Err(CommandError::Syntax),
        }
    }
    let other = shutdown.save.is_some() || shutdown.now || shutdown.force;
    if shutdown.abort && other {
        return Err(CommandError::Syntax);
    }
    Ok(Command::Shutdown(shutdown))
}

fn memory_usage(args: Args<'_>) -> Decoded<'_> {
    let samples = match args.len() {
        3 => None,
        5 if is(args.get(3), "SAMPLES") => {
            Some(u64::try_from(integer(args.get(4))?).map_err(|_| CommandError::Syntax)?)
        }
        _ => return Err(CommandError::Syntax),
    };
    Ok(Command::Memory(MemoryCommand::Usage { key: args.get(2), samples }))
}

/// The default COUNT of HOTKEYS and BIGKEYS.
const COUNT_DEFAULT: u64 = 10;

/// `[COUNT count]`
pub(super) fn count(args: Args<'_>) -> Result<u64, CommandError> {
    let mut tokens = Tokens::new(args, 1);
    let Some(token) = tokens.next() else { return Ok(COUNT_DEFAULT) };
    if !is(token, "COUNT") || tokens.remaining() != 1 {
        return Err(CommandError::Syntax);
    }
    tokens.count()
}

fn config_set(args: Args<'_>) -> Decoded<'_> {
    let pairs = args.slice(2);
    if !pairs.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    Ok(Command::Config(ConfigCommand::Set { pairs: Keys::with_values(pairs) }))
}
