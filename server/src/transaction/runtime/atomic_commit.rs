//! The phases of an atomic commit, on the shards that a coordinator asks.
//!
//! `transaction/atomic_commit.rs` has the protocol.

use velodrome_protocol::resp::{ArgumentRange, Proto};
use velodrome_ring::replication::Level;

use crate::mail::batch::{Caller, NO_SLOT, Request, TransactionId};
use crate::mail::distributed::{Commit, CommitRequest, Phase, Vote};
use crate::mail::groups::GroupSet;
use crate::mail::step::{Ending, OpResult};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::env::Env;
use crate::shard::gate::StorePermit;
use crate::shard::store::Store;
use crate::shard::store::replies::Confirms;
use crate::transaction::participant::MOVES;

impl Shard {
    /// Runs one phase, and answers once a quorum has confirmed the answer.
    pub(crate) fn accept_commit(
        &mut self,
        at: StorePermit,
        from: u16,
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
            Phase::Validate => {
                participant.and_then(|it| validate_participant(env, store, it)).unwrap_or(refused)
            }
            Phase::Prepare => participant
                .and_then(|it| prepare_participant(env, store, it, Commit { id, groups }))
                .unwrap_or(refused),
            Phase::Forget => return store.forget_records(env, id, groups),
            _ if !groups.iter().all(|group| store.is_primary(group)) => {
                return env.answer(from, ticket, Proto::Resp2, |out| out.error(MOVES));
            }
            Phase::Inquire => {
                participant.into_iter().for_each(|it| fence(env, store, it));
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

/// The vote, and the groups that must confirm it; `None` if the participant's reads are void.
fn validate_participant(
    env: &mut Env,
    store: &mut Store,
    id: TransactionId,
) -> Option<(Vote, GroupSet)> {
    let participant = store.participants().take(id)?;
    let groups = store.groups_to_validate(env, &participant);
    store.participants().put(id, participant);
    Some((Vote::Yes, groups?))
}

/// The vote, and the groups that must confirm it; `None` if the participant cannot commit.
fn prepare_participant(
    env: &mut Env,
    store: &mut Store,
    id: TransactionId,
    commit: Commit,
) -> Option<(Vote, GroupSet)> {
    let mut participant = store.participants().take(id)?;
    let is_intact = participant.is_intact();
    if is_intact {
        store.prepare(env, &mut participant, commit);
    }
    let groups = participant.journal().changed_groups();
    store.participants().put(id, participant);
    is_intact.then_some((Vote::Yes, groups))
}

/// Keeps a participant that has not prepared from ever doing so.
fn fence(env: &mut Env, store: &mut Store, id: TransactionId) {
    let Some(mut participant) = store.participants().take(id) else { return };
    if participant.prepared.is_none() {
        store.roll_back(env, &mut participant);
        participant.failure = Some(MOVES);
    }
    store.participants().put(id, participant);
}
