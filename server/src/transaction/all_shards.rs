//! Commands that name no key: those on all shards, and those about the connection.

use velodrome_acl::audit::is_audited;
use velodrome_commands::{self as commands, Failure};
use velodrome_config::Consistency;
use velodrome_ids::ShardId;
use velodrome_protocol::command::{
    ClientCommand, Command, ConfigCommand, Keys, Route, Topic, Tracking, flags,
};
use velodrome_protocol::resp::{ArgumentBuffer, Encoded, Proto};
use velodrome_ring::indexes::IndexEdit;
use velodrome_transactions::{Call, LockSet, Mode, Reply, Source, Transaction};

use crate::cluster::replication::lacks_replica;
use crate::mail::batch::{Caller, Scope};
use crate::mail::groups::GroupSet;
use crate::mail::step::Abort;
use crate::pubsub::Publication;
use crate::transaction::attempt::Attempt;
use crate::transaction::combine::{combine_for, needs_shard};
use crate::transaction::exchange::{Action, LocalCommand};
use crate::transaction::job::{
    cluster_wide_count, concerns_keys, is_cluster_wide, is_irrevocable, is_question, locks_of,
    needs_all_primaries, runs_on_any_node, scope_of, uses_other_slots,
};
use crate::transaction::plan::Isolation;
use crate::transaction::relocation;
use crate::transaction::rounds::Origin;
use crate::transaction::wait::Wait;
use crate::transaction::{clients, primaries, scan, search};

pub(super) const REPLICA_DOWN: &str =
    "NOQUORUM Consistency ALL needs every replica, and one is down; nothing was written";

const PUBLISHED_TOO_MUCH: &str =
    "ERR this transaction has published too much: send fewer or shorter messages at a time";

/// Runs a command that names no key, and appends its reply.
pub(super) async fn run(
    attempt: &mut Attempt,
    call: &Call<'_>,
    reply: &mut Reply,
) -> Result<(), Failure> {
    if !matches!(call.command, Command::Watch { .. }) {
        attempt.rounds.lock().await;
    }
    if let Command::SwapDb { dbs } = call.command
        && uses_other_slots(&call.command, attempt.slots())
    {
        return Box::pin(relocation::swap(attempt, dbs, reply)).await;
    }
    let is_local = call.command.route() != Route::AllShards;

    let view = attempt.rounds.view();
    let is_swap = matches!(call.command, Command::SwapDb { .. }) && view.is_replicated;
    // Even a flush that finds no keys: the replica may still have some.
    if flushes_all_replicas(attempt, call)
        && GroupSet::ALL.iter().any(|group| lacks_replica(&view.routes, group))
    {
        return attempt.exchange.abort(Abort::Refused(REPLICA_DOWN)).await;
    }
    // What scripts may call about the node changes nothing. In a cluster, SWAPDB can be undone.
    if is_irrevocable(&call.command) && !(is_local && call.source == Source::Script) && !is_swap {
        if call.source != Source::Client {
            attempt.rounds.require(&LockSet::whole(Mode::Exclusive));
            attempt.run_round().await;
        }
        attempt.rounds.forbid_rollback();
    }
    // Taking these locks may restart the script, which must happen before the audit record.
    if matches!(call.command, Command::Remove(_)) && call.source == Source::Script {
        attempt.rounds.require(&LockSet::whole(Mode::Exclusive));
        attempt.run_round().await;
    }
    // A client's own command is audited when it arrives.
    if call.source != Source::Client && is_audited(call.spec) {
        attempt.exchange.push(Action::Audit(attempt.client.clone(), call.spec, call.source));
    }
    let caller = &attempt.origin.caller;
    let routes = &attempt.rounds.view().routes;
    match &call.command {
        Command::Watch { keys } => {
            for (key, _) in keys.iter() {
                let slot = attempt.slots().of(key);
                let place = (attempt.rounds.view().routes.shard_of(slot), slot);
                attempt.rounds.add_command(place, attempt.origin, [b"WATCH", key].into_iter());
            }
            attempt.rounds.expect_last_round();
            let parts = attempt.collect_replies().await;
            attempt.retry_if_unserved(&parts).await;
            compose(attempt, call, parts, reply).await;
        }
        Command::Publish { topic, channel, text } => {
            // The receivers are counted now, and get the message at commit.
            let publication = Publication::new(*topic, channel, text);
            if !attempt.side_effects.publish(publication) {
                return Err(PUBLISHED_TOO_MUCH.into());
            }
            let parts = count_receivers(attempt, call, *topic, channel).await;
            compose(attempt, call, parts, reply).await;
        }
        Command::Client(command) if clients::covers_nodes(&call.command, caller, routes) => {
            if let ClientCommand::Tracking(Tracking { redirect: Some(id), .. }) = command {
                let args = Box::pin(clients::locate_target(attempt, call, *id)).await?;
                run_for_client(attempt, call, LocalCommand::OnConnection(args), reply).await;
            } else {
                Box::pin(clients::run(attempt, call, reply)).await?;
            }
        }
        Command::Search(command) => Box::pin(search::run(attempt, call, *command, reply)).await?,
        Command::Scan(options) => scan::scan(attempt, call, options, reply).await?,
        Command::Remove(options) => Box::pin(scan::remove(attempt, call, options, reply)).await?,
        Command::Config(ConfigCommand::Set { pairs })
            if cluster_wide_count(&call.command, caller, routes) > 0 =>
        {
            Box::pin(configure_cluster(attempt, call, *pairs, reply)).await?;
        }
        Command::Info { .. }
        | Command::Slowlog(..)
        | Command::Latency(_)
        | Command::Memory(_)
        | Command::Memcached(_)
            if is_question(&call.command) =>
        {
            Box::pin(ask(attempt, call, reply)).await?;
        }
        _ if is_local => {
            let args = ArgumentBuffer::of(call.args);
            let proto = attempt.proto();
            let now_ms = attempt.rounds.view().ctx.now_ms;
            let command = match call.source == Source::Script || runs_on_any_node(&call.command) {
                true => LocalCommand::ForScript { args, proto, now_ms },
                false => LocalCommand::OnConnection(args),
            };
            run_for_client(attempt, call, command, reply).await;
        }
        _ => gather(attempt, call, reply).await?,
    }
    Ok(())
}

/// Counts the receivers of a `PUBLISH` that its client sees: on all nodes, or on its own.
async fn count_receivers(
    attempt: &mut Attempt,
    call: &Call<'_>,
    topic: Topic,
    channel: &[u8],
) -> Vec<Vec<u8>> {
    if call.source == Source::Script && attempt.ignores_reply {
        return Vec::new();
    }
    let routes = attempt.rounds.view().routes.clone();
    let Origin { caller, client_shard, .. } = attempt.origin;
    let sees = |shard| caller.scope == Scope::Cluster || routes.on_same_node(shard, client_shard);
    let peers = routes.members().iter().filter(|it| routes.is_up(it) && sees(it.addresses.start));
    let remote: u64 =
        peers.map(|it| u64::from(attempt.host.receivers_on(it.member, topic, channel))).sum();
    let mut shards = routes.local_shards().to_vec();
    shards.retain(|shard| sees(*shard) && attempt.host.has_subscribers(*shard));
    attempt.add_to_shards(&shards, caller, call.args.iter().take(2).chain([&b""[..]]));
    let mut parts = attempt.collect_replies().await;
    parts.push(format!(":{remote}\r\n").into_bytes());
    parts
}

/// A CONFIG SET with cluster-wide settings: the control thread changes those, and then this node's
/// shards the others. They must not repeat the former, which another client may have changed since.
async fn configure_cluster(
    attempt: &mut Attempt,
    call: &Call<'_>,
    pairs: Keys<'_>,
    reply: &mut Reply,
) -> Result<(), Failure> {
    let caller = attempt.origin.caller;
    let args = ArgumentBuffer::of(call.args);
    let scope = caller.scope;
    let outcome = attempt.run_locally(LocalCommand::ConfigureCluster { args, scope }).await;
    if Encoded(&outcome).is_error() {
        reply.extend(&outcome, None);
        return Ok(());
    }
    let own = pairs.iter().filter(|(name, _)| !is_cluster_wide(name, &caller));
    let words = own.flat_map(|(name, value)| [name, value.unwrap_or_default()]);
    let mut args = ArgumentBuffer::default();
    args.push(call.args.iter().take(2).chain(words));
    if args.all().len() == 2 {
        reply.encoder(attempt.proto()).ok();
        return Ok(());
    }
    let command = call.spec.decode(args.all()).expect("it has some of the pairs");
    gather(attempt, &Call { command, args: args.all(), ..*call }, reply).await
}

/// Whether a command is a flush at consistency `all`.
fn flushes_all_replicas(attempt: &Attempt, call: &Call<'_>) -> bool {
    attempt.rounds.view().level_of(&attempt.origin.caller) == Consistency::All
        && call.spec.flags.contains(flags::WRITE)
        && concerns_keys(&call.command)
}

/// Runs a command on the coordinator's shard, and applies what it has changed in the connection to
/// the rest of its transaction. After a restart, the connection also has the changes of later
/// commands that can be repeated.
async fn run_for_client(
    attempt: &mut Attempt,
    call: &Call<'_>,
    local: LocalCommand,
    reply: &mut Reply,
) {
    let answer = attempt.run_locally(local).await;
    reply.extend(&answer, None);
    if matches!(call.command, Command::Acl(_)) && call.source == Source::Multi {
        attempt.run_locally(LocalCommand::ReadClient).await;
    }
    let Some((caller, client)) = attempt.exchange.get().connection.take() else { return };
    match &call.command {
        _ if Encoded(&answer).is_error() => {}
        Command::Select { .. } => attempt.origin.caller.db = caller.db,
        Command::Client(ClientCommand::Caching { .. }) => {
            attempt.origin.caller.tracks = caller.tracks
        }
        command if is_irrevocable(command) => {
            attempt.origin.caller = caller;
            // A user who has deleted itself keeps its restrictions until its connection closes.
            if client.user.is_some() {
                attempt.side_effects.rare.get_or_insert_default().changed_client =
                    Some(client.clone());
                attempt.client = Some(client);
            }
        }
        _ => {}
    }
}

/// Appends the reply that is composed of these parts.
async fn compose(attempt: &mut Attempt, call: &Call<'_>, parts: Vec<Vec<u8>>, reply: &mut Reply) {
    let proto = attempt.proto();
    if needs_shard(&call.command) || matches!(proto, Proto::Memcached(_)) {
        let command = LocalCommand::Compose { args: ArgumentBuffer::of(call.args), parts, proto };
        return reply.extend(&attempt.run_locally(command).await, None);
    }
    let parts: Vec<_> = parts.iter().map(|part| Encoded(part)).collect();
    combine_for(attempt.user(), &call.command, &parts, &mut reply.encoder(proto));
}

/// Answers a question about the node, after the shards whose metrics are outdated have published them.
/// Those of other nodes are all asked, if they are in its scope.
async fn ask(attempt: &mut Attempt, call: &Call<'_>, reply: &mut Reply) -> Result<(), Failure> {
    let caller = caller_for_parts(attempt, call)?;
    let args = ArgumentBuffer::of(call.args);
    let is_in_transaction = call.source != Source::Client;
    let outdated =
        attempt.run_locally(LocalCommand::RefreshMetrics { args, is_in_transaction }).await;
    let view = attempt.rounds.view();
    let mut shards = view.shards_within(scope_of(&call.command, call.source, &caller));
    shards.retain(|shard| !view.routes.is_local(*shard));
    shards.extend(Encoded(&outdated).elements().map(|it| ShardId::new(it.integer() as u16)));
    attempt.add_to_shards(&shards, caller, call.args.iter());
    let args = ArgumentBuffer::of(call.args);
    let parts = attempt.collect_replies().await;
    let answer = LocalCommand::Answer { args, parts, proto: attempt.proto() };
    reply.extend(&attempt.run_locally(answer).await, None);
    Ok(())
}

/// The client as the shards see it that run their parts of its command.
#[inline(always)]
fn caller_for_parts(attempt: &Attempt, call: &Call<'_>) -> Result<Caller, Failure> {
    let is_memcached = matches!(attempt.proto(), Proto::Memcached(_));
    if matches!(call.command, Command::Memcached(_)) && !is_memcached {
        return Err(commands::ONLY_MEMCACHED.into());
    }
    // The parts are numbers and errors, which are easier to merge in RESP.
    let proto = if is_memcached { Proto::Resp2 } else { attempt.proto() };
    Ok(Caller { proto, ..attempt.origin.caller })
}

/// Runs a command on every shard in its scope, and merges the replies.
async fn gather(attempt: &mut Attempt, call: &Call<'_>, reply: &mut Reply) -> Result<(), Failure> {
    let caller = caller_for_parts(attempt, call)?;
    let scope = scope_of(&call.command, call.source, &caller);
    let locks = locks_of(call.spec, &call.command, attempt.slots());
    let mut shards = match attempt.rounds.isolation() {
        Isolation::Node if !locks.is_empty() && scope != Scope::Core => {
            attempt.rounds.lockable_shards()
        }
        _ => attempt.rounds.view().shards_within(scope),
    };
    if matches!(call.command, Command::Client(ClientCommand::List(_) | ClientCommand::Kill(_))) {
        shards.retain(|it| *it == attempt.rounds.view().shard || attempt.host.has_clients(*it));
    }
    attempt.rounds.require(&locks);
    if call.spec.flags.contains(flags::WRITE) {
        attempt.rounds.mark_written();
    }
    let isolation = attempt.rounds.isolation();
    let is_checked = (call.source == Source::Client || matches!(isolation, Isolation::Cluster(_)))
        && needs_all_primaries(&call.command, scope, &attempt.rounds.view().routes);
    let parts = if is_checked {
        // The node's level alone would let a quorum confirm a check, which changes nothing.
        let level = flushes_all_replicas(attempt, call).then_some(Consistency::All);
        let callers = (caller, level.or(caller.consistency));
        let parts = primaries::gather(attempt, &shards, callers, call.args.iter()).await?;
        parts.into_iter().map(|part| part.0).collect()
    } else {
        let wait = Wait::of(&call.command).filter(|_| call.source != Source::Client);
        match wait.map(Wait::words_in_transaction) {
            Some(words) => {
                attempt.add_to_shards(&shards, caller, words.iter().map(String::as_bytes))
            }
            None => attempt.add_to_shards(&shards, caller, call.args.iter()),
        }
        attempt.collect_replies().await
    };
    if search::drops_indexes(attempt, &call.command)
        && !parts.iter().any(|it| Encoded(it).is_error())
    {
        let dropped = search::edit(attempt, IndexEdit::DropAll).await;
        dropped.map_err(|error| {
            format!("{error}. The keys were flushed, but not the search indexes")
        })?;
    }
    compose(attempt, call, parts, reply).await;
    Ok(())
}
