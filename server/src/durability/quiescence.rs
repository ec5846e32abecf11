//! Ends all writes before the last snapshot, which would otherwise miss acknowledged ones.
//!
//! Shards admit no further write, but some are on their way between shards. So the stopping thread
//! calls rounds. A shard answers one at the end of a turn that began in that round, and that has left
//! it no write to send or to coordinate.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use velodrome_ids::ShardId;

use crate::limits::QUIESCE_MAX;
use crate::mail::mailbox::Mailboxes;

/// After the first, all admitted requests are in mailboxes. After the second they have run, and after
/// the third the transactions among them have committed.
const ROUNDS: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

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
    pub(super) fn reach(&self, mailboxes: &Mailboxes) -> bool {
        let began = Instant::now();
        let answers = || self.answers.iter().map(|it| it.load(SeqCst));
        (0..ROUNDS).all(|_| {
            let round = answers().fold(0, u64::max) + 1;
            self.round.store(round, SeqCst);
            let is_answered = || answers().all(|it| it == round);
            while !is_answered() && began.elapsed() < QUIESCE_MAX {
                mailboxes.wake_all();
                std::thread::sleep(POLL_INTERVAL);
            }
            is_answered()
        })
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
