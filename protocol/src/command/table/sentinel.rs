//! SENTINEL, for clients that use it for service discovery.

use crate::command::Command;
use crate::command::flags::{LOADING, STALE};
use crate::command::spec::{Arg, Spec};

/// `SENTINEL …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SentinelCommand {
    /// `GET-MASTER-ADDR-BY-NAME name`
    Address,
    /// `MASTERS`
    Masters,
    /// `MASTER name`
    Master,
    /// `SENTINELS name`, `REPLICAS name` and `SLAVES name`
    Peers,
    /// `MYID`
    MyId,
    /// `CKQUORUM name`
    Quorum,
    /// `HELP`
    Help,
}

pub(super) const SPECS: &[Spec] = &[Spec::container(
    "sentinel",
    "2.8.4",
    "Emulates Sentinel discovery: every name has the same master",
    SENTINEL,
)];

const NAME: &[Arg] = &[Arg::string("master-name")];

const SENTINEL: &[Spec] = &[
    Spec::new("sentinel|get-master-addr-by-name", 3, LOADING.and(STALE), |_| {
        Ok(Command::Sentinel(SentinelCommand::Address))
    })
    .doc("2.8.4", "Returns the address of the primary of all keys, or else of this node")
    .args(NAME),
    Spec::new("sentinel|masters", 2, LOADING.and(STALE), |_| {
        Ok(Command::Sentinel(SentinelCommand::Masters))
    })
    .doc("2.8.4", "Lists the only master"),
    Spec::new("sentinel|master", 3, LOADING.and(STALE), |_| {
        Ok(Command::Sentinel(SentinelCommand::Master))
    })
    .doc("2.8.4", "Describes the master, whatever the name")
    .args(NAME),
    Spec::new("sentinel|sentinels", 3, LOADING.and(STALE), |_| {
        Ok(Command::Sentinel(SentinelCommand::Peers))
    })
    .doc("2.8.4", "Returns an empty list, because there are no other Sentinels")
    .args(NAME),
    Spec::new("sentinel|replicas", 3, LOADING.and(STALE), |_| {
        Ok(Command::Sentinel(SentinelCommand::Peers))
    })
    .doc("5.0.0", "Returns an empty list, because every node serves every key")
    .args(NAME),
    Spec::new("sentinel|slaves", 3, LOADING.and(STALE), |_| {
        Ok(Command::Sentinel(SentinelCommand::Peers))
    })
    .doc("2.8.0", "Returns an empty list; alias of SENTINEL REPLICAS")
    .deprecated("5.0.0", "`SENTINEL REPLICAS`")
    .args(NAME),
    Spec::new("sentinel|ckquorum", 3, LOADING.and(STALE), |_| {
        Ok(Command::Sentinel(SentinelCommand::Quorum))
    })
    .doc("2.8.4", "Reports that the quorum is reachable")
    .args(NAME),
    Spec::new("sentinel|myid", 2, LOADING.and(STALE), |_| {
        Ok(Command::Sentinel(SentinelCommand::MyId))
    })
    .doc("6.2.0", "Returns the ID of this node"),
    Spec::new("sentinel|help", 2, LOADING.and(STALE), |_| {
        Ok(Command::Sentinel(SentinelCommand::Help))
    })
    .doc("6.2.0", "Lists the subcommands with their syntax"),
];
