//! Pub/sub across shards and nodes.
//!
//! Each shard stores its own clients' subscriptions. A message goes from the publisher's shard to
//! all local shards that have subscribers, and to one shard of every other node that may have some
//! (`interest.rs`), which relays it to the other shards there.
//!
//! ```text
//!   PUBLISH ─► shard 0 ─┬─► shards 0, 1, … ─► subscribers        and back: the receiver count
//!                       └─► node b, shard 0 ─► shards 0, 1, … ─► subscribers
//! ```
//!
//! Message batches are delivered in order, so a subscriber receives one publisher's messages in the
//! order of publication. Delivery is at most once: a message is lost if the link to a node is down
//! or full, or if the subscriber has disconnected.

pub(crate) mod deferred;
pub(crate) mod events;
pub(crate) mod interest;
mod subscriptions;

use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use velodrome_protocol::command::Topic;
use velodrome_protocol::resp::Encoder;

pub(crate) use events::Events;
pub(crate) use subscriptions::{
    Subscriptions, Topics, count_names, distinct_names, sum_subscribers, write_shard_reply,
};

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
        let (channel, text) = (channel.into(), text.into());
        Self { topic, channel, text, is_foreign_event: false, confirmation: None }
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
        out.bulk(&self.text);
    }
}
