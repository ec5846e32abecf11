//! Per-client activity: request and byte rates, and the most frequent commands and keys.

use std::cmp::Reverse;

const COUNTERS_MAX: usize = 8;
/// Longer names are truncated.
const NAME_LEN_MAX: usize = 96;

/// Traffic counters of one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Requests that were served.
    pub commands: u64,
    /// Bytes from the client.
    pub input_bytes: u64,
    /// Bytes to the client.
    pub output_bytes: u64,
}

/// The activity of one client.
#[derive(Debug, Default)]
pub struct Activity {
    /// Totals since it connected.
    pub total: Traffic,
    /// In the last whole second.
    pub per_s: Traffic,
    /// The most frequent recent commands.
    pub commands: HeavyHitters,
    /// The first keys of these commands.
    pub keys: HeavyHitters,
    /// It has sent INFO without arguments.
    pub has_read_info: bool,
    /// It has sent any INFO, CONFIG GET or CLIENT ID.
    pub has_inspected: bool,
    /// When the current second began, and the total by then.
    since: (u64, Traffic),
}

impl Activity {
    /// The activity of a client that connects at `now_ms`.
    pub fn new(now_ms: u64) -> Self {
        Self { since: (now_ms, Traffic::default()), ..Self::default() }
    }

    /// Updates the rates if a second has elapsed.
    pub fn tick(&mut self, now_ms: u64) {
        let ((since_ms, before), total) = (self.since, self.total);
        let elapsed_ms = now_ms.saturating_sub(since_ms);
        if elapsed_ms < 1000 {
            return;
        }
        let rate = |now: u64, before| (now.saturating_sub(before) * 1000).div_ceil(elapsed_ms);
        self.per_s = Traffic {
            commands: rate(total.commands, before.commands),
            input_bytes: rate(total.input_bytes, before.input_bytes),
            output_bytes: rate(total.output_bytes, before.output_bytes),
        };
        self.since = (now_ms, total);
        self.commands.decay();
        self.keys.decay();
    }
}

/// The most frequent names, by the Space-Saving algorithm. A new name replaces the smallest
/// counter, so any name with a share above one eighth is present.
#[derive(Debug, Default)]
pub struct HeavyHitters(Vec<Counter>);

#[derive(Debug, Default)]
struct Counter {
    name: Vec<u8>,
    count: u64,
    /// The count inherited from the replaced name: the maximum overestimate.
    error: u64,
}

impl HeavyHitters {
    /// Counts a sample that stands for `weight` uses.
    pub fn add(&mut self, name: &[u8], weight: u32) {
        let name = &name[..name.len().min(NAME_LEN_MAX)];
        if let Some(known) = self.0.iter_mut().find(|it| it.name == name) {
            known.count += u64::from(weight);
            return;
        }
        if self.0.len() < COUNTERS_MAX {
            self.0.push(Counter::default());
        }
        if let Some(least) = self.0.iter_mut().min_by_key(|it| it.count) {
            name.clone_into(&mut least.name);
            (least.error, least.count) = (least.count, least.count + u64::from(weight));
        }
    }

    /// The names with a guaranteed share of at least 5 %, with their percentages, highest first.
    pub fn shares(&self) -> Vec<(&[u8], u64)> {
        let all = self.0.iter().map(|it| it.count).sum::<u64>().max(1);
        let shares = self.0.iter().map(|it| (&*it.name, (it.count - it.error) * 100 / all));
        let mut shares: Vec<_> = shares.filter(|(_, percent)| *percent >= 5).collect();
        shares.sort_by_key(|(_, percent)| Reverse(*percent));
        shares
    }

    /// Decays the counts, with a half-life of five calls. An idle client's counters are eventually
    /// freed.
    fn decay(&mut self) {
        self.0.retain_mut(|counter| {
            (counter.count, counter.error) = (counter.count * 7 / 8, counter.error * 7 / 8);
            counter.count > 0
        });
        self.0.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_is_reported_until_its_client_goes_idle() {
        let mut activity = Activity::new(0);
        for number in 0..1000_u32 {
            activity.keys.add(b"hot", 1);
            activity.keys.add(&number.to_le_bytes(), 3);
        }
        activity.total.commands = 4000;
        activity.tick(2000);
        let [(b"hot", 24..=25)] = activity.keys.shares()[..] else { panic!("{activity:?}") };
        assert_eq!(activity.per_s.commands, 2000);
        (3..60).for_each(|second| activity.tick(second * 1000));
        assert_eq!((activity.per_s, activity.keys.shares()), (Traffic::default(), vec![]));
    }
}
