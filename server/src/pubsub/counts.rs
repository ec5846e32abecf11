//! How many subscribers each channel and pattern has on the other nodes.
//!
//! With this, `PUBLISH` counts its receivers on all nodes without a round trip, and sends a message
//! only to the nodes that have some. Shard 0 of each node sends the changes of its node's counts to
//! shard 0 of the others, and a `SUBSCRIBE` is confirmed once they have them.
//!
//! That wait ends after [`ECHO_MS_MAX`] even if a node is silent. So a publisher leaves out a node
//! only under a lease: it has asked less than [`LEASE_MS`] ago, and the answer has shown its counts
//! to be current. A slow network shortens the lease, but cannot break it.

use std::sync::Arc;

use hashbrown::HashMap;
use serde::{Deserialize, Serialize};
use velodrome_protocol::command::{PubSubCommand, Topic};
use velodrome_protocol::glob;
use velodrome_protocol::resp::Encoder;
use velodrome_ring::replication::Member;

use crate::limits::ECHO_MS_MAX;
use crate::tracking::SharedBytes;

pub(crate) const LEASE_MS: u64 = 100;
// The margin is for the age of a shard's clock, which is read once a turn.
const _: () = assert!(2 * LEASE_MS <= ECHO_MS_MAX);

/// A name that one client has subscribed to or unsubscribed from.
#[derive(Clone, Debug)]
pub(crate) struct CountChange {
    pub(crate) topic: Topic,
    pub(crate) name: Arc<[u8]>,
    pub(crate) is_added: bool,
}

/// The subscribers of one node.
#[derive(Debug, Default)]
pub(crate) struct SubscriberCounts {
    /// Indexed by [`Topic`].
    names: [HashMap<Arc<[u8]>, u32>; 3],
    /// The number of updates so far.
    version: u64,
}

/// New counts for some names, or for all.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountUpdate {
    version: u64,
    is_whole: bool,
    counts: Vec<(Topic, SharedBytes, u32)>,
}

/// What a node knows of the subscribers of the others.
#[derive(Debug, Default)]
pub(crate) struct RemoteCounts(Vec<PeerCounts>);

#[derive(Debug)]
struct PeerCounts {
    member: Member,
    counts: SubscriberCounts,
    leased_until_ms: u64,
}

impl SubscriberCounts {
    /// Applies the changes of one of this node's shards, and returns the update for other nodes.
    pub(crate) fn change(&mut self, changes: Vec<CountChange>) -> CountUpdate {
        self.version += 1;
        let counts = changes.into_iter().map(|change| {
            let count = self.apply(&change);
            (change.topic, SharedBytes(change.name), count)
        });
        CountUpdate { counts: counts.collect(), version: self.version, is_whole: false }
    }

    /// Returns the name's new count.
    pub(crate) fn apply(&mut self, CountChange { topic, name, is_added }: &CountChange) -> u32 {
        let before = self.names[*topic as usize].get(name).copied().unwrap_or(0);
        let count = if *is_added { before + 1 } else { before - 1 };
        self.set(*topic, name.clone(), count);
        count
    }

    /// How many channels, patterns and shard channels have subscribers.
    pub(crate) fn name_counts(&self) -> [usize; 3] {
        self.names.each_ref().map(HashMap::len)
    }

    /// The whole node's part of PUBSUB.
    pub(crate) fn write(&self, command: &PubSubCommand<'_>, out: &mut Encoder<'_>) {
        write_names(&self.names, |count| *count as usize, command, out);
    }

    /// The update for a node that may have missed earlier ones.
    pub(crate) fn whole(&self) -> CountUpdate {
        let topics = [Topic::Channel, Topic::Pattern, Topic::ShardChannel].into_iter();
        let counts = topics.flat_map(|topic| {
            let names = self.names[topic as usize].iter();
            names.map(move |(name, count)| (topic, SharedBytes(name.clone()), *count))
        });
        CountUpdate { counts: counts.collect(), version: self.version, is_whole: true }
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.iter().all(HashMap::is_empty)
    }

    /// How many subscriptions match a message.
    pub(crate) fn receivers(&self, topic: Topic, channel: &[u8]) -> u32 {
        let matches = |pattern: &[u8]| topic == Topic::Channel && glob::matches(pattern, channel);
        let patterns = self.names[Topic::Pattern as usize].iter().filter(|it| matches(it.0));
        let named = self.names[topic as usize].get(channel);
        patterns.map(|it| it.1).chain(named).fold(0, |sum, count| sum.saturating_add(*count))
    }

    fn set(&mut self, topic: Topic, name: Arc<[u8]>, count: u32) {
        match count {
            0 => _ = self.names[topic as usize].remove(&name),
            _ => _ = self.names[topic as usize].insert(name, count),
        }
    }
}

/// A part of PUBSUB, from the names of each [`Topic`] and the `count` of a name's subscribers.
pub(super) fn write_names<T>(
    all: &[HashMap<Arc<[u8]>, T>; 3],
    count: fn(&T) -> usize,
    command: &PubSubCommand<'_>,
    out: &mut Encoder<'_>,
) {
    let (topic, pattern) = match command {
        PubSubCommand::NumSub { topic, channels } => {
            out.array(2 * channels.len());
            for channel in channels.iter() {
                out.bulk(channel);
                out.integer(all[*topic as usize].get(channel).map_or(0, count) as i64);
            }
            return;
        }
        PubSubCommand::Channels { topic, pattern } => (*topic, *pattern),
        _ => (Topic::Pattern, None),
    };
    let matches = |name: &&Arc<[u8]>| pattern.is_none_or(|pattern| glob::matches(pattern, name));
    let names: Vec<_> = all[topic as usize].keys().filter(matches).collect();
    out.bulks(names.into_iter());
}

impl RemoteCounts {
    /// Applies a node's update, unless it is out of order. The whole counts then follow.
    pub(crate) fn update(&mut self, member: Member, update: CountUpdate) {
        let at = self.0.iter().position(|it| it.member == member).unwrap_or_else(|| {
            self.0.push(PeerCounts { member, counts: Default::default(), leased_until_ms: 0 });
            self.0.len() - 1
        });
        let known = &mut self.0[at].counts;
        if update.is_whole && update.version > known.version {
            *known = SubscriberCounts::default();
        } else if update.version != known.version + 1 {
            return;
        }
        known.version = update.version;
        update.counts.into_iter().for_each(|(topic, name, count)| known.set(topic, name.0, count));
    }

    /// Takes the answer to a question about the version of a node's counts.
    pub(crate) fn lease(&mut self, member: Member, version: u64, asked_ms: u64) {
        for peer in
            self.0.iter_mut().filter(|it| (it.member, it.counts.version) == (member, version))
        {
            peer.leased_until_ms = peer.leased_until_ms.max(asked_ms + LEASE_MS);
        }
    }

    /// A node's counts, and whether they are certain to include every confirmed subscription.
    pub(crate) fn of(&self, member: Member, now_ms: u64) -> Option<(&SubscriberCounts, bool)> {
        let peer = self.0.iter().find(|it| it.member == member)?;
        Some((&peer.counts, now_ms < peer.leased_until_ms))
    }

    pub(crate) fn retain(&mut self, is_member: impl Fn(Member) -> bool) {
        self.0.retain(|it| is_member(it.member));
    }
}

#[cfg(test)]
mod tests {
    use velodrome_ring::NodeId;

    use super::*;

    #[test]
    fn counts_that_have_missed_an_update_get_no_lease_until_they_are_whole() {
        let member = Member { node: NodeId(1), incarnation: 1 };
        let mut own = SubscriberCounts::default();
        let mut remote = RemoteCounts::default();
        let mut change = |topic, name: &[u8], is_added| {
            own.change(vec![CountChange { topic, name: name.into(), is_added }])
        };
        let state = |remote: &RemoteCounts| {
            remote
                .of(member, 50)
                .map(|(it, is_leased)| (it.receivers(Topic::Channel, b"news"), is_leased))
        };
        remote.update(member, change(Topic::Channel, b"news", true));
        remote.update(member, change(Topic::Pattern, b"n*", true));
        change(Topic::Channel, b"news", false);
        remote.update(member, change(Topic::ShardChannel, b"news", true));
        remote.lease(member, own.version(), 0);
        assert_eq!(state(&remote), Some((2, false)));
        remote.update(member, own.whole());
        remote.lease(member, own.version(), 0);
        assert_eq!(state(&remote), Some((1, true)));
        assert!(!remote.of(member, LEASE_MS).unwrap().1);
    }
}
