//! Client-side caching (CLIENT TRACKING): clients receive an invalidation when a key that they read
//! changes.
//!
//! The shard that serves a read records the reader ([`Readers`]). The next effect on that key
//! removes the entry and sends a message to the reader's shard, which writes the invalidation to
//! the client.
//!
//! ```text
//!   client's shard C                        key's shard S
//!   GET k: reserves an entry ──── request ─► records (k, client), reads the old value
//!   fills the entry ◄────────── old value ─
//!                                            k is written: removes (k, client)
//!   after all entries ◄────── invalidation ─
//! ```
//!
//! **No client keeps a stale value.** It would if it received the old value after the invalidation.
//! The two may take different paths: the old value may wait for replicas, other shards or earlier
//! replies, or arrive over another link. But its entry in the client's reply queue was reserved
//! before S read it, and so before the write. C therefore queues an invalidation behind every entry
//! that is reserved when it arrives, filled or not. An invalidation may thus hit a newer value,
//! which only costs another read. The exception is a command that is blocked: it has read nothing
//! that it will return, so invalidations overtake it.
//!
//! S may be a replica. It then invalidates when it applies the change, which the primary's
//! invalidation could precede. For this reason the reads of a BCAST client are tracked too, once
//! a replica has served it.
//!
//! When S cannot notify C reliably, C's clients get an invalidation without a key, which flushes
//! their caches:
//!
//! - S no longer serves or replicates some slot, or its keys were flushed, swapped or
//!   resynchronised: S sends a flush to all readers.
//! - A link between the nodes has closed, and messages may be lost: C flushes at once, because S
//!   may be dead, and S sends C a flush as soon as the link is back, because S may have noticed
//!   later.
//! - S forwarded a read to another shard, which does not know the client: S sends C a flush after
//!   the reply.
//! - Too many invalidations are queued for C: one flush replaces them.
//!
//! With BCAST, C sends its clients' prefixes to all shards, which then notify C of every change to
//! a matching key. The client gets its reply once they all know. A shard that learns of them later, for
//! example over a new link, may have missed changes, and sends C a flush.
//!
//! C tells a BCAST client only of the keys in its user's databases.
//!
//! With REDIRECT, C passes invalidations on to the target's shard. If that is on another node, the
//! target's cache is flushed when their link ends, and again when the next begins.

mod readers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hashbrown::HashMap;
use serde::{Deserialize, Serialize};
use velodrome_net::ConnId;
use velodrome_protocol::command::Tracking as TrackingOptions;
use velodrome_protocol::resp::Encoder;

use crate::limits::{PREFIX_LEN_BYTES_MAX, PREFIXES_MAX};

pub(crate) use readers::{Reader, ReaderLimits, Readers};

/// A client's CLIENT TRACKING ON options.
#[derive(Debug, Default)]
pub(crate) struct Tracking {
    /// REDIRECT: the client that receives the invalidations instead. The id of a client on another node
    /// has its shard's address too (`remote_client_id`).
    pub(crate) redirect: Option<u64>,
    /// The REDIRECT target has disconnected.
    pub(crate) is_broken: bool,
    /// BCAST mode, and its key prefixes.
    pub(crate) broadcast: bool,
    pub(crate) prefixes: Vec<Box<[u8]>>,
    pub(crate) opt_in: bool,
    pub(crate) opt_out: bool,
    pub(crate) no_loop: bool,
    /// CLIENT CACHING was called for the next command or transaction.
    pub(crate) caching: bool,
    /// One of its reads has been sent to a replica.
    pub(crate) has_read_replica: bool,
}

impl Tracking {
    /// Whether the keys of the client's next read are tracked for client-side caching.
    pub(crate) fn tracks_reads(&self) -> bool {
        if self.broadcast { self.has_read_replica } else { self.opt_in == self.caching }
    }

    /// Whether the client is told of a change to a key that it has read. It may have switched to
    /// BCAST since.
    pub(crate) fn wants_invalidation_of_read(&self, key: &[u8]) -> bool {
        !self.broadcast
            || self.has_read_replica && self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Groups changed keys by the client's BCAST prefixes, which do not overlap. As in Redis, each group is one message.
    pub(crate) fn group_by_prefix<'k>(
        &self,
        keys: impl Iterator<Item = &'k Arc<[u8]>>,
    ) -> Vec<Vec<Arc<[u8]>>> {
        let mut groups = BTreeMap::<usize, BTreeSet<&Arc<[u8]>>>::new();
        for key in keys {
            if let Some(at) = self.prefixes.iter().position(|prefix| key.starts_with(prefix)) {
                groups.entry(at).or_default().insert(key);
            }
        }
        groups.into_values().map(|keys| keys.into_iter().cloned().collect()).collect()
    }
}

/// An invalidation for a shard's clients.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Invalidation {
    /// Everything.
    All,
    /// A key that this client has read.
    Read {
        client: u64,
        #[serde(with = "velodrome_commands::shared")]
        key: Arc<[u8]>,
    },
    /// A key that matches a BCAST prefix. `by` is an encoded [`ChangeOrigin`].
    Prefixed {
        by: u64,
        #[serde(with = "velodrome_commands::shared")]
        key: Arc<[u8]>,
    },
}

/// Who has changed a key, and in which database.
///
/// It travels as a client id with the database in the bits for a shard's address, which release 0.4.0 ignores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChangeOrigin {
    /// The client's id on its own node if it has set NOLOOP, or else 0.
    pub(crate) client: u64,
    /// `None` from a node of release 0.4.0.
    pub(crate) db: Option<u8>,
}

impl ChangeOrigin {
    pub(crate) const CLIENT_BITS: u32 = 48;
    const CLIENT_MASK: u64 = (1 << Self::CLIENT_BITS) - 1;
    /// The highest byte if the next is a database. No cluster has that many shard addresses.
    const HAS_DATABASE: u8 = u8::MAX;

    fn encode(client: u64, db: u8) -> u64 {
        u64::from_be_bytes([Self::HAS_DATABASE, db, 0, 0, 0, 0, 0, 0]) | client & Self::CLIENT_MASK
    }

    pub(crate) fn decode(bits: u64) -> Self {
        let [mark, db, ..] = bits.to_be_bytes();
        Self { client: bits & Self::CLIENT_MASK, db: (mark == Self::HAS_DATABASE).then_some(db) }
    }
}

/// The clients of one shard that track keys.
#[derive(Debug, Default)]
pub(crate) struct TrackingClients {
    /// The connections of the tracking clients, by client id.
    pub(crate) conns: HashMap<u64, ConnId>,
    /// The connections of the clients in BCAST mode, by client id.
    pub(crate) listeners: HashMap<u64, ConnId>,
    /// How many clients have registered each prefix.
    pub(crate) prefixes: HashMap<Arc<[u8]>, usize>,
}

pub(crate) const NO_REDIRECT_TARGET: &str = "ERR The client ID you want redirect to does not exist";
const CANNOT_SWITCH_BCAST: &str = "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and \
                      then re-enabling it with a different mode.";
const CANNOT_SWITCH_OPT: &str = "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, \
                          and then re-enabling it with a different mode.";
const NOT_TRACKING: &str = "ERR CLIENT CACHING can be called only when the client is in tracking mode with \
                            OPTIN or OPTOUT mode enabled";
const NOT_OPT_IN: &str =
    "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.";
const NOT_OPT_OUT: &str =
    "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.";

/// The error for invalid CLIENT TRACKING options, if any. The checks are in the same order as in
/// Redis.
pub(crate) fn validate_options(
    before: Option<&Tracking>,
    options: &TrackingOptions<'_>,
) -> Option<String> {
    let TrackingOptions { broadcast, opt_in, opt_out, .. } = *options;
    if !broadcast && options.prefixes().next().is_some() {
        return Some("ERR PREFIX option requires BCAST mode to be enabled".into());
    }
    if before.is_some_and(|before| before.broadcast != broadcast) {
        return Some(CANNOT_SWITCH_BCAST.into());
    }
    if broadcast && (opt_in || opt_out) {
        return Some("ERR OPTIN and OPTOUT are not compatible with BCAST".into());
    }
    if opt_in && opt_out {
        return Some("ERR You can't specify both OPTIN mode and OPTOUT mode".into());
    }
    if before.is_some_and(|before| opt_in && before.opt_out || opt_out && before.opt_in) {
        return Some(CANNOT_SWITCH_OPT.into());
    }
    let count = before.map_or(0, |before| before.prefixes.len()) + options.prefixes().count();
    if count > PREFIXES_MAX || options.prefixes().any(|it| it.len() > PREFIX_LEN_BYTES_MAX) {
        return Some(format!(
            "ERR A client may have at most {PREFIXES_MAX} prefixes of {PREFIX_LEN_BYTES_MAX} bytes"
        ));
    }
    let overlap = |one: &[u8], other: &[u8]| one.starts_with(other) || other.starts_with(one);
    let overlap_error = |one: &[u8], relation: &str, other: &[u8]| {
        let [one, other] = [one, other].map(String::from_utf8_lossy);
        format!(
            "ERR Prefix '{one}' overlaps with {relation} prefix '{other}'. Prefixes for a single client must not \
             overlap."
        )
    };
    for (at, prefix) in options.prefixes().enumerate() {
        let mut known = before.into_iter().flat_map(|before| &before.prefixes);
        if let Some(other) = known.find(|other| overlap(prefix, other)) {
            return Some(overlap_error(prefix, "an existing", other));
        }
        if let Some(other) = options.prefixes().skip(at + 1).find(|other| overlap(prefix, other)) {
            return Some(overlap_error(prefix, "another provided", other));
        }
    }
    None
}

/// CLIENT CACHING YES|NO: opts the next command in or out of tracking.
pub(crate) fn choose_caching(
    tracking: Option<&mut Tracking>,
    yes: Option<bool>,
    out: &mut Encoder<'_>,
) {
    match (tracking, yes) {
        (None, _) => out.error(NOT_TRACKING),
        (_, None) => out.error("ERR syntax error"),
        (Some(tracking), Some(yes)) if yes && tracking.opt_in || !yes && tracking.opt_out => {
            tracking.caching = true;
            out.ok();
        }
        (_, Some(yes)) => out.error(if yes { NOT_OPT_IN } else { NOT_OPT_OUT }),
    }
}

/// CLIENT TRACKINGINFO
pub(crate) fn info(tracking: Option<&Tracking>, redirect: i64, out: &mut Encoder<'_>) {
    let flags = tracking.map_or(vec!["off"], |it| {
        let flags = [
            ("on", true),
            ("bcast", it.broadcast),
            ("optin", it.opt_in),
            ("caching-yes", it.opt_in && it.caching),
            ("optout", it.opt_out),
            ("caching-no", it.opt_out && it.caching),
            ("noloop", it.no_loop),
            ("broken_redirect", it.is_broken),
        ];
        flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name).collect()
    });
    out.map(3);
    out.field("flags").set(flags.len());
    flags.into_iter().for_each(|flag| out.bulk_str(flag));
    out.field("redirect").integer(redirect);
    out.field("prefixes").bulks(tracking.map_or(&[][..], |it| &it.prefixes).iter());
}

/// Reference-counted bytes that can be serialised inside a collection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SharedBytes(#[serde(with = "velodrome_commands::shared")] pub(crate) Arc<[u8]>);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_origin_of_a_change_has_a_database_unless_it_is_a_plain_client_id() {
        let remote_client = 3 << ChangeOrigin::CLIENT_BITS | 7;
        for (bits, client, db) in [
            (ChangeOrigin::encode(0, 0), 0, Some(0)),
            (ChangeOrigin::encode(remote_client, 15), 7, Some(15)),
            (0, 0, None),
            (remote_client, 7, None),
        ] {
            assert_eq!(ChangeOrigin::decode(bits), ChangeOrigin { client, db });
        }
    }
}
