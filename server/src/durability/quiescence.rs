//! Ends all writes before the last snapshot, which would otherwise miss acknowledged ones.
//!
//! Shards admit no further write, but some are on their way between shards. So the stopping thread
//! calls rounds. A shard answers one at the end of a turn that began in that round, and that has left
//! it no write to send or to coordinate.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use tokio::time::{Instant, sleep};
use velodrome_ids::ShardId;

use crate::limits::{QUIESCE_MAX, STOP_POLL_INTERVAL};
use crate::mail::mailbox::Mailboxes;

/// After the first, all admitted requests are in mailboxes. After the second they have run, and after
/// the third the transactions among them have committed.
const ROUNDS: usize = 3;

#[derive(Default)]
pub(crate) struct Quiescence {
    /// 0 while writes are admitted.
    round: AtomicU64,
    /// By shard: the last round that it has answered.
    answers: Vec<AtomicU64>,
}

impl Quiescence {
    pub(super) fn new(shards: usize) -> Self {
        Self { answers: (0..shards).map(|_| AtomicU64::new(0)).collect(), ..Self::default() }
    }

    /// Delays new writes, and waits for those in progress. Returns false if they have not ended in
    /// time. Otherwise all shards have published their metrics since.
    pub(super) async fn reach(&self, mailboxes: &Mailboxes) -> bool {
        let began = Instant::now();
        let answers = || self.answers.iter().map(|it| it.load(SeqCst));
        for _ in 0..ROUNDS {
            let round = answers().fold(0, u64::max) + 1;
            self.round.store(round, SeqCst);
            while answers().any(|it| it != round) {
                if began.elapsed() >= QUIESCE_MAX {
                    return false;
                }
                mailboxes.wake_all();
                sleep(STOP_POLL_INTERVAL).await;
            }
        }
        true
    }

    /// The current round, while writes are delayed.
    #[inline]
    pub(crate) fn round(&self) -> Option<u64> {
        Some(self.round.load(SeqCst)).filter(|it| *it > 0)
    }

    pub(crate) fn is_unanswered(&self, shard: ShardId, round: u64) -> bool {
        self.answers[shard.index()].load(SeqCst) < round
    }

    pub(crate) fn answer(&self, shard: ShardId, round: u64) {
        self.answers[shard.index()].store(round, SeqCst);
    }

    /// Admits writes again.
    pub(super) fn end(&self, mailboxes: &Mailboxes) {
        self.round.store(0, SeqCst);
        mailboxes.wake_all();
    }
}
