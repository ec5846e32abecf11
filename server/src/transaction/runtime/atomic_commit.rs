//! The phases of an atomic commit, on the shards that a coordinator asks.
//!
//! `transaction/atomic_commit.rs` has the protocol.

use velodrome_ids::ShardId;
use velodrome_protocol::resp::{ArgumentRange, Proto};
use velodrome_ring::replication::Level;

use crate::mail::batch::{Caller, NO_SLOT, Request, TransactionId};
use crate::mail::distributed::{Commit, CommitRequest, Phase, Vote};
use crate::mail::groups::GroupSet;
use crate::mail::step::{Ending, OpResult};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::gate::StorePermit;
use crate::shard::store::Store;
use crate::shard::store::replies::Confirms;
use crate::transaction::participant::{MOVES, Participant};

impl Shard {
    /// Runs one phase, and answers once a quorum has confirmed the answer.
    pub(crate) fn accept_commit(
        &mut self,
        at: StorePermit,
        from: ShardId,
        asked: CommitRequest,
        wire: &mut impl Wire,
    ) {
        let CommitRequest { id, phase, groups, ticket, consistency } = asked;
        let caller = Caller { consistency, ..Caller::internal() };
        let request = Request { ticket, caller, slot: NO_SLOT, args: ArgumentRange::default() };
        let (env, store) = self.env_and_store(at);
        let participant = store.replication().me.and_then(|me| id.participant(me, &env.routes));
        let refused = (Vote::No, GroupSet::default());
        let (vote, confirming) = match phase {
            Phase::Validate => with_participant(store, participant, |store, it| {
                Some((Vote::Yes, store.groups_to_validate(env, it)?))
            })
            .flatten()
            .unwrap_or(refused),
            Phase::Prepare => with_participant(store, participant, |store, it| {
                it.is_intact().then(|| {
                    store.prepare(env, it, Commit { id, groups });
                    (Vote::Yes, it.journal().changed_groups())
                })
            })
            .flatten()
            .unwrap_or(refused),
            Phase::Forget => return store.forget_records(env, id, groups),
            _ if !groups.iter().all(|group| store.is_primary(group)) => {
                return env.answer(from, ticket, Proto::Resp2, |out| out.error(MOVES));
            }
            Phase::Inquire => {
                // A participant that has not prepared must never do so.
                with_participant(store, participant, |store, it| {
                    if it.prepared.is_none() {
                        store.roll_back(env, it);
                        it.failure = Some(MOVES);
                    }
                });
                (store.vote(id, groups), groups)
            }
            Phase::Settle { commits } => {
                if let Some(participant) = participant {
                    self.end_participant(at, participant, Ending::of(commits), wire);
                }
                let (env, store) = self.env_and_store(at);
                for group in groups.iter() {
                    store.settle_record(env, group, id, commits);
                }
                (Vote::Yes, groups)
            }
        };
        let (env, store) = self.env_and_store(at);
        // Only what the client waits for may be at its own level.
        let level = match (phase, env.level_of(&caller)) {
            (Phase::Prepare, level) | (Phase::Validate, level @ Level::One) => level,
            (Phase::Validate, level) if consistency.is_some() => level,
            _ => Level::Quorum,
        };
        store.count_changes(env);
        let confirms = (Confirms::Vote(level), confirming.iter());
        let receipt = store.receipt(env, &caller, confirms, phase != Phase::Validate);
        if receipt.is_empty()
            && from == env.id
            && let Some((asker, part)) = ticket.transaction_part()
        {
            let result = OpResult::reply(vote.reply().to_vec());
            return self.worker.transactions_mut().update(asker, |it| it.fill(part, result));
        }
        let replies = &mut env.mail.outbox[from].reply_bytes;
        let start = replies.len();
        replies.extend_from_slice(vote.reply());
        store.reply_after(env, &receipt, from, &request, start, None);
    }
}

/// Runs a phase on a participant; `None` if the store has no such participant.
fn with_participant<R>(
    store: &mut Store,
    id: Option<TransactionId>,
    phase: impl FnOnce(&mut Store, &mut Participant) -> R,
) -> Option<R> {
    let id = id?;
    let mut participant = store.participants().take(id)?;
    let result = phase(store, &mut participant);
    store.participants().put(id, participant);
    Some(result)
}
