//! Latency spikes: turns and commands that took at least `latency-monitor-threshold`.
//!
//! Each kind keeps its newest `EVENTS_MAX` spikes. Of several spikes in one second only the longest
//! is kept, as in Redis.

use std::collections::VecDeque;

use velodrome_protocol::resp::Encoder;

const EVENTS_MAX: usize = 160;
/// The names of the kinds in LATENCY replies.
const NAMES: [&str; 2] = ["command", "turn"];

/// The kind of a latency spike.
#[derive(Clone, Copy, Debug)]
pub enum Spike {
    /// One command, measured in wall time.
    Command,
    /// One turn of the shard, measured in CPU time.
    Turn,
}

#[derive(Debug, Default)]
struct History {
    /// The Unix time in seconds and the duration in milliseconds of each spike.
    events: VecDeque<(u64, u64)>,
    longest_ms: u64,
}

/// The spikes of a node.
#[derive(Debug, Default)]
pub struct LatencyEvents([History; NAMES.len()]);

impl LatencyEvents {
    /// Records that something took `ms` in second `at_s`.
    pub fn add(&mut self, spike: Spike, at_s: u64, ms: u64) {
        let history = &mut self.0[spike as usize];
        history.longest_ms = history.longest_ms.max(ms);
        match history.events.back_mut() {
            // Another shard may already have begun the next second.
            Some((last_s, last_ms)) if (at_s..=at_s + 1).contains(last_s) => {
                *last_ms = ms.max(*last_ms)
            }
            _ => history.events.push_back((at_s, ms)),
        }
        if history.events.len() > EVENTS_MAX {
            history.events.pop_front();
        }
    }

    /// Writes the reply to LATENCY LATEST.
    pub fn write_latest(&self, out: &mut Encoder<'_>) {
        let known = || NAMES.iter().zip(&self.0).filter(|(_, it)| !it.events.is_empty());
        out.array(known().count());
        for (name, history) in known() {
            let (at_s, ms) = history.events.back().expect("it has events");
            out.array(4);
            out.bulk_str(name);
            [*at_s, *ms, history.longest_ms].into_iter().for_each(|n| out.integer(n as i64));
        }
    }

    /// Writes the reply to LATENCY HISTORY for one kind, oldest spike first.
    pub fn write_history(&self, name: &[u8], out: &mut Encoder<'_>) {
        let of_name = |known: &&str| known.as_bytes().eq_ignore_ascii_case(name);
        let Some(kind) = NAMES.iter().position(of_name) else {
            return out.array(0);
        };
        out.array(self.0[kind].events.len());
        for (at_s, ms) in &self.0[kind].events {
            out.array(2);
            [*at_s, *ms].into_iter().for_each(|n| out.integer(n as i64));
        }
    }

    /// Removes the spikes of all `selected` kinds; returns how many kinds had any.
    pub fn reset(&mut self, selected: impl Fn(&str) -> bool) -> usize {
        let mut cleared = 0;
        for (_, history) in NAMES.iter().zip(&mut self.0).filter(|(name, _)| selected(name)) {
            cleared += usize::from(!history.events.is_empty());
            *history = History::default();
        }
        cleared
    }
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::resp::Proto;

    use super::*;

    fn written(write: impl FnOnce(&mut Encoder<'_>)) -> String {
        let mut bytes = Vec::new();
        write(&mut Encoder::new(&mut bytes, Proto::Resp2));
        String::from_utf8(bytes).unwrap().replace("\r\n", " ")
    }

    #[test]
    fn keeps_the_longest_spike_per_second_and_the_newest_per_kind() {
        let mut events = LatencyEvents::default();
        for (at_s, ms) in [(1, 9), (2, 3), (2, 5), (2, 4)] {
            events.add(Spike::Turn, at_s, ms);
        }
        let history = written(|out| events.write_history(b"TURN", out));
        assert_eq!(history, "*2 *2 :1 :9 *2 :2 :5 ");
        assert_eq!(written(|out| events.write_latest(out)), "*1 *4 $4 turn :2 :5 :9 ");
        (3..1000).for_each(|at_s| events.add(Spike::Turn, at_s, 1));
        assert_eq!(events.0[Spike::Turn as usize].events.len(), EVENTS_MAX);
        assert_eq!(written(|out| events.write_history(b"command", out)), "*0 ");
        assert_eq!((events.reset(|name| name == "turn"), events.reset(|_| true)), (1, 0));
    }
}
