//! What one client does: how much a second, with which commands and on which keys.

use std::cmp::Reverse;

const COUNTERS_MAX: usize = 8;
/// Longer names are cut.
const NAME_LEN_MAX: usize = 96;

/// Amounts of one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Requests that were served.
    pub commands: u64,
    /// Bytes from the client.
    pub input_bytes: u64,
    /// Bytes to the client.
    pub output_bytes: u64,
}

/// What one client does.
#[derive(Debug, Default)]
pub struct Activity {
    /// Since it has connected.
    pub total: Traffic,
    /// In the last whole second.
    pub per_s: Traffic,
    /// The commands of the last seconds.
    pub commands: Favourites,
    /// The first keys of these commands.
    pub keys: Favourites,
    /// When the current second began, and the total by then.
    since: (u64, Traffic),
}

impl Activity {
    /// Of a client that connects now.
    pub fn new(now_ms: u64) -> Self {
        Self { since: (now_ms, Traffic::default()), ..Self::default() }
    }

    /// Ends the current second if it is over.
    pub fn tick(&mut self, now_ms: u64) {
        let ((since_ms, before), total) = (self.since, self.total);
        let passed_ms = now_ms.saturating_sub(since_ms);
        if passed_ms < 1000 {
            return;
        }
        let rate = |now: u64, before| (now.saturating_sub(before) * 1000).div_ceil(passed_ms);
        self.per_s = Traffic {
            commands: rate(total.commands, before.commands),
            input_bytes: rate(total.input_bytes, before.input_bytes),
            output_bytes: rate(total.output_bytes, before.output_bytes),
        };
        self.since = (now_ms, total);
        self.commands.fade();
        self.keys.fade();
    }
}

/// The names that come most often. A new one takes over the smallest counter, so any name with more than an eighth is there.
#[derive(Debug, Default)]
pub struct Favourites(Vec<Counter>);

#[derive(Debug, Default)]
struct Counter {
    name: Vec<u8>,
    count: u64,
    /// What the counter had when this name took it over.
    error: u64,
}

impl Favourites {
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

    /// The names that surely have 5 % or more, with their percentages, the highest first.
    pub fn shares(&self) -> Vec<(&[u8], u64)> {
        let all = self.0.iter().map(|it| it.count).sum::<u64>().max(1);
        let shares = self.0.iter().map(|it| (&*it.name, (it.count - it.error) * 100 / all));
        let mut shares: Vec<_> = shares.filter(|(_, percent)| *percent >= 5).collect();
        shares.sort_by_key(|(_, percent)| Reverse(*percent));
        shares
    }

    /// Halves all counts in five calls. An idle client ends up without memory for them.
    fn fade(&mut self) {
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
    fn a_hot_key_stands_out_until_its_client_is_quiet() {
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
