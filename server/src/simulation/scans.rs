//! Tests SCAN while nodes crash, restart and take on other groups: it must return every key that
//! existed throughout.

use std::collections::BTreeSet;

use rand::Rng;
use rand::rngs::SmallRng;

use super::actor::{Actor, Answer, Words, words};
use super::cluster::World;
use super::seeds::each_seed;

const KEYS: usize = 150;
const SCANS: usize = 3;

struct Scanner {
    cursor: String,
    found: BTreeSet<String>,
    scans_left: usize,
    awaits: bool,
}

impl Scanner {
    fn new() -> Self {
        let found = BTreeSet::new();
        Self { cursor: "0".into(), found, scans_left: SCANS, awaits: false }
    }
}

impl Actor for Scanner {
    fn speak(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Words>> {
        if self.awaits {
            return Some(Vec::new());
        }
        if self.scans_left == 0 {
            return None;
        }
        self.awaits = true;
        let count = [1, 10, 70][rng.random_range(0..3)];
        Some(vec![words(&format!("SCAN {} COUNT {count}", self.cursor))])
    }

    fn hear(&mut self, answer: Answer, _: u64) {
        self.awaits = false;
        let Answer::Array(page) = answer else {
            // After an error the client retries with the same cursor.
            return assert!(answer.is_error(), "{answer:?}");
        };
        let [Answer::Bulk(cursor), Answer::Array(keys)] = &page[..] else { panic!("{page:?}") };
        for key in keys {
            let Answer::Bulk(key) = key else { panic!("{key:?}") };
            self.found.insert(key.clone());
        }
        self.cursor.clone_from(cursor);
        if cursor == "0" {
            assert_eq!(self.found.len(), KEYS, "some keys are missing");
            self.found.clear();
            self.scans_left -= 1;
        }
    }

    fn cut_off(&mut self, _: u64) {
        self.awaits = false;
    }

    fn satisfied(&self) -> bool {
        !self.awaits
    }
}

#[test]
fn scan_finds_all_keys_under_faults() {
    each_seed("scans", 15, |seed| {
        let mut world = World::new(seed);
        // The previous release does not report which slots it has lost.
        world.old = None;
        world.run_until("cluster formation", World::is_whole);
        let sets: String = (0..KEYS).map(|key| format!("SET key:{key} 1\r\n")).collect();
        world.exchange(0, false, &sets, &"+OK\r\n".repeat(KEYS));
        (0..3).for_each(|_| world.connect(Scanner::new()));
        world.work_amid_troubles(8_000);
    });
}
