//! What a request leaves for the statistics and logs of its client's shard.
//!
//! The records for another node wait for the next batch to that shard, which normally has the reply,
//! and precede it there. So a client finds its own commands in `INFO` and `SLOWLOG`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use velodrome_acl::permission::{Context, Reason};
use velodrome_ids::ShardId;
use velodrome_metrics::slow_log::{Excerpt, Thresholds};
use velodrome_protocol::command::{Spec, find_full};

use crate::mail::client::{Audit, Identity};

/// The records for one shard.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Records {
    pub(crate) tallies: Vec<Tally>,
    pub(crate) others: Vec<Record>,
}

/// The frequent records of one command.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) command: Name,
    /// The calls by `EXEC` and by scripts.
    pub(crate) calls: u64,
    pub(crate) timings: Vec<Timing>,
}

/// A sample that represents `weight` calls.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Timing {
    pub(crate) queued_ns: u64,
    pub(crate) took_ns: u64,
    pub(crate) weight: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Record {
    /// Error replies with the same code.
    Errors { counted: Counted, code: Vec<u8>, count: u64 },
    /// A command that may be slow or large. `amounts` is indexed by `CommandLog`. Without an excerpt,
    /// it is at most a latency spike.
    Notable { client: Identity, amounts: [u64; 3], excerpt: Option<Excerpt> },
    /// A refusal for the ACL log.
    Denied {
        client: Identity,
        command: Name,
        user: String,
        reason: Reason,
        context: Context,
        object: Vec<u8>,
    },
    /// An administrative command for the audit log.
    Audit(Name, Audit),
    /// The commands of a transaction for `MONITOR`, and how many more did not fit.
    Monitored { lines: String, dropped: usize },
}

/// How an error is counted.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Counted {
    Failed(Name),
    Rejected(Name),
    /// It was rejected after its client's shard had counted it as a call.
    Revoked(Name),
    /// It is about to be counted again, as the reply of a script.
    Twice,
}

/// A command, unless it is unknown. It travels by name, because releases number commands differently.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Name(pub(crate) Option<&'static Spec>);

/// What the shards of other nodes want recorded, and have not been sent. It is indexed by address.
#[derive(Debug, Default)]
pub(crate) struct RemoteRecords(Vec<Option<(Thresholds, Records)>>);

impl Records {
    #[inline]
    pub(crate) fn tally(&mut self, spec: &'static Spec) -> &mut Tally {
        let command = Name(Some(spec));
        let at = self.tallies.iter().position(|it| it.command == command).unwrap_or_else(|| {
            self.tallies.push(Tally { command, calls: 0, timings: Vec::new() });
            self.tallies.len() - 1
        });
        &mut self.tallies[at]
    }

    pub(crate) fn has_only_timings(&self) -> bool {
        self.others.is_empty() && self.tallies.iter().all(|it| it.calls == 0)
    }
}

impl RemoteRecords {
    pub(crate) fn set_thresholds(&mut self, address: ShardId, thresholds: Option<Thresholds>) {
        let at = address.index();
        if at >= self.0.len() {
            self.0.resize_with(at + 1, || None);
        }
        match thresholds {
            Some(thresholds) => self.0[at].get_or_insert_default().0 = thresholds,
            None => self.0[at] = None,
        }
    }

    #[inline]
    pub(crate) fn thresholds_of(&self, address: ShardId) -> Option<&Thresholds> {
        Some(&self.0.get(address.index())?.as_ref()?.0)
    }

    #[inline]
    pub(crate) fn unsent(&mut self, address: ShardId) -> Option<&mut Records> {
        Some(&mut self.0.get_mut(address.index())?.as_mut()?.1)
    }

    /// Takes the records for a shard, if there are any and they are due.
    #[inline]
    pub(crate) fn take_if(
        &mut self,
        address: ShardId,
        is_due: impl FnOnce(&Records) -> bool,
    ) -> Option<Records> {
        let records = self.unsent(address)?;
        let is_empty = records.tallies.is_empty() && records.others.is_empty();
        (!is_empty && is_due(records)).then(|| std::mem::take(records))
    }
}

impl PartialEq for Name {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.0.map(|it| it.id) == other.0.map(|it| it.id)
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.0.map_or("", |it| it.full_name))
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|name| Self(find_full(name)))
    }
}
