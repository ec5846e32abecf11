//! The connections with requests that an earlier turn has left over, and how many of them a turn
//! takes on.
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

#[derive(Debug)]
pub(crate) struct Backlog {
    /// Sorted by the last turn that has served each connection.
    waiting: VecDeque<(u64, ConnId)>,
    connections_max: usize,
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
        Self { waiting: VecDeque::new(), connections_max: usize::MAX, expected_commands: None }
    }
}

impl Backlog {
    /// Adds a connection that was last served in turn `served_turn`.
    pub(crate) fn push(&mut self, served_turn: u64, conn: ConnId) {
        let at = self.waiting.partition_point(|(turn, _)| *turn <= served_turn);
        self.waiting.insert(at, (served_turn, conn));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The least recently served connection, unless a turn that has `taken` has enough.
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
            Some(commands).filter(|_| is_exhausted && commands < COMMANDS_PER_BATCH_MAX);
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
    fn the_least_recently_served_connection_comes_first() {
        let mut backlog = Backlog::default();
        for (served_turn, index) in [7, 3, 7, 0, 3].into_iter().zip(0..) {
            backlog.push(served_turn, ConnId::new(1, index));
        }
        assert_eq!(take(&mut backlog), [3, 1, 4, 0, 2]);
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
