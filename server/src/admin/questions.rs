//! Questions about the node: commands that are answered from what its shards have published.
//!
//! The client's shard first brings the metrics that a question needs up to date (`shard/gauges.rs`).
//! Unless that takes a message, it answers at once, and otherwise a transaction does
//! (`transaction/all_shards.rs`).

use velodrome_metrics::freshness::Need;
use velodrome_protocol::command::{Command, LatencyCommand, MemcachedCommand, PubSubCommand};
use velodrome_protocol::resp::{Encoded, Encoder, Proto};
use velodrome_transactions::Reply;

use crate::admin::{info, latency, memcached, memory};
use crate::mail::batch::Caller;
use crate::session::Session;
use crate::shard::Shard;
use crate::transaction::combine::combine_for;

/// Which published metrics the answer to a question has.
pub(crate) fn need_of(question: &Command<'_>) -> Need {
    match question {
        Command::Info { sections } => info::need_of(*sections),
        Command::Memory(_) => Need::Clients,
        Command::Latency(LatencyCommand::Histogram { .. }) | Command::Memcached(_) => Need::Calls,
        _ => Need::Nothing,
    }
}

/// Answers a question, once the other shards have published what it needs. `session` is the client's, if
/// that is on this shard; it has been taken from the worker. `reports` are the replies of the shards
/// that were asked.
///
/// # Panics
/// If the command is no question.
pub(crate) fn answer(
    shard: &mut Shard,
    (caller, mut session): (&Caller, Option<&mut Session>),
    question: &Command<'_>,
    reports: &[Encoded<'_>],
    out: &mut Encoder<'_>,
) {
    shard.refresh_own_metrics(need_of(question), session.as_deref_mut());
    let session = session.as_deref();
    match *question {
        Command::Info { sections } => info::info(shard, sections, (caller, session), reports, out),
        Command::Slowlog(log, command) => latency::slowlog(shard, log, command, out),
        Command::Latency(command) => latency::report(shard, command, out),
        Command::Memory(command) => memory::report(shard, command, out),
        Command::Memcached(MemcachedCommand::Stats { group })
            if let Some(form) = out.memcached() =>
        {
            memcached::stats(shard, session, form, group, out.bytes());
        }
        Command::PubSub(PubSubCommand::NumPat) => {
            let [_, patterns, _] = shard.env.node_state.subscriptions.read().name_counts();
            out.integer(patterns as i64);
        }
        Command::PubSub(command) => {
            let subscriptions = &shard.env.node_state.subscriptions;
            let all = Reply::of(Proto::Resp2, |out| subscriptions.read().write(&command, out));
            let user = session.and_then(Session::user).map(|user| &**user);
            combine_for(user, question, &[Encoded(&all.bytes)], out);
        }
        _ => unreachable!("{question:?} is no question"),
    }
}
