//! Replication messages that have arrived before their predecessors.
//!
//! Whichever shard has a store sends its changes, over its own links, so a group's messages may
//! overtake each other. The protocol is safe in any order, but would fill each gap by a
//! retransmission. The window only delays messages, and for a bounded time.

use std::collections::VecDeque;

use velodrome_ring::replication::Member;

use crate::limits::{WINDOW_BYTES_MAX, WINDOW_MESSAGES_MAX, WINDOW_MS_MAX};
use crate::mail::replication::GroupMessage;

/// The early messages of one store, in the order of their arrival.
#[derive(Debug, Default)]
pub(crate) struct Window {
    messages: VecDeque<(u64, Member, GroupMessage)>,
    bytes: usize,
}

impl Window {
    pub(crate) fn push(&mut self, now_ms: u64, from: Member, message: GroupMessage) {
        self.bytes += message.1.bytes();
        self.messages.push_back((now_ms + WINDOW_MS_MAX, from, message));
    }

    /// Takes a message that is no longer early, or else the oldest if it cannot wait any longer.
    pub(crate) fn pop(
        &mut self,
        now_ms: u64,
        is_early: impl Fn(&GroupMessage) -> bool,
    ) -> Option<(Member, GroupMessage)> {
        let must_yield = now_ms >= self.messages.front()?.0
            || self.messages.len() > WINDOW_MESSAGES_MAX
            || self.bytes > WINDOW_BYTES_MAX;
        let due = self.messages.iter().position(|(.., message)| !is_early(message));
        let (_, from, message) = self.messages.remove(due.or(must_yield.then_some(0))?)?;
        self.bytes -= message.1.bytes();
        Some((from, message))
    }
}

#[cfg(test)]
mod tests {
    use velodrome_ids::LogId;
    use velodrome_ring::replication::Message;

    use super::*;

    /// A window with one heartbeat for each of these groups.
    fn window(groups: impl Iterator<Item = u16>) -> Window {
        let mut window = Window::default();
        for group in groups.map(LogId::new) {
            let origin = None;
            let effects = Default::default();
            let heartbeat = Message::Append { epoch: 1, origin, oldest: 9, effects, barrier: 0 };
            window.push(0, Member::default(), (group, heartbeat));
        }
        window
    }

    fn drain(window: &mut Window, now_ms: u64, is_early: fn(u16) -> bool) -> Vec<u16> {
        let popped = std::iter::from_fn(|| window.pop(now_ms, |(log, _)| is_early(log.number())));
        popped.map(|(_, (log, _))| log.number()).collect()
    }

    #[test]
    fn messages_wait_until_they_are_due_or_too_old() {
        let window = &mut window(0..4);
        assert_eq!(drain(window, WINDOW_MS_MAX - 1, |group| group != 2), [2]);
        assert_eq!(drain(window, WINDOW_MS_MAX, |group| group != 3), [3, 0, 1]);
    }

    #[test]
    fn a_full_window_gives_up_its_oldest_messages() {
        let window = &mut window(0..WINDOW_MESSAGES_MAX as u16 + 2);
        assert_eq!(drain(window, 0, |_| true), [0, 1]);
    }
}
