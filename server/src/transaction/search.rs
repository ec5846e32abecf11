//! The coordinator of `FT.*`. The crate `velodrome_search` parses the commands and merges their parts.

use std::iter;
use std::sync::Arc;

use velodrome_commands::Failure;
use velodrome_protocol::command::{Command, SearchCommand, find};
use velodrome_protocol::resp::Encoder;
use velodrome_ring::indexes::{INDEX_EXISTS, IndexEdit};
use velodrome_search::{
    Query, Schema, fingerprint, keys_to_delete, page_options, write_info, write_results,
};
use velodrome_transactions::{Call, Reply, Transaction};

use crate::limits::DROP_INDEX_ROUNDS_MAX;
use crate::mail::batch::Caller;
use crate::transaction::attempt::{Attempt, failure_of};
use crate::transaction::exchange::LocalCommand;
use crate::transaction::primaries::{self, Part};
use crate::transaction::rounds::Origin;

/// Runs a command, and appends its reply.
pub(super) async fn run(
    attempt: &mut Attempt,
    call: &Call<'_>,
    command: SearchCommand<'_>,
    reply: &mut Reply,
) -> Result<(), Failure> {
    // It has no locks, from which its duration would count.
    let now_ns = attempt.exchange.get().now_ns;
    attempt.exchange.get().began_ns = Some(now_ns);
    let definitions = attempt.host.indexes();
    let out = &mut reply.encoder(attempt.proto());
    let name = match command {
        SearchCommand::List => {
            out.set(definitions.iter().len());
            definitions.iter().for_each(|(name, _)| out.bulk(name));
            return Ok(());
        }
        SearchCommand::Create { .. } if attempt.origin.caller.db != 0 => {
            return Err("ERR Cannot create index on db != 0".into());
        }
        SearchCommand::Create { index, .. } if definitions.get(index).is_some() => {
            return Err(INDEX_EXISTS.into());
        }
        SearchCommand::Create { index, definition } => {
            authorize(attempt, call, &Schema::parse(index, definition.iter())?, false)?;
            let words = definition.iter().map(<[u8]>::to_vec).collect();
            return edit(attempt, IndexEdit::Create(index.into(), words)).await.map(|()| out.ok());
        }
        SearchCommand::Search { index, .. }
        | SearchCommand::Info { index }
        | SearchCommand::Drop { index, .. } => index,
    };
    let definition = definitions.get(name).ok_or_else(|| unknown_index(name))?;
    let id = fingerprint(name, definition);
    let schema = Schema::of(name, definition)?;
    authorize(attempt, call, &schema, false)?;
    let words = [call.args.get(0), &id].into_iter().chain(call.args.slice(2).iter());
    match command {
        SearchCommand::Search { .. } => {
            search(attempt, schema.into(), &words.collect::<Vec<_>>(), out).await?
        }
        SearchCommand::Drop { deletes_documents, .. } => {
            if deletes_documents {
                authorize(attempt, call, &schema, true)?;
                delete_documents(attempt, words).await?;
            }
            edit(attempt, IndexEdit::Drop(name.into())).await?;
            out.ok();
        }
        _ => write_info(name, &schema, &gather(attempt, words).await?, out),
    }
    Ok(())
}

/// Runs `FT.SEARCH`, given the words that the shards get.
async fn search(
    attempt: &mut Attempt,
    schema: Arc<Schema>,
    words: &[&[u8]],
    out: &mut Encoder<'_>,
) -> Result<(), Failure> {
    let mut query = Query::parse(schema.clone(), with(&words[2..], &[]))?;
    let mut options = Vec::new();
    if let Some(skipping) = query.skipping_options() {
        options = page_options(&query, &gather(attempt, with(words, &skipping)).await?).await;
        query = Query::parse(schema, with(&words[2..], &options))?;
    }
    write_results(&query, &gather(attempt, with(words, &options)).await?, out).await;
    Ok(())
}

fn with<'a>(
    words: &'a [&'a [u8]],
    options: &'a [Vec<u8>],
) -> impl Iterator<Item = &'a [u8]> + Clone {
    words.iter().copied().chain(options.iter().map(Vec::as_slice))
}

/// Whether a command that has succeeded takes all indexes with it, as a flush does in Redis.
pub(super) fn drops_indexes(attempt: &Attempt, command: &Command<'_>) -> bool {
    let flushes = match command {
        Command::FlushAll => true,
        Command::FlushDb => attempt.origin.caller.db == 0,
        _ => false,
    };
    flushes && !attempt.host.indexes().is_empty()
}

/// Changes the definitions on all nodes.
pub(super) async fn edit(attempt: &mut Attempt, edit: IndexEdit) -> Result<(), Failure> {
    let reply = attempt.run_locally(LocalCommand::ChangeIndexes(edit)).await;
    match failure_of(&reply) {
        Some(text) if text.ends_with(INDEX_EXISTS) => Err(INDEX_EXISTS.into()),
        failure => failure.map_or(Ok(()), Err),
    }
}

/// It has the words of each release of Redis and Valkey, because libraries look for them.
fn unknown_index(name: &[u8]) -> String {
    format!(
        "ERR Unknown index name '{:.128}': no such index (index not found)",
        String::from_utf8_lossy(name)
    )
}

/// Checks that the user may read, or write, all keys that an index covers.
fn authorize(
    attempt: &mut Attempt,
    call: &Call<'_>,
    schema: &Schema,
    writes: bool,
) -> Result<(), Failure> {
    let Some(user) = attempt.user() else { return Ok(()) };
    user.authorize_prefixes((call.spec, call.args), schema.prefixes(), writes).map_err(|denial| {
        let text = denial.error();
        attempt.side_effects.record_denial(*denial);
        text.into()
    })
}

/// Each primary's part of a command, on any port.
async fn gather<'a>(
    attempt: &mut Attempt,
    words: impl Iterator<Item = &'a [u8]> + Clone,
) -> Result<Vec<Part>, Failure> {
    let caller = attempt.origin.caller;
    let shards = attempt.rounds.view().routes.all_shards().to_vec();
    primaries::gather(attempt, &shards, (caller, caller.consistency), words).await
}

/// Deletes the documents of an index with `DEL`, a page from each shard at a time.
async fn delete_documents<'a>(
    attempt: &mut Attempt,
    words: impl Iterator<Item = &'a [u8]> + Clone,
) -> Result<(), Failure> {
    for _ in 0..DROP_INDEX_ROUNDS_MAX {
        let caller = Caller { db: 0, ..attempt.origin.caller };
        let origin = Origin { spec: find(b"del"), caller, ..attempt.origin };
        let mut is_last = true;
        for part in &gather(attempt, words.clone()).await? {
            let (has_more, keys) = keys_to_delete(part.as_ref());
            is_last &= !has_more;
            for key in keys {
                let slot = attempt.slots().select(0).of(key);
                let place = (attempt.rounds.view().routes.shard_of(slot), slot);
                attempt.rounds.add_command(place, origin, iter::once(&b"DEL"[..]).chain([key]));
            }
        }
        let replies = attempt.collect_replies().await;
        attempt.retry_if_unserved(&replies).await;
        replies.iter().find_map(|reply| failure_of(reply)).map_or(Ok(()), Err)?;
        if is_last {
            return Ok(());
        }
    }
    Err("ERR documents are written faster than they are deleted: stop their writers".into())
}
