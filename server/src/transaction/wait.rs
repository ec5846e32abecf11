//! `WAIT` and `WAITAOF`: how many replicas have a connection's writes.
//!
//! Each primary notes its replication position when the request arrives, and counts the replicas
//! that reach it (`shard/store/wait.rs`). The reply is the lowest count. A failover or a handover
//! cuts such a round short, so the coordinator repeats it until it has enough replicas or the time
//! is up.

use velodrome_commands::ErrorKind;
use velodrome_config::Consistency;
use velodrome_ids::ShardId;
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::{Encoded, Proto};
use velodrome_transactions::Reply;

use crate::durability::aof::Durability;
use crate::limits::{WAIT_GRACE_MS, WAIT_IN_TRANSACTION_MS_MAX, WAIT_ROUND_MS_MAX};
use crate::mail::batch::{BatchOp, Caller, Message, NO_SLOT, OpKind, Request, TransactionBatch};
use crate::mail::groups::GroupSet;
use crate::mail::routes::NO_ADDRESS;
use crate::mail::step::Abort;
use crate::transaction::exchange::{Action, ExchangeHandle, View};

/// What `WAIT` or `WAITAOF` waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// The replicas, besides the primaries.
    pub(crate) replicas: i64,
    /// 0 waits for as long as it takes.
    pub(crate) timeout_ms: u64,
    /// For `WAITAOF`: whether the primaries must fsync.
    pub(crate) local_fsync: Option<bool>,
}

/// The two numbers of a reply; `WAIT` has only the second.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    fsyncs: i64,
    replicas: i64,
}

impl Wait {
    /// `None` for other commands.
    pub(crate) fn of(command: &Command<'_>) -> Option<Self> {
        let (replicas, timeout_ms, local_fsync) = match *command {
            Command::Wait { replicas, timeout_ms } => (replicas, timeout_ms, None),
            Command::WaitAof { local, replicas, timeout_ms } => (replicas, timeout_ms, Some(local)),
            _ => return None,
        };
        Some(Self { replicas, timeout_ms, local_fsync })
    }

    /// When a wait that begins now ends.
    pub(crate) fn until_ms(self, now_ms: u64) -> u64 {
        if self.timeout_ms == 0 { u64::MAX } else { now_ms.saturating_add(self.timeout_ms) }
    }

    /// The command for the shards within `EXEC` or a script. It must not block there, but takes a
    /// round trip, so that other clients' writes in flight do not lower the count.
    pub(super) fn words_in_transaction(self) -> Vec<String> {
        self.words(self.until_ms(0).min(WAIT_IN_TRANSACTION_MS_MAX))
    }

    fn words(self, timeout_ms: u64) -> Vec<String> {
        let mut words = match self.local_fsync {
            Some(local) => vec!["WAITAOF".to_owned(), u8::from(local).to_string()],
            None => vec!["WAIT".to_owned()],
        };
        words.extend([self.replicas.to_string(), timeout_ms.to_string()]);
        words
    }

    /// Runs it for a client of a cluster.
    pub(super) async fn run(self, exchange: &ExchangeHandle, caller: Caller) -> Reply {
        let until_ms = self.until_ms(exchange.get().now_ms);
        let written = exchange.get().written_groups;
        let groups = if written.is_empty() { GroupSet::ALL } else { written };
        let level = exchange.get().view.level_of(&caller);
        let first_primaries = exchange.get().view.primaries(groups);
        let mut best = Counts::default();
        while exchange.get().wait_end.is_none() {
            let view = exchange.get().view.clone();
            let is_up = |it: &ShardId| *it == NO_ADDRESS || view.routes.all_shards().contains(it);
            // The writes may be lost with their primary, and its successor cannot know.
            if level == Consistency::One && !first_primaries.iter().all(|it| is_up(&it.0)) {
                break;
            }
            let asks_for_fsyncs =
                self.local_fsync.is_some() && view.promise != Some(Durability::Synced);
            let counts_replicas = !asks_for_fsyncs || view.promise.is_some();
            let others = if counts_replicas { other_replicas(&view, groups) } else { 0 };
            // A write that was acknowledged has reached its level, even if its primary is silent.
            let replicas = match level {
                _ if asks_for_fsyncs => 0,
                Consistency::One => 0,
                Consistency::Quorum => others.div_ceil(2),
                Consistency::All => others,
            };
            let unanswered = Counts { fsyncs: 0, replicas: replicas as i64 };
            let shards = view.primaries(groups);
            let Some(replies) = self.ask(exchange, caller, &shards, until_ms).await else {
                exchange.perform(Action::Delay).await;
                continue;
            };
            let are_all_answered = replies.iter().all(Option::is_some);
            let mut least = Counts { fsyncs: 1, replicas: i64::MAX };
            for reply in replies {
                let counts = match reply {
                    Some(bytes) if Encoded(&bytes).is_error() => {
                        return Reply { bytes, values: Vec::new() };
                    }
                    Some(bytes) => self.counts_in(Encoded(&bytes)),
                    None => unanswered,
                };
                least.fsyncs = least.fsyncs.min(counts.fsyncs);
                least.replicas = least.replicas.min(counts.replicas);
            }
            best.fsyncs = best.fsyncs.max(least.fsyncs);
            // The replicas' fsyncs come later, when the shard may have lost groups.
            if !asks_for_fsyncs || exchange.get().view.primaries(groups) == shards {
                best.replicas = best.replicas.max(least.replicas);
            }
            // A shard that answers in time without its fsync has a log that has failed.
            let lacks_fsync =
                self.local_fsync == Some(true) && best.fsyncs == 0 && !are_all_answered;
            let lacks_replicas = best.replicas < self.replicas.min(others as i64);
            if !(lacks_fsync || lacks_replicas) || exchange.get().now_ms >= until_ms {
                break;
            }
            exchange.perform(Action::Delay).await;
        }
        let error = exchange.get().wait_end.take().flatten();
        if let Some(error) = error {
            return Reply::of(caller.proto, |out| out.error(&error));
        }
        Reply::of(caller.proto, |out| {
            if self.local_fsync.is_some() {
                out.array(2);
                out.integer(best.fsyncs);
            }
            out.integer(best.replicas);
        })
    }

    /// Runs one round, unless the loss of a node interrupts it. Returns a reply for each shard, in
    /// any order; `None` for one that cannot be reached, is late, or has other groups than expected.
    async fn ask(
        self,
        exchange: &ExchangeHandle,
        caller: Caller,
        shards: &[(ShardId, GroupSet)],
        until_ms: u64,
    ) -> Option<Vec<Option<Vec<u8>>>> {
        let now_ms = exchange.get().now_ms;
        // An answer without the primary's fsync is final.
        let until_ms = match self.local_fsync {
            Some(true) => until_ms,
            Some(false) | None => until_ms.min(now_ms + WAIT_ROUND_MS_MAX),
        };
        let left_ms = until_ms.saturating_sub(now_ms).max(1);
        let words = self.words(if until_ms == u64::MAX { 0 } else { left_ms });
        exchange.get().begin_attempt();
        let attempt = exchange.get().attempt;
        let caller = Caller { proto: Proto::Resp2, ..caller };
        let checker = Caller { consistency: Some(Consistency::One), ..caller };
        for &(shard, _) in shards {
            if !exchange.get().view.reaches(shard) {
                continue;
            }
            // A shard counts only for the groups that it is the primary of at that moment.
            let mut batch = TransactionBatch::default();
            let kind = OpKind::CheckPrimary(exchange.get().view.epochs_of(shard));
            let ticket = exchange.get().add_part();
            let args = batch.args.push([&b""[..]].into_iter());
            let check = Request { ticket, caller: checker, slot: NO_SLOT, args };
            batch.ops.push(BatchOp { request: check, kind });
            let args = batch.args.push(words.iter().map(String::as_bytes));
            let request =
                Request { ticket: exchange.get().add_part(), caller, slot: NO_SLOT, args };
            batch.ops.push(BatchOp { request, kind: OpKind::Run });
            let run = Message::Run { transaction: attempt, batch, unused_flag: false, offset: 0 };
            exchange.get().send(shard, run);
        }
        exchange.get().round_until_ms = Some(until_ms.saturating_add(WAIT_GRACE_MS));
        exchange.flush().await;
        if exchange.get().abort == Some(Abort::NodeLost) && exchange.get().now_ms < until_ms {
            return None;
        }
        let mut replies = exchange.get().take_lone_replies(2 * shards.len());
        let is_final =
            |bytes: &Vec<u8>| !ErrorKind::of_reply(bytes).is_some_and(ErrorKind::is_retryable);
        let counts = replies.as_chunks_mut().0.iter_mut().map(|[check, counts]| {
            let is_primary = check.as_ref().is_some_and(|it| !Encoded(it).is_error());
            counts.take().filter(|it| is_final(it) && (is_primary || Encoded(it).is_error()))
        });
        Some(counts.collect())
    }

    fn counts_in(self, reply: Encoded<'_>) -> Counts {
        let at = |index| reply.elements().nth(index).map_or(0, Encoded::integer);
        match self.local_fsync {
            Some(_) => Counts { fsyncs: at(0), replicas: at(1) },
            None => Counts { fsyncs: 0, replicas: reply.integer() },
        }
    }
}

/// How many replicas all these groups have besides their primaries. More would never confirm.
fn other_replicas(view: &View, groups: GroupSet) -> usize {
    let cluster = view.routes.cluster.as_ref().expect("a replicated shard has a cluster state");
    let copies = groups.iter().map(|it| cluster.groups[it.index()].configuration.copies.len());
    copies.min().expect("there are groups").saturating_sub(1)
}
