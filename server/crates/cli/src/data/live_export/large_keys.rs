//! Large keys, which are not copied at every change. A queue with a backlog changes all the time, and copying it in
//! every round would keep the target from ever catching up.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use velodrome_config::human::{bytes, duration};

use super::list::CopiedList;
use crate::data::items::NamedItem;
use crate::data::keyspace::shown_key;

const LARGE_BYTES: usize = 128 << 10;
/// The copies of one key send the target at most this much, unless they would be too far apart then.
const COPY_BYTES_PER_S: f64 = 200_000.0;
const COPY_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// So many are named.
const NAMED_MAX: usize = 20;

/// A database, and the name of a key in it.
pub(super) type Key = (u64, Vec<u8>);

#[derive(Default)]
pub(super) struct LargeKeys {
    keys: BTreeMap<Key, LargeKey>,
    named: Vec<Key>,
}

/// A key as it was last copied.
struct LargeKey {
    bytes: usize,
    copied: Instant,
    /// How long its last copy would take.
    cost: Duration,
    has_changed: bool,
    list: Option<CopiedList>,
}

impl LargeKeys {
    /// Notes copies that have taken these times to read and to write.
    pub(super) fn record(
        &mut self,
        database: u64,
        items: &[NamedItem],
        [read, written]: [Duration; 2],
    ) {
        let all_bytes: usize =
            items.iter().filter_map(|it| it.1.as_ref()).map(|it| it.payload.len()).sum();
        for (name, item) in items {
            let Some(item) = item.as_ref().filter(|it| it.payload.len() >= LARGE_BYTES) else {
                if !self.keys.is_empty() {
                    self.keys.remove(&(database, name.clone()));
                }
                continue;
            };
            let (bytes, list) = (item.payload.len(), CopiedList::of(item));
            // Little of a list is written again.
            let cost = if list.is_some() { read } else { read + written };
            let cost = cost.mul_f64(bytes as f64 / all_bytes as f64);
            let key = LargeKey { bytes, copied: Instant::now(), cost, has_changed: false, list };
            self.keys.insert((database, name.clone()), key);
        }
    }

    pub(super) fn forget(&mut self, database: u64) {
        self.keys.retain(|key, _| key.0 != database);
    }

    /// Takes the large ones from changed keys, for later.
    pub(super) fn postpone(&mut self, database: u64, names: &mut Vec<Vec<u8>>) {
        names.retain(|name| {
            let key = (database, name.clone());
            let Some(large) = self.keys.get_mut(&key) else { return true };
            large.has_changed = true;
            if !large.is_due() && self.named.len() < NAMED_MAX && !self.named.contains(&key) {
                eprintln!(
                    "{} has {} and keeps changing, so it is copied only every {}, and at the end.",
                    shown_key(database, name),
                    bytes(large.bytes as u64),
                    duration(large.interval().as_millis() as u64)
                );
                self.named.push(key);
            }
            false
        });
    }

    /// The time that the changed ones would take to copy.
    pub(super) fn postponed(&self) -> Duration {
        self.keys.values().filter(|it| it.has_changed).map(|it| it.cost).sum()
    }

    /// The changed ones whose last copy is long enough ago.
    pub(super) fn due(&self) -> Vec<Key> {
        self.keys
            .iter()
            .filter(|(_, it)| it.has_changed && it.is_due())
            .map(|it| it.0.clone())
            .collect()
    }

    /// All changed ones. They count as copied from now on.
    pub(super) fn take_changed(&mut self) -> Vec<Key> {
        let changed = self
            .keys
            .iter_mut()
            .filter_map(|(key, it)| std::mem::take(&mut it.has_changed).then(|| key.clone()));
        changed.collect()
    }

    pub(super) fn list_mut(&mut self, key: &Key) -> Option<&mut CopiedList> {
        self.keys.get_mut(key)?.list.as_mut()
    }
}

impl LargeKey {
    fn interval(&self) -> Duration {
        Duration::from_secs_f64(self.bytes as f64 / COPY_BYTES_PER_S).min(COPY_INTERVAL_MAX)
    }

    fn is_due(&self) -> bool {
        self.copied.elapsed() >= self.interval()
    }
}
