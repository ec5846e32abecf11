//! Grace periods: waiting until another shard has finished the turn that it is in.

use velodrome_ids::ShardId;

use crate::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use crate::atomic::{AtomicU64, fence};
use crate::{AtomicShardSet, ShardSet};

/// One shard's turns. A turn that begins after [`TurnCounter::current`] was called sees what the
/// caller had written.
#[derive(Debug, Default)]
pub struct TurnCounter {
    /// Odd during a turn.
    count: AtomicU64,
    watchers: AtomicShardSet,
}

impl TurnCounter {
    /// Begins a turn, unless the last one has not ended. Only the shard itself calls it.
    #[inline]
    pub fn begin(&self) {
        self.count.store(self.count.load(Relaxed) | 1, Relaxed);
        fence(SeqCst);
    }

    /// Ends the turn, and returns the shards that have waited for that.
    #[inline]
    pub fn end(&self) -> ShardSet {
        self.count.store(self.count.load(Relaxed) + 1, Release);
        fence(SeqCst);
        self.watchers.take()
    }

    /// For each counter that is in a turn: its index and that turn.
    pub fn current<'a>(
        all: impl Iterator<Item = &'a Self>,
    ) -> impl Iterator<Item = (ShardId, u64)> {
        fence(SeqCst);
        (0..)
            .map(ShardId::new)
            .zip(all.map(|it| it.count.load(Acquire)))
            .filter(|(_, count)| count % 2 == 1)
    }

    /// Whether a turn has ended.
    pub fn has_ended(&self, turn: u64) -> bool {
        self.count.load(Acquire) != turn
    }

    /// Returns false if the turn has ended. Otherwise [`TurnCounter::end`] will return `watcher`.
    pub fn watch(&self, turn: u64, watcher: ShardId) -> bool {
        self.watchers.insert(watcher);
        fence(SeqCst);
        !self.has_ended(turn)
    }
}

#[cfg(test)]
mod tests {
    use loom::sync::Arc;
    use loom::thread;

    use super::*;
    use crate::atomic::AtomicBool;

    const WATCHER: ShardId = ShardId::new(7);

    #[test]
    fn a_turn_sees_an_announcement_or_is_waited_for() {
        loom::model(|| {
            let flags = || (AtomicBool::new(false), AtomicBool::new(false));
            let (turns, flags) = (Arc::new(TurnCounter::default()), Arc::new(flags()));
            let shard = thread::spawn({
                let (turns, flags) = (turns.clone(), flags.clone());
                move || {
                    turns.begin();
                    let has_seen = flags.0.load(Relaxed);
                    flags.1.store(true, Relaxed);
                    (has_seen, turns.end())
                }
            });
            let (is_announced, has_sent) = &*flags;
            is_announced.store(true, Relaxed);
            let waits =
                TurnCounter::current([&*turns].into_iter()).any(|it| turns.watch(it.1, WATCHER));
            let has_sent = has_sent.load(Relaxed);
            let (has_seen, mut woken) = shard.join().unwrap();
            assert!(if waits { woken.next() == Some(WATCHER) } else { has_seen || has_sent });
        });
    }
}
