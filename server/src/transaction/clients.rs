//! The commands about other connections, for a client that sees its cluster as one server.
//!
//! They ask every shard of every member, and go on without a node that does not answer in time.

use velodrome_commands::Failure;
use velodrome_ids::ShardId;
use velodrome_protocol::command::{ClientCommand, ClientProperty, Command};
use velodrome_protocol::resp::{ArgumentBuffer, Encoded};
use velodrome_transactions::{Call, Reply, Source, Transaction};

use crate::limits::CLIENTS_WAIT_MS_MAX;
use crate::mail::batch::{Caller, Scope};
use crate::mail::remote::remote_client_id;
use crate::mail::routes::Routes;
use crate::mail::step::Abort;
use crate::tracking::NO_REDIRECT_TARGET;
use crate::transaction::attempt::Attempt;
use crate::transaction::combine::combine_for;
use crate::transaction::exchange::Exchange;

/// What the shards have answered.
struct Answers {
    /// Each with its shard, this node's first.
    replies: Vec<(ShardId, Vec<u8>)>,
    /// The names of the nodes that have not answered.
    silent: Vec<String>,
}

/// Whether a command must look for clients on other nodes.
pub(crate) fn covers_nodes(command: &Command<'_>, caller: &Caller, routes: &Routes) -> bool {
    let Command::Client(command) = command else { return false };
    let looks = match command {
        // The search could not find the caller, whose session is in use while it begins.
        ClientCommand::Tracking(it) => it.redirect.is_some_and(|id| id != caller.client),
        _ => matches!(
            command,
            ClientCommand::List(_)
                | ClientCommand::Kill(_)
                | ClientCommand::KillAddress { .. }
                | ClientCommand::Unblock { .. }
                | ClientCommand::Throttle { .. }
        ),
    };
    looks && caller.scope == Scope::Cluster && routes.is_clustered()
}

/// `CLIENT LIST`, `KILL`, `UNBLOCK` and `THROTTLE`. Only the list may be incomplete without an error.
pub(super) async fn run(
    attempt: &mut Attempt,
    call: &Call<'_>,
    reply: &mut Reply,
) -> Result<(), Failure> {
    // An EXEC cannot start again, because its commands about connections are not undone.
    if call.source == Source::Client && awaits_link(&attempt.exchange.get()) {
        return attempt.exchange.abort(Abort::Unserved).await;
    }
    let Answers { replies, silent } = ask(attempt, call.args.iter()).await;
    let parts: Vec<_> = replies.iter().map(|(_, bytes)| Encoded(bytes)).collect();
    if !silent.is_empty() && !parts.iter().any(|part| part.is_error()) {
        let found: i64 = parts.iter().map(|part| part.integer()).sum();
        if !has_found_all(&call.command, found) {
            let names = silent.join(", ");
            let text = format!(
                "ERR Node {names} did not answer, so its clients may be unaffected; {found} matched on the other nodes"
            );
            return Err(text.into());
        }
    }
    combine_for(attempt.user(), &call.command, &parts, &mut reply.encoder(attempt.proto()));
    Ok(())
}

/// Whether a live node has no link yet, as just after a start, and still has time to open one.
fn awaits_link(exchange: &Exchange) -> bool {
    let Exchange { view, now_ms, delayed_since_ms, .. } = exchange;
    let mut live = view.routes.members().iter().filter(|peer| view.routes.is_up(peer));
    delayed_since_ms.is_none_or(|since_ms| now_ms - since_ms < CLIENTS_WAIT_MS_MAX)
        && live.any(|peer| !view.links.contains(&peer.member))
}

/// Whether a silent node cannot change the reply to a command that has matched this many clients.
fn has_found_all(command: &Command<'_>, found: i64) -> bool {
    match command {
        Command::Client(ClientCommand::List(_)) => true,
        Command::Client(ClientCommand::Kill(filter)) => {
            let named = filter.conditions().map(|condition| match condition {
                (ClientProperty::Ids(ids), true) => ids.len() as i64,
                _ => 0,
            });
            (1..=found).contains(&named.sum())
        }
        _ => found > 0,
    }
}

/// The arguments of `CLIENT TRACKING … REDIRECT id`, in which an id of another node has its shard's address.
pub(super) async fn locate_target(
    attempt: &mut Attempt,
    call: &Call<'_>,
    id: u64,
) -> Result<ArgumentBuffer, Failure> {
    let text = id.to_string();
    let words = ["CLIENT", "LIST", "ID", &text].map(str::as_bytes);
    let Answers { replies, .. } = ask(attempt, words.into_iter()).await;
    let found = replies.iter().find(|(_, bytes)| Encoded(bytes).bulk().starts_with(b"id="));
    let located = match found.ok_or(NO_REDIRECT_TARGET)?.0 {
        shard if attempt.rounds.view().routes.is_local(shard) => text,
        shard => remote_client_id(id, shard).to_string(),
    };
    let mut words: Vec<&[u8]> = call.args.iter().collect();
    let mut options = words.iter_mut().skip(3);
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"PREFIX") {
            options.next();
        } else if option.eq_ignore_ascii_case(b"REDIRECT")
            && let Some(target) = options.next()
        {
            *target = located.as_bytes();
        }
    }
    let mut args = ArgumentBuffer::default();
    args.push(words.into_iter());
    Ok(args)
}

/// Runs a command on every shard that may have clients.
async fn ask<'a>(attempt: &mut Attempt, words: impl Iterator<Item = &'a [u8]> + Clone) -> Answers {
    let view = attempt.rounds.view();
    let (routes, mut shards) = (view.routes.clone(), view.routes.local_shards().to_vec());
    shards.retain(|shard| *shard == view.shard || attempt.host.has_clients(*shard));
    let remote = routes.members().iter().flat_map(|peer| peer.addresses.iter());
    shards.extend(remote.filter(|shard| view.reaches(*shard)));
    attempt.add_to_shards(&shards, attempt.origin.caller, words);
    attempt.rounds.send_unlocked(CLIENTS_WAIT_MS_MAX);
    let mut replies: Vec<_> = shards.into_iter().zip(attempt.collect_replies().await).collect();
    attempt.exchange.get().end_time_limit();
    replies.retain(|(_, bytes)| !bytes.is_empty());
    let has_answered = |shard| replies.iter().any(|(from, _)| *from == shard);
    let silent = routes.members().iter().filter(|peer| !peer.addresses.iter().all(has_answered));
    let nodes = silent.filter_map(|peer| routes.cluster.as_ref()?.nodes.get(&peer.member.node));
    Answers { silent: nodes.map(|node| node.info.name.clone()).collect(), replies }
}
