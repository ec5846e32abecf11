//! SENTINEL, for clients that use it for service discovery.

use crate::command::flags::{ADMIN, Flags, LOADING, STALE};
use crate::command::spec::Spec;
use crate::command::tokens::ends_with_option;
use crate::command::traits::ON_SENTINEL_PORT;
use crate::command::{Command, Decoded};
use crate::resp::Args;

/// `SENTINEL …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum SentinelCommand<'a> {
    /// `GET-MASTER-ADDR-BY-NAME name`
    Address { name: &'a [u8] },
    /// `MASTERS`
    Masters,
    /// `MASTER name`
    Master { name: &'a [u8] },
    /// `REPLICAS name` and `SLAVES name`
    Replicas { name: &'a [u8] },
    /// `SENTINELS name`
    Sentinels { name: &'a [u8] },
    /// `MYID`
    MyId,
    /// `CKQUORUM name`
    Quorum { name: &'a [u8] },
    /// `FAILOVER name [COORDINATED]`
    Failover { name: &'a [u8] },
    /// `RESET pattern`
    Reset { pattern: &'a [u8] },
    /// `FLUSHCONFIG`
    FlushConfig,
    /// `PENDING-SCRIPTS`
    PendingScripts,
    /// `MONITOR …`, `REMOVE …`, `SET …` and `CONFIG …`
    Configure,
    /// `HELP`
    Help,
}

impl<'a> SentinelCommand<'a> {
    /// The name of the master that the command is about, if it has one.
    #[must_use]
    pub fn master_name(self) -> Option<&'a [u8]> {
        match self {
            Self::Address { name }
            | Self::Master { name }
            | Self::Replicas { name }
            | Self::Sentinels { name }
            | Self::Quorum { name }
            | Self::Failover { name } => Some(name),
            _ => None,
        }
    }
}

pub(super) const SPECS: &[Spec] = &[Spec::container(
    "sentinel",
    "2.8.4",
    "Reports the nodes as Sentinels that monitor one master and its replicas",
    SENTINEL,
)
.traits(ON_SENTINEL_PORT)];

const QUERY: Flags = LOADING.and(STALE);
const CHANGE: Flags = ADMIN.and(QUERY);

const SENTINEL: &[Spec] = &[
    Spec::new("sentinel|get-master-addr-by-name", 3, QUERY, address)
        .doc("2.8.4", "Returns the address of the master")
        .syntax("master-name"),
    Spec::new("sentinel|get-primary-addr-by-name", 3, QUERY, address)
        .doc("8.0.0", "Valkey's name for SENTINEL GET-MASTER-ADDR-BY-NAME")
        .syntax("master-name"),
    Spec::new("sentinel|masters", 2, QUERY, masters).doc("2.8.4", "Lists the only master"),
    Spec::new("sentinel|primaries", 2, QUERY, masters)
        .doc("8.0.0", "Valkey's name for SENTINEL MASTERS"),
    Spec::new("sentinel|master", 3, QUERY, master)
        .doc("2.8.4", "Describes the master")
        .syntax("master-name"),
    Spec::new("sentinel|primary", 3, QUERY, master)
        .doc("8.0.0", "Valkey's name for SENTINEL MASTER")
        .syntax("master-name"),
    Spec::new("sentinel|sentinels", 3, QUERY, |args| {
        Ok(Command::Sentinel(SentinelCommand::Sentinels { name: args.get(2) }))
    })
    .doc("2.8.4", "Lists the other nodes as Sentinels")
    .syntax("master-name"),
    Spec::new("sentinel|replicas", 3, QUERY, replicas)
        .doc("5.0.0", "Lists all nodes but the master as its replicas")
        .syntax("master-name"),
    Spec::new("sentinel|slaves", 3, QUERY, replicas)
        .doc("2.8.0", "Alias of SENTINEL REPLICAS")
        .deprecated("5.0.0", "`SENTINEL REPLICAS`")
        .syntax("master-name"),
    Spec::new("sentinel|ckquorum", 3, QUERY, |args| {
        Ok(Command::Sentinel(SentinelCommand::Quorum { name: args.get(2) }))
    })
    .doc("2.8.4", "Checks that enough nodes are reachable for a failover")
    .syntax("master-name"),
    Spec::new("sentinel|myid", 2, QUERY, |_| Ok(Command::Sentinel(SentinelCommand::MyId)))
        .doc("6.2.0", "Returns the ID of this node"),
    Spec::new("sentinel|failover", -3, CHANGE, failover)
        .doc("2.8.4", "Makes another node the master, without losing writes")
        .syntax("master-name [COORDINATED]"),
    Spec::new("sentinel|reset", 3, CHANGE, |args| {
        Ok(Command::Sentinel(SentinelCommand::Reset { pattern: args.get(2) }))
    })
    .doc("2.8.4", "Counts the masters that match; there is no discovered state to reset")
    .syntax("pattern:string"),
    Spec::new("sentinel|flushconfig", 2, CHANGE, |_| {
        Ok(Command::Sentinel(SentinelCommand::FlushConfig))
    })
    .doc("2.8.4", "Does nothing, because the cluster persists its own state"),
    Spec::new("sentinel|pending-scripts", 2, QUERY, |_| {
        Ok(Command::Sentinel(SentinelCommand::PendingScripts))
    })
    .doc("2.8.4", "Returns an empty list, because there are no notification scripts"),
    Spec::new("sentinel|monitor", -3, CHANGE, configure).doc("2.8.4", NOT_CONFIGURABLE),
    Spec::new("sentinel|remove", -3, CHANGE, configure).doc("2.8.4", NOT_CONFIGURABLE),
    Spec::new("sentinel|set", -3, CHANGE, configure).doc("2.8.4", NOT_CONFIGURABLE),
    Spec::new("sentinel|config", -3, CHANGE, configure).doc("6.2.0", NOT_CONFIGURABLE),
    Spec::new("sentinel|help", 2, QUERY, |_| Ok(Command::Sentinel(SentinelCommand::Help)))
        .doc("6.2.0", "Lists the subcommands with their syntax"),
];

const NOT_CONFIGURABLE: &str = "Fails, because a node monitors only its own cluster";

fn address(args: Args<'_>) -> Decoded<'_> {
    Ok(Command::Sentinel(SentinelCommand::Address { name: args.get(2) }))
}

fn masters(_: Args<'_>) -> Decoded<'_> {
    Ok(Command::Sentinel(SentinelCommand::Masters))
}

fn master(args: Args<'_>) -> Decoded<'_> {
    Ok(Command::Sentinel(SentinelCommand::Master { name: args.get(2) }))
}

fn replicas(args: Args<'_>) -> Decoded<'_> {
    Ok(Command::Sentinel(SentinelCommand::Replicas { name: args.get(2) }))
}

/// Every failover on request is coordinated with the master.
fn failover(args: Args<'_>) -> Decoded<'_> {
    ends_with_option(args, 3, "COORDINATED")?;
    Ok(Command::Sentinel(SentinelCommand::Failover { name: args.get(2) }))
}

fn configure(_: Args<'_>) -> Decoded<'_> {
    Ok(Command::Sentinel(SentinelCommand::Configure))
}
