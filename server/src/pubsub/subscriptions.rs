//! The subscriptions of a shard's clients.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use velodrome_acl::user::User;
use velodrome_net::ConnId;
use velodrome_protocol::command::{PubSubCommand, Topic};
use velodrome_protocol::glob;
use velodrome_protocol::resp::{Args, Encoded, Encoder};

use crate::pubsub::counts::{CountChange, write_names};

/// Approximate memory of a subscription, without the bytes of its name.
const SUBSCRIPTION_BYTES: usize = 256;

/// The subscriptions of one shard's clients. Each counts at least [`SUBSCRIPTION_BYTES`], so the limit
/// on their bytes also limits their number.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    /// Indexed by [`Topic`].
    names: [HashMap<Arc<[u8]>, Vec<ConnId>>; 3],
    bytes: usize,
    changes: Vec<CountChange>,
}

/// One client's subscriptions.
#[derive(Debug, Default)]
pub(crate) struct Topics {
    /// Indexed by [`Topic`].
    names: [HashSet<Arc<[u8]>>; 3],
    bytes: usize,
    /// When it made the first of them.
    pub(crate) since_ms: u64,
}

impl Topics {
    pub(crate) fn new(since_ms: u64) -> Self {
        Self { since_ms, ..Self::default() }
    }

    /// Whether all its subscriptions are to channels that match.
    pub(crate) fn has_only_channels(&self, matches: impl Fn(&[u8]) -> bool) -> bool {
        let [channels, patterns, shard_channels] = &self.names;
        patterns.is_empty() && shard_channels.is_empty() && channels.iter().all(|it| matches(it))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.iter().all(HashSet::is_empty)
    }

    /// How many channels, patterns and shard channels there are.
    pub(crate) fn counts(&self) -> [usize; 3] {
        self.names.each_ref().map(HashSet::len)
    }

    /// Whether a user's ACL rules allow all of these subscriptions.
    pub(crate) fn are_allowed(&self, user: &User) -> bool {
        let pattern = Topic::Pattern as usize;
        let mut topics = self.names.iter().enumerate();
        topics.all(|(topic, names)| {
            names.iter().all(|name| user.allows_channel(name, topic == pattern))
        })
    }

    /// The count in a SUBSCRIBE reply. Channels and patterns are counted together.
    pub(crate) fn count(&self, topic: Topic) -> usize {
        let [channels, patterns, shard_channels] = self.counts();
        if topic == Topic::ShardChannel { shard_channels } else { channels + patterns }
    }

    pub(crate) fn names(&self, topic: Topic) -> Vec<Arc<[u8]>> {
        self.names[topic as usize].iter().cloned().collect()
    }
}

impl Subscriptions {
    /// Approximate memory of the table.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a client with these `topics` may add names to a table of at most `bytes_max`. It may
    /// have no more than it leaves free, so that no single one can use it all.
    pub(crate) fn has_capacity(
        &self,
        topics: Option<&Topics>,
        names: Args<'_>,
        bytes_max: usize,
    ) -> bool {
        let more: usize = names.iter().map(|name| SUBSCRIPTION_BYTES + name.len()).sum();
        self.bytes + more + topics.map_or(more, |topics| topics.bytes + more) <= bytes_max
    }

    pub(crate) fn add(&mut self, conn: ConnId, topics: &mut Topics, topic: Topic, name: &[u8]) {
        let subscribed = &mut topics.names[topic as usize];
        if subscribed.contains(name) {
            return;
        }
        let names = &mut self.names[topic as usize];
        let name = names.get_key_value(name).map_or_else(|| name.into(), |(name, _)| name.clone());
        self.bytes += SUBSCRIPTION_BYTES + name.len();
        topics.bytes += SUBSCRIPTION_BYTES + name.len();
        names.entry(name.clone()).or_default().push(conn);
        self.changes.push(CountChange { topic, name: name.clone(), is_added: true });
        subscribed.insert(name);
    }

    pub(crate) fn remove(&mut self, conn: ConnId, topics: &mut Topics, topic: Topic, name: &[u8]) {
        let Some(removed) = topics.names[topic as usize].take(name) else { return };
        self.changes.push(CountChange { topic, name: removed, is_added: false });
        self.bytes -= SUBSCRIPTION_BYTES + name.len();
        topics.bytes -= SUBSCRIPTION_BYTES + name.len();
        let names = &mut self.names[topic as usize];
        let Some(conns) = names.get_mut(name) else { return };
        if let Some(at) = conns.iter().position(|other| *other == conn) {
            conns.swap_remove(at);
        }
        if conns.is_empty() {
            names.remove(name);
        }
    }

    /// What was added and removed since the last call, which must follow each command.
    pub(crate) fn take_changes(&mut self) -> Vec<CountChange> {
        std::mem::take(&mut self.changes)
    }

    /// The receivers of a message, each with its matching pattern. A client appears once per
    /// matching subscription.
    pub(crate) fn receivers<'a>(
        &'a self,
        topic: Topic,
        channel: &'a [u8],
    ) -> impl Iterator<Item = (ConnId, Option<&'a [u8]>)> {
        let named = self.names[topic as usize].get(channel).into_iter().flatten();
        let patterns = &self.names[Topic::Pattern as usize];
        let patterns = patterns
            .iter()
            .filter(move |(pattern, _)| topic == Topic::Channel && glob::matches(pattern, channel));
        let matched = patterns
            .flat_map(|(pattern, conns)| conns.iter().map(move |conn| (*conn, Some(&pattern[..]))));
        named.map(|conn| (*conn, None)).chain(matched)
    }

    /// This shard's part of PUBSUB.
    pub(crate) fn write(&self, command: &PubSubCommand<'_>, out: &mut Encoder<'_>) {
        write_names(&self.names, Vec::len, command, out);
    }
}

/// The distinct names on all shards, for PUBSUB CHANNELS and NUMPAT.
pub(crate) fn distinct_names<'a>(shard_replies: &[Encoded<'a>]) -> HashSet<&'a [u8]> {
    shard_replies.iter().flat_map(|reply| reply.elements()).map(Encoded::bulk).collect()
}

/// Sums the shards' replies to PUBSUB NUMSUB, each of which lists the same channels.
pub(crate) fn sum_subscribers(shard_replies: &[Encoded<'_>], out: &mut Encoder<'_>) {
    let mut shard_replies: Vec<_> = shard_replies.iter().map(|reply| reply.elements()).collect();
    let len = shard_replies.first().map_or(0, |reply| reply.count);
    out.array(len);
    for _ in 0..len / 2 {
        let names =
            shard_replies.iter_mut().map(|reply| reply.next().map_or(&b""[..], Encoded::bulk));
        out.bulk(names.collect::<Vec<_>>()[0]);
        out.integer(
            shard_replies.iter_mut().filter_map(Iterator::next).map(Encoded::integer).sum(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscribers_receive_matching_messages() {
        let mut all = Subscriptions::default();
        let one = ConnId::new(1, 1);
        let other = ConnId::new(1, 2);
        let mut ones = Topics::default();
        let mut others = Topics::default();
        for name in [&b"news"[..], b"news", b"more"] {
            all.add(one, &mut ones, Topic::Channel, name);
        }
        all.add(other, &mut others, Topic::Channel, b"news");
        all.add(other, &mut others, Topic::Pattern, b"n*");
        all.add(other, &mut others, Topic::ShardChannel, b"news");
        let receivers = |all: &Subscriptions, topic, name| all.receivers(topic, name).count();
        assert_eq!(receivers(&all, Topic::Channel, b"news"), 3);
        assert_eq!(receivers(&all, Topic::Channel, b"no"), 1);
        assert_eq!(receivers(&all, Topic::ShardChannel, b"news"), 1);
        assert_eq!((ones.count(Topic::Channel), others.count(Topic::Pattern)), (2, 2));
        assert_eq!(others.count(Topic::ShardChannel), 1);
        for (conn, topics) in [(one, &mut ones), (other, &mut others)] {
            for topic in [Topic::Channel, Topic::Pattern, Topic::ShardChannel] {
                for name in topics.names(topic) {
                    all.remove(conn, topics, topic, &name);
                }
            }
            assert!(topics.is_empty());
        }
        assert_eq!(all.memory_bytes(), 0);
        assert!(all.names.iter().all(HashMap::is_empty));
    }
}
