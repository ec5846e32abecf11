//! Atomic commit across replication groups, which elect their primaries independently. Groups that
//! share a log need it only for a coordinator on another node, or for a lock on all keys.
//!
//! Each group that a transaction writes replicates its changes as a *prepared* record, which names
//! all those groups (`cluster/ledger.rs`). **The transaction is committed once every one of them has
//! its record on a quorum.** So the reply takes one round of replication, and the outcome does not
//! depend on the coordinator:
//!
//! 1. *Validate.* Groups that were locked but not written confirm that they still have the locks.
//! 2. *Prepare.* The others replicate their records. The client gets its reply.
//! 3. *Finish.* Participants commit and unlock. Their records become *committed*.
//! 4. *Settle*, then *forget*. Once all groups have that on a quorum, each removes its record
//!    with its next commit, or after `SETTLED_MS_MAX`.
//!
//! A coordinator that lacks a vote *inquires*, and so does a primary that has a prepared record
//! without its participant. A group that has no record is fenced, so that it never gets one, and
//! the transaction is aborted. All who inquire therefore reach the same outcome.
//!
//! At consistency `all`, a vote waits for every replica, but an inquiry only for a quorum. A commit
//! that needed one stands, and clients at that level get `UNCERTAIN`.

use velodrome_config::Consistency;
use velodrome_ids::ShardId;

use crate::limits::DOUBT_MS_MAX;
use crate::mail::batch::{Message, Ticket};
use crate::mail::distributed::{Commit, CommitRequest, Phase, Vote};
use crate::mail::groups::GroupSet;
use crate::planted::Bug;
use crate::transaction::exchange::{Action, ExchangeHandle};
use crate::transaction::job::Resolution;

/// Shards, each with the groups that a phase concerns there.
pub(super) type Voters = Vec<(ShardId, GroupSet)>;

/// One atomic commit, as a transaction of this shard drives it.
pub(super) struct AtomicCommit<'a> {
    pub(super) exchange: &'a ExchangeHandle,
    pub(super) commit: Commit,
    pub(super) consistency: Option<Consistency>,
}

impl AtomicCommit<'_> {
    /// Validates `readers`, and prepares `writers`. Returns whether the transaction has committed;
    /// `None` if that cannot be found out in time.
    pub(super) async fn decide(&self, readers: Voters, writers: Voters) -> Option<bool> {
        if !self.ask(Phase::Validate, readers).await.iter().all(|it| *it == Some(Vote::Yes)) {
            return Some(false);
        }
        if Bug::SkippedPrepare.is_planted() {
            return Some(true);
        }
        let until_ms = self.exchange.get().now_ms + DOUBT_MS_MAX;
        let mut commits = outcome(&self.ask(Phase::Prepare, writers).await);
        self.exchange.get().has_inquired = commits.is_none();
        while commits.is_none() {
            commits = self.inquire().await;
            if self.exchange.get().now_ms >= until_ms {
                // By now, a group may have no record because it has forgotten the commit.
                return commits.filter(|commits| *commits);
            }
            if commits.is_none() {
                self.exchange.perform(Action::Delay).await;
            }
        }
        commits
    }

    /// Tries once to finish the commit. The primaries that keep a record try again.
    pub(super) async fn resolve(exchange: &ExchangeHandle, resolution: Resolution) {
        let this = AtomicCommit { exchange, commit: resolution.commit, consistency: None };
        let commits = match resolution.commits {
            None => this.inquire().await,
            known => known,
        };
        let Some(commits) = commits else { return };
        let votes = this.ask(Phase::Settle { commits }, this.primaries()).await;
        // After an inquiry the records stay, because the coordinator may still be asking.
        if resolution.commits == Some(true) && votes.iter().all(Option::is_some) {
            let ticket = Ticket::TransactionPart { transaction: exchange.get().id, part: 0 };
            for (shard, groups) in this.primaries() {
                exchange.push(Action::Send(shard, this.request(Phase::Forget, groups, ticket)));
            }
        }
    }

    async fn inquire(&self) -> Option<bool> {
        outcome(&self.ask(Phase::Inquire, self.primaries()).await)
    }

    /// The current primaries of the written groups.
    fn primaries(&self) -> Voters {
        self.exchange.get().view.primaries(self.commit.groups)
    }

    /// Runs a phase. Returns a vote for each voter, in any order; `None` for one that has failed
    /// or cannot be reached.
    async fn ask(&self, phase: Phase, voters: Voters) -> Vec<Option<Vote>> {
        let count = voters.len();
        self.exchange.get().begin_lone_round();
        for (shard, groups) in voters {
            let mut exchange = self.exchange.get();
            if exchange.view.reaches(shard) {
                let request = self.request(phase, groups, exchange.add_part());
                exchange.send(shard, request);
            }
        }
        if !self.exchange.get().is_answered() {
            self.exchange.flush().await;
        }
        let replies = self.exchange.get().take_lone_replies(count);
        replies.into_iter().map(|reply| Vote::of_reply(&reply?)).collect()
    }

    fn request(&self, phase: Phase, groups: GroupSet, ticket: Ticket) -> Message {
        let (id, consistency) = (self.commit.id, self.consistency);
        Message::Commit(CommitRequest { id, phase, groups, ticket, consistency })
    }
}

/// Whether a transaction has committed, by the votes of all its groups.
fn outcome(votes: &[Option<Vote>]) -> Option<bool> {
    if votes.contains(&Some(Vote::Committed)) || votes.iter().all(|it| *it == Some(Vote::Yes)) {
        return Some(true);
    }
    votes.contains(&Some(Vote::No)).then_some(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_vote_matters_only_while_all_others_are_prepared() {
        let [yes, committed, no] = [Vote::Yes, Vote::Committed, Vote::No].map(Some);
        assert_eq!(outcome(&[yes, yes]), Some(true));
        assert_eq!(outcome(&[yes, None]), None);
        assert_eq!(outcome(&[no, None]), Some(false));
        assert_eq!(outcome(&[committed, None]), Some(true));
        assert_eq!(outcome(&[committed, no]), Some(true), "one group has forgotten it already");
    }
}
