//! Pub/sub across shards and nodes.
//!
//! Each shard stores its own clients' subscriptions. A message goes from the publisher's shard to
//! all local shards that have subscribers, and to one shard of every other node that may have some
//! (`counts.rs`), which relays it to the other shards there.
//!
//! ```text
//!   PUBLISH ─► shard 0 ─┬─► shards 0, 1, … ─► subscribers        and back: the receiver count
//!                       └─► node b, shard 0 ─► shards 0, 1, … ─► subscribers
//! ```
//!
//! **A subscriber gets every message in its publisher's order, or is disconnected**, which is the only
//! sign of a loss that Redis clients know. Between nodes, messages are numbered and sent again after
//! a short stall (`streams.rs`), and wait for those that their connection has sent by another way
//! (`receipts.rs`). Code that gives up a message must call `Env::lose_messages`.

pub(crate) mod counts;
pub(crate) mod deferred;
pub(crate) mod events;
pub(crate) mod receipts;
pub(crate) mod streams;
mod subscriptions;

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use velodrome_protocol::command::Topic;
use velodrome_protocol::resp::Encoder;

use crate::limits::{MESSAGE_WEIGHT_BYTES_MAX, SHARED_MESSAGE_BYTES_MIN};

pub(crate) use events::Events;
pub(crate) use subscriptions::{Subscriptions, Topics, distinct_names, sum_subscribers};

/// A published message in transit to subscribers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Publication {
    pub(crate) topic: Topic,
    #[serde(with = "velodrome_commands::shared")]
    pub(crate) channel: Arc<[u8]>,
    #[serde(with = "velodrome_commands::shared")]
    pub(crate) text: Arc<[u8]>,
    /// A keyspace notification from another node. Cluster-aware clients subscribe there too, so
    /// they must not receive it here.
    pub(crate) is_foreign_event: bool,
    #[serde(skip)]
    pub(crate) confirmation: Option<Confirmation>,
    /// The text once more, if it is so long that subscribers' connections only refer to it.
    #[serde(skip)]
    pub(crate) shared: Option<Arc<SharedText>>,
}

/// A long text, which counts once as client memory until its last subscriber has read it.
#[derive(Debug)]
pub(crate) struct SharedText {
    text: Arc<[u8]>,
    usage: Arc<AtomicUsize>,
}

impl AsRef<[u8]> for SharedText {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

impl Drop for SharedText {
    fn drop(&mut self) {
        self.usage.fetch_sub(self.text.len(), Relaxed);
    }
}

/// Why subscribers may have missed messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    Overflow,
    Gap,
    NodeGone,
    Failover,
}

impl Loss {
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Overflow => "messages were published faster than they could be delivered",
            Self::Gap => "another node has dropped messages that it could not send in time",
            Self::NodeGone => "another node has failed or is unreachable",
            Self::Failover => "a failover has interrupted the write that a message announces",
        }
    }
}

/// What has caused a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageOrigin {
    /// A client's `PUBLISH`, whose receivers are counted under this id.
    Client { count: u32 },
    /// `PUBLISH` in a script or in `EXEC`.
    Transaction,
    /// A keyspace notification.
    Event,
}

/// Set by the shared log: true once a quorum has a message's writes, false if its epoch ends first.
pub(crate) type Confirmation = Arc<OnceLock<bool>>;

impl Publication {
    pub(crate) fn new(topic: Topic, channel: &[u8], text: &[u8]) -> Self {
        let channel = channel.into();
        let text = text.into();
        Self { topic, channel, text, is_foreign_event: false, confirmation: None, shared: None }
    }

    /// Lets all subscribers share a long text, and adds it to `usage` while they do.
    pub(crate) fn share(&mut self, usage: &Arc<AtomicUsize>) {
        if self.text.len() >= SHARED_MESSAGE_BYTES_MIN {
            usage.fetch_add(self.text.len(), Relaxed);
            self.shared =
                Some(Arc::new(SharedText { text: self.text.clone(), usage: usage.clone() }));
        }
    }

    /// Whether it is unknown if the write that it announces has lasted. It is then not delivered, and
    /// its receivers are disconnected instead.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_confirmed() == Some(false)
    }

    /// What it counts in a queue to one of this many shards. A shared text is counted elsewhere too, and
    /// must not fill a queue alone.
    pub(crate) fn weight(&self, shards: usize) -> usize {
        match self.shared {
            Some(_) => self.len().min(MESSAGE_WEIGHT_BYTES_MAX) / shards,
            None => self.len(),
        }
    }

    /// `None` while that is open.
    fn is_confirmed(&self) -> Option<bool> {
        self.confirmation.as_ref().map_or(Some(true), |it| it.get().copied())
    }

    pub(crate) fn len(&self) -> usize {
        self.channel.len() + self.text.len()
    }

    /// Encodes the message for a subscriber of its channel, or of `pattern`.
    pub(crate) fn write(&self, pattern: Option<&[u8]>, out: &mut Encoder<'_>) {
        self.write_head(pattern, out);
        out.bulk(&self.text);
    }

    /// Encodes all that precedes the text and its length.
    pub(crate) fn write_head(&self, pattern: Option<&[u8]>, out: &mut Encoder<'_>) {
        match pattern {
            Some(pattern) => {
                out.push(4);
                out.bulk_str("pmessage");
                out.bulk(pattern);
            }
            None => {
                out.push(3);
                out.bulk_str(if self.topic == Topic::Channel { "message" } else { "smessage" });
            }
        }
        out.bulk(&self.channel);
    }
}
