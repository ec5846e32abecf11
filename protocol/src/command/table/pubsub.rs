//! Pub/sub commands.

use crate::command::flags::{FAST, LOADING, MAY_REPLICATE, NOSCRIPT, PUBSUB, STALE};
use crate::command::spec::{KeySpec, Spec};
use crate::command::traits::{CHANGES_SUBSCRIPTIONS, ON_SENTINEL_PORT};
use crate::command::{Command, CommandError, Decoded, Flags, Order};
use crate::resp::Args;

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Topic {
    /// `SUBSCRIBE`: a channel.
    Channel,
    /// `PSUBSCRIBE`: all channels that match a pattern.
    Pattern,
    /// `SSUBSCRIBE`: a shard channel. These have their own namespace, used by `SPUBLISH`.
    ShardChannel,
}

/// `PUBSUB …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum PubSubCommand<'a> {
    /// `CHANNELS [pattern]` and `SHARDCHANNELS [pattern]`
    Channels { topic: Topic, pattern: Option<&'a [u8]> },
    /// `NUMSUB [channel…]` and `SHARDNUMSUB [channel…]`
    NumSub { topic: Topic, channels: Args<'a> },
    /// `NUMPAT`
    NumPat,
}

const ANYTIME: Flags = PUBSUB.and(LOADING).and(STALE);
const PUBLISH_FLAGS: Flags = ANYTIME.and(FAST).and(MAY_REPLICATE);
const SUBSCRIBE_FLAGS: Flags = ANYTIME.and(NOSCRIPT);

pub(super) const SPECS: &[Spec] = &[
    Spec::new("subscribe", -2, SUBSCRIBE_FLAGS, |args| subscribe(Topic::Channel, args))
        .doc("2.0.0", "Subscribes to pub/sub channels")
        .complexity("O(N) with N the number of channels")
        .syntax("channel...")
        .traits(CHANGES_SUBSCRIPTIONS.and(ON_SENTINEL_PORT)),
    Spec::new("unsubscribe", -1, SUBSCRIBE_FLAGS, |args| unsubscribe(Topic::Channel, args))
        .doc("2.0.0", "Unsubscribes from the given channels, or from all")
        .complexity("O(N) with N the number of channels")
        .syntax("[channel...]")
        .traits(CHANGES_SUBSCRIPTIONS.and(ON_SENTINEL_PORT)),
    Spec::new("psubscribe", -2, SUBSCRIBE_FLAGS, |args| subscribe(Topic::Pattern, args))
        .doc("2.0.0", "Subscribes to the channels that match glob patterns")
        .complexity("O(N) with N the number of patterns")
        .syntax("pattern...")
        .traits(CHANGES_SUBSCRIPTIONS.and(ON_SENTINEL_PORT)),
    Spec::new("punsubscribe", -1, SUBSCRIBE_FLAGS, |args| unsubscribe(Topic::Pattern, args))
        .doc("2.0.0", "Unsubscribes from the given patterns, or from all")
        .complexity("O(N) with N the number of patterns")
        .syntax("[pattern...]")
        .traits(CHANGES_SUBSCRIPTIONS.and(ON_SENTINEL_PORT)),
    Spec::new("ssubscribe", -2, SUBSCRIBE_FLAGS, |args| subscribe(Topic::ShardChannel, args))
        .doc("7.0.0", "Subscribes to shard channels")
        .complexity("O(N) with N the number of channels")
        .keys(&[KeySpec::to_end(1, 1, &["not_key"])])
        .not_routed_by_key()
        .syntax("shardchannel...")
        .traits(CHANGES_SUBSCRIPTIONS),
    Spec::new("sunsubscribe", -1, SUBSCRIBE_FLAGS, |args| unsubscribe(Topic::ShardChannel, args))
        .doc("7.0.0", "Unsubscribes from the given shard channels, or from all")
        .complexity("O(N) with N the number of channels")
        .keys(&[KeySpec::to_end(1, 1, &["not_key"])])
        .not_routed_by_key()
        .syntax("[shardchannel...]")
        .traits(CHANGES_SUBSCRIPTIONS),
    Spec::new("publish", 3, PUBLISH_FLAGS, |args| publish(Topic::Channel, args))
        .doc("2.0.0", "Publishes a message to a channel")
        .complexity("O(N+M) with N the channel's subscribers and M the number of all patterns")
        .syntax("channel message")
        .ordered(Order::SIGNAL),
    Spec::new("spublish", 3, PUBLISH_FLAGS, |args| publish(Topic::ShardChannel, args))
        .doc("7.0.0", "Publishes a message to a shard channel")
        .complexity("O(N) with N the channel's subscribers")
        .keys(&[KeySpec::one(1, &["not_key"])])
        .not_routed_by_key()
        .syntax("shardchannel message")
        .ordered(Order::SIGNAL),
    Spec::container("pubsub", "2.8.0", "Inspects the pub/sub state", PUBSUB_COMMANDS),
];

const PUBSUB_COMMANDS: &[Spec] = &[
    Spec::new("pubsub|channels", -2, ANYTIME, |args| channels(Topic::Channel, args))
        .doc("2.8.0", "Lists the channels that have subscribers")
        .complexity("O(N) with N the number of channels")
        .syntax("[pattern]"),
    Spec::new("pubsub|numsub", -2, ANYTIME, |args| numsub(Topic::Channel, args))
        .doc("2.8.0", "Returns the subscriber count of channels, excluding pattern subscribers")
        .complexity("O(N) with N the number of channels")
        .syntax("[channel...]"),
    Spec::new("pubsub|numpat", 2, ANYTIME, |_| Ok(Command::PubSub(PubSubCommand::NumPat)))
        .doc("2.8.0", "Returns the number of patterns that have subscribers"),
    Spec::new("pubsub|shardchannels", -2, ANYTIME, |args| channels(Topic::ShardChannel, args))
        .doc("7.0.0", "Lists the shard channels that have subscribers")
        .complexity("O(N) with N the number of channels")
        .syntax("[pattern]"),
    Spec::new("pubsub|shardnumsub", -2, ANYTIME, |args| numsub(Topic::ShardChannel, args))
        .doc("7.0.0", "Returns the subscriber count of shard channels")
        .complexity("O(N) with N the number of channels")
        .syntax("[shardchannel...]"),
    Spec::help("pubsub|help", "6.2.0"),
];

/// The channels that a request subscribes or publishes to, and whether they are patterns.
#[must_use]
pub fn channels_of<'a>(spec: &Spec, request: Args<'a>) -> Option<(Args<'a>, bool)> {
    match spec.name {
        "subscribe" | "ssubscribe" => Some((request.slice(1), false)),
        "psubscribe" => Some((request.slice(1), true)),
        "publish" | "spublish" => Some((request.range(1..2), false)),
        _ => None,
    }
}

fn subscribe(topic: Topic, args: Args<'_>) -> Decoded<'_> {
    Ok(Command::Subscribe { topic, names: args.slice(1) })
}

fn unsubscribe(topic: Topic, args: Args<'_>) -> Decoded<'_> {
    Ok(Command::Unsubscribe { topic, names: args.slice(1) })
}

fn publish(topic: Topic, args: Args<'_>) -> Decoded<'_> {
    Ok(Command::Publish { topic, channel: args.get(1), text: args.get(2) })
}

/// Decodes PUBSUB CHANNELS and SHARDCHANNELS.
fn channels(topic: Topic, args: Args<'_>) -> Decoded<'_> {
    if args.len() > 3 {
        return Err(CommandError::subcommand_syntax("PUBSUB", args.get(1)));
    }
    Ok(Command::PubSub(PubSubCommand::Channels { topic, pattern: args.try_get(2) }))
}

/// The maximum number of channels in one PUBSUB NUMSUB.
const COUNTED_CHANNELS_MAX: usize = 10_000;

fn numsub(topic: Topic, args: Args<'_>) -> Decoded<'_> {
    if args.len() > 2 + COUNTED_CHANNELS_MAX {
        return Err(CommandError::Static("ERR too many channels: request at most 10000 at a time"));
    }
    Ok(Command::PubSub(PubSubCommand::NumSub { topic, channels: args.slice(2) }))
}
