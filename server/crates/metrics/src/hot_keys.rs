//! A session of HOTKEYS START: the keys that cost the most execution time or network bytes.
//!
//! A shard counts what its own clients send, so a key can be in the reports of several shards.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use velodrome_ids::Slot;
use velodrome_protocol::command::HotKeySession;
use velodrome_protocol::resp::{Args, Encoded, Encoder, parse_i64};

/// A shard that counts more keys keeps only the costliest quarter by each metric.
const KEYS_MAX: usize = 4096;
/// Longer keys are truncated.
const KEY_LEN_MAX: usize = 1024;
/// The keys that a shard reports for each metric: more than any COUNT, because the sums decide.
const REPORTED_KEYS_MAX: usize = 256;
const LAST_SLOT: i64 = 16_383;

/// Nanoseconds of execution, and bytes of requests and replies.
pub type Cost = [u64; 2];

/// A reading of the clocks.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// Unix time in milliseconds.
    pub wall_ms: u64,
    /// The user and system CPU time of the process; 0 on all shards of a node but one.
    pub cpu_ms: [u64; 2],
}

/// One shard's part of a session.
#[derive(Debug)]
pub struct HotKeyTracker {
    session: HotKeySession,
    /// Empty for all.
    slots: BTreeSet<Slot>,
    start: Moment,
    end: Option<Moment>,
    commands: u64,
    total: Cost,
    keys: BTreeMap<Vec<u8>, Cost>,
}

impl HotKeyTracker {
    /// Starts a session on these slots, or on all if there are none.
    pub fn new(session: HotKeySession, slots: Args<'_>, start: Moment) -> Self {
        let slots = slots
            .iter()
            .filter_map(|slot| Slot::checked(parse_i64(slot)?.try_into().ok()?))
            .collect();
        Self { session, slots, start, end: None, commands: 0, total: [0; 2], keys: BTreeMap::new() }
    }

    /// Whether it has not been stopped.
    pub fn is_active(&self) -> bool {
        self.end.is_none()
    }

    /// Counts a command, whose keys come with their slots and share its cost.
    pub fn record(&mut self, keys: &[(&[u8], Slot)], cost: Cost) {
        add(&mut self.total, cost);
        self.commands += 1;
        if !self.commands.is_multiple_of(self.session.sample_ratio) {
            return;
        }
        for (key, _) in
            keys.iter().filter(|(_, slot)| self.slots.is_empty() || self.slots.contains(slot))
        {
            let sum = self.keys.entry(key[..key.len().min(KEY_LEN_MAX)].to_vec()).or_default();
            add(sum, cost.map(|amount| amount / keys.len() as u64));
            if self.keys.len() > KEYS_MAX {
                self.keys = costliest(&self.keys, KEYS_MAX / 4);
            }
        }
    }

    /// Whether it is active although its DURATION has passed.
    pub fn is_overdue(&self, wall_ms: u64) -> bool {
        self.is_active()
            && self.session.duration_s.is_some_and(|s| wall_ms >= self.start.wall_ms + s * 1000)
    }

    /// Ends the session and keeps its results.
    pub fn stop(&mut self, now: Moment) {
        self.end = Some(now);
    }

    /// Writes this shard's part of HOTKEYS GET, for [`merge`].
    pub fn write(&self, now: Moment, out: &mut Encoder<'_>) {
        let (HotKeySession { by_cpu, by_net, count, sample_ratio, .. }, start) =
            (self.session, self.start);
        let end = self.end.unwrap_or(now);
        let cpu_ms = |at: usize| end.cpu_ms[at].saturating_sub(start.cpu_ms[at]);
        let duration_ms = end.wall_ms.saturating_sub(start.wall_ms);
        let common = [
            self.is_active().into(),
            by_cpu.into(),
            by_net.into(),
            count,
            sample_ratio,
            start.wall_ms,
            duration_ms,
        ];
        let summed = [self.total[0], self.total[1], cpu_ms(0), cpu_ms(1)];
        let slots: Vec<u64> = self.slots.iter().map(|slot| slot.number().into()).collect();
        let keys = costliest(&self.keys, REPORTED_KEYS_MAX);
        out.array(3 + keys.len());
        for numbers in [&common[..], &summed, &slots] {
            out.array(numbers.len());
            numbers.iter().for_each(|number| out.integer(*number as i64));
        }
        for (key, cost) in keys {
            out.array(3);
            cost.into_iter().for_each(|amount| out.integer(amount as i64));
            out.bulk(&key);
        }
    }
}

/// Writes the reply to HOTKEYS GET from the shards' parts.
pub fn merge(parts: &[Encoded<'_>], out: &mut Encoder<'_>) {
    let (mut session, mut totals, mut keys) = (None, [0; 4], BTreeMap::new());
    for part in parts {
        let mut elements = part.elements();
        let (Some(common), Some(summed), Some(slots)) =
            (elements.next(), elements.next(), elements.next())
        else {
            continue;
        };
        session.get_or_insert((numbers(common), slots));
        add(&mut totals, numbers(summed));
        for key in elements {
            let name = key.elements().nth(2).map_or(&b""[..], Encoded::bulk);
            add(keys.entry(name.to_vec()).or_default(), numbers(key));
        }
    }
    let Some(([is_active, by_cpu, by_net, count, sample_ratio, start_ms, duration_ms], slots)) =
        session
    else {
        return out.null();
    };
    let [total_ns, total_bytes, user_ms, system_ms] = totals;
    let mut fields = vec![
        ("tracking-active", is_active),
        ("sample-ratio", sample_ratio),
        ("all-commands-all-slots-us", total_ns / 1000),
        ("net-bytes-all-commands-all-slots", total_bytes),
        ("collection-start-time-unix-ms", start_ms),
        ("collection-duration-ms", duration_ms),
    ];
    let mut rankings = Vec::new();
    if by_cpu == 1 {
        fields.extend([("total-cpu-time-user-ms", user_ms), ("total-cpu-time-sys-ms", system_ms)]);
        rankings.push(("by-cpu-time-us", 0, 1000));
    }
    if by_net == 1 {
        fields.push(("total-net-bytes", total_bytes));
        rankings.push(("by-net-bytes", 1, 1));
    }
    out.array(1);
    out.map(fields.len() + 1 + rankings.len());
    for (at, (name, value)) in fields.into_iter().enumerate() {
        if at == 2 {
            write_slots(slots, out);
        }
        out.field(name).integer(value as i64);
    }
    for (name, metric, unit) in rankings {
        let ranked = ranking(&keys, metric, count as usize);
        out.field(name).array(2 * ranked.len());
        for (key, cost) in ranked {
            out.bulk(key);
            out.integer(cost[metric].div_ceil(unit) as i64);
        }
    }
}

/// Writes the selected slots as ranges.
fn write_slots(slots: Encoded<'_>, out: &mut Encoder<'_>) {
    let mut slots: Vec<i64> = slots.elements().map(Encoded::integer).collect();
    if slots.is_empty() {
        slots.extend(0..=LAST_SLOT);
    }
    let ranges: Vec<&[i64]> = slots.chunk_by(|one, next| one.saturating_add(1) == *next).collect();
    out.field("selected-slots").array(ranges.len());
    for range in ranges {
        out.array(range.len().min(2));
        range.iter().take(1).chain(range[1..].last()).for_each(|slot| out.integer(*slot));
    }
}

/// The `count` costliest keys by either metric.
fn costliest(keys: &BTreeMap<Vec<u8>, Cost>, count: usize) -> BTreeMap<Vec<u8>, Cost> {
    (0..2)
        .flat_map(|metric| ranking(keys, metric, count))
        .map(|(key, cost)| (key.clone(), *cost))
        .collect()
}

fn ranking(keys: &BTreeMap<Vec<u8>, Cost>, metric: usize, count: usize) -> Vec<(&Vec<u8>, &Cost)> {
    let mut ranked: Vec<_> = keys.iter().collect();
    ranked.sort_by_key(|(_, cost)| Reverse(cost[metric]));
    ranked.truncate(count);
    ranked
}

/// The leading integers of an array.
fn numbers<const N: usize>(array: Encoded<'_>) -> [u64; N] {
    let mut elements = array.elements();
    std::array::from_fn(|_| elements.next().map_or(0, |number| number.integer().unsigned_abs()))
}

fn add<const N: usize>(sums: &mut [u64; N], amounts: [u64; N]) {
    sums.iter_mut().zip(amounts).for_each(|(sum, amount)| *sum = sum.saturating_add(amount));
}
