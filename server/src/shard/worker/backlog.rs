//! The connections with requests that an earlier turn has left over, their order, and how many of them a turn
//! takes on.
//!
//! While the shard has more work than time, each connection is charged the time of its requests. It is next due
//! when all others that wait could have had as much. So a modest client goes before those that flood the shard,
//! and equal ones take turns.
//!
//! A turn that runs out of time puts back what it has taken, and parses it again later. So it takes
//! little more than the last turn has served. Otherwise each turn would cost more with every
//! waiting connection, just when the shard is overloaded.

use std::collections::VecDeque;

use velodrome_net::ConnId;

use crate::limits::COMMANDS_PER_BATCH_MAX;

/// A turn takes this many connections beyond its estimate.
const SPARE_CONNECTIONS: usize = 8;
const COMMANDS_PER_BATCH_MIN: usize = 4;
/// Less time in a turn is free, so that noise does not reorder many equal clients.
const FREE_NS: u64 = 10_000;
/// However much time a connection has used, it is due again after this long.
const DELAY_NS_MAX: u64 = 50_000_000;

#[derive(Debug)]
pub(crate) struct Backlog {
    /// Sorted by when each connection is due.
    waiting: VecDeque<(u64, ConnId)>,
    connections_max: usize,
    /// The connections of this turn, and those that wait.
    rivals: usize,
    /// How many commands the last turn had time for, if that was less than a batch.
    expected_commands: Option<usize>,
}

/// What a turn has run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Served {
    /// How far it got in its connections. Those that could not run count too, or they would keep
    /// the rest out of later turns.
    pub(crate) connections: usize,
    pub(crate) commands: usize,
    /// Its time or its output budget has run out.
    pub(crate) is_exhausted: bool,
}

impl Default for Backlog {
    fn default() -> Self {
        Self {
            waiting: VecDeque::new(),
            connections_max: usize::MAX,
            rivals: 0,

            expected_commands: None,
        }
    }
}

impl Backlog {
    pub(crate) fn push(&mut self, due_ns: u64, conn: ConnId) {
        let at = self.waiting.partition_point(|(other_ns, _)| *other_ns <= due_ns);
        self.waiting.insert(at, (due_ns, conn));
    }

    /// For how long a connection that has used this much of a turn lets others go first.
    #[inline]
    pub(crate) fn delay_ns(&self, used_ns: u64) -> u64 {
        if used_ns < FREE_NS { 0 } else { (2 * used_ns * self.rivals as u64).min(DELAY_NS_MAX) }
    }

    /// Begins a turn with this many connections. Returns whether they compete for its time.
    #[inline]
    pub(crate) fn begin_turn(&mut self, connections: usize, have_waited: bool) -> bool {
        self.rivals = connections + self.waiting.len();
        have_waited && self.rivals > 1
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The connection that is due first, unless a turn that has `taken` has enough.
    #[inline]
    pub(crate) fn pop(&mut self, taken: usize) -> Option<ConnId> {
        self.waiting.pop_front_if(|_| taken < self.connections_max).map(|(_, conn)| conn)
    }

    /// How many requests to parse next, in a turn that has run `commands` so far. Beyond the
    /// expected number, the batches double.
    #[inline]
    pub(crate) fn batch_len_max(&self, commands: usize) -> usize {
        self.expected_commands.map_or(COMMANDS_PER_BATCH_MAX, |expected| {
            expected.abs_diff(commands).clamp(COMMANDS_PER_BATCH_MIN, COMMANDS_PER_BATCH_MAX)
        })
    }

    /// Sets the limits of the next turn.
    #[inline]
    pub(crate) fn end_turn(&mut self, Served { connections, commands, is_exhausted }: Served) {
        self.connections_max = match is_exhausted {
            true => connections + connections / 2 + SPARE_CONNECTIONS,
            false => self.connections_max.saturating_mul(2),
        };
        self.expected_commands =
            (is_exhausted && commands < COMMANDS_PER_BATCH_MAX).then_some(commands);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The indices of the connections that one turn takes.
    fn take(backlog: &mut Backlog) -> Vec<usize> {
        (0..).map_while(|taken| backlog.pop(taken)).map(ConnId::index).collect()
    }

    #[test]
    fn the_connection_that_is_due_first_comes_first() {
        let mut backlog = Backlog::default();
        for (due_ns, index) in [7, 3, 7, 0, 3].into_iter().zip(0..) {
            backlog.push(due_ns, ConnId::new(1, index));
        }
        assert_eq!(take(&mut backlog), [3, 1, 4, 0, 2]);
    }

    #[test]
    fn a_flooding_connection_waits_longer_than_a_round_of_its_equals() {
        let mut backlog = Backlog::default();
        assert!(!backlog.begin_turn(51, false), "the last turn had time for all");
        assert!(backlog.begin_turn(51, true));
        assert_eq!(backlog.delay_ns(2_000), 0);
        assert!(backlog.delay_ns(200_000) > 50 * 200_000);
        assert_eq!(backlog.delay_ns(5_000_000_000), DELAY_NS_MAX);
    }

    #[test]
    fn a_turn_takes_little_more_than_the_last_had_time_for() {
        let mut backlog = Backlog::default();
        (0..1000).for_each(|index| backlog.push(0, ConnId::new(1, index)));
        backlog.end_turn(Served { connections: 10, commands: 10, is_exhausted: true });
        assert_eq!(take(&mut backlog).len(), 23);
        let batches = [0, 10, 14, 18, 26, 500].map(|commands| backlog.batch_len_max(commands));
        assert_eq!(batches, [10, 4, 4, 8, 16, COMMANDS_PER_BATCH_MAX]);

        backlog.end_turn(Served { connections: 23, commands: 23, is_exhausted: false });
        assert_eq!(take(&mut backlog).len(), 46);
        assert_eq!(backlog.batch_len_max(0), COMMANDS_PER_BATCH_MAX);
    }
}
