//! Tests SCAN while nodes crash, restart and take on other groups: it must return every key that
//! existed throughout.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::actor::{Actor, Argv, Reply, argv};
use super::cluster::SimCluster;
use super::seeds::each_seed;

const KEYS: usize = 150;
const SCANS: usize = 3;

struct Scanner {
    cursor: String,
    found: BTreeSet<String>,
    scans_left: usize,
    is_waiting: bool,
}

impl Scanner {
    fn new() -> Self {
        let found = BTreeSet::new();
        Self { cursor: "0".into(), found, scans_left: SCANS, is_waiting: false }
    }
}

impl Actor for Scanner {
    fn next_requests(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        if self.is_waiting {
            return Some(Vec::new());
        }
        if self.scans_left == 0 {
            return None;
        }
        self.is_waiting = true;
        let count = [1, 10, 70][rng.random_range(0..3)];
        Some(vec![argv(&format!("SCAN {} COUNT {count}", self.cursor))])
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        self.is_waiting = false;
        let Reply::Array(page) = reply else {
            // After an error the client retries with the same cursor.
            return assert!(reply.is_error(), "{reply:?}");
        };
        let [Reply::Bulk(cursor), Reply::Array(keys)] = &page[..] else { panic!("{page:?}") };
        for key in keys {
            let Reply::Bulk(key) = key else { panic!("{key:?}") };
            self.found.insert(key.clone());
        }
        self.cursor.clone_from(cursor);
        if cursor == "0" {
            assert_eq!(self.found.len(), KEYS, "some keys are missing");
            self.found.clear();
            self.scans_left -= 1;
        }
    }

    fn on_disconnect(&mut self, _: u64) {
        self.is_waiting = false;
    }

    fn has_all_replies(&self) -> bool {
        !self.is_waiting
    }
}

#[test]
fn scan_finds_all_keys_under_faults() {
    each_seed("scans", 3, |seed| {
        let mut sim = SimCluster::new(seed);
        sim.run_until("cluster formation", SimCluster::is_fully_replicated);
        let sets: String = (0..KEYS).map(|key| format!("SET key:{key} 1\r\n")).collect();
        sim.exchange(0, false, &sets, &"+OK\r\n".repeat(KEYS));
        (0..3).for_each(|_| sim.connect(Scanner::new()));
        sim.run_with_faults(8_000);
    });
}
