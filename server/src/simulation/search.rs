//! Searches beside writes, expiry, eviction, rollbacks and faults.
//!
//! While clients write, a search sees their acknowledged writes and nothing uncommitted. Afterwards
//! it equals a scan of the keys.

use std::collections::BTreeMap;
use std::panic::catch_unwind;

use rand::RngExt;
use rand::rngs::SmallRng;
use velodrome_ring::indexes::IndexEdit;

use super::actor::{Actor, Argv, Reply, argv};
use super::node::{Node, SimConfig};
use super::seeds::all_seeds;
use crate::planted::{Bug, PLANTED};

pub(super) const WRITERS: usize = 4;
/// Longer than every TTL.
pub(super) const SETTLE_MS: u64 = 1_000;
const KEYS: usize = 24;
const OPERATIONS: usize = 40;
const DRAFTS: &str = "FT.SEARCH i @t:{draft} NOCONTENT";
/// Writes drafts to two undeclared keys, which can restart it. It yields before it replaces them.
const SCRIPT: &str = "for at = 1, 2 do redis.call('HSET', ARGV[at], 't', 'draft') \
                      for _ = 1, 100000 do end end \
                      redis.call('HSET', ARGV[1], 't', 'a') redis.call('DEL', ARGV[2]) return 1";

pub(super) fn create_index() -> IndexEdit {
    let schema = "SCHEMA t TAG n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
    IndexEdit::Create("i".into(), argv(schema))
}

/// A client that sends one pipeline at a time.
pub(super) struct Searcher {
    /// `None` for the client that compares searches with a scan.
    writer: Option<usize>,
    /// Nothing is evicted.
    keeps_keys: bool,
    operations_left: usize,
    sent: Vec<Argv>,
    replies: Vec<Reply>,
    /// Searches whose results were checked.
    pub(super) checked: usize,
}

impl Searcher {
    pub(super) fn writer(number: usize, keeps_keys: bool) -> Self {
        let (sent, replies, checked) = Default::default();
        Self {
            writer: Some(number),
            keeps_keys,
            operations_left: OPERATIONS,
            sent,
            replies,
            checked,
        }
    }

    pub(super) fn auditor() -> Self {
        Self { writer: None, operations_left: 3, ..Self::writer(0, false) }
    }

    fn write(&self, number: usize, rng: &mut SmallRng) -> Vec<Argv> {
        let [key, other] = [(); 2].map(|()| format!("doc:{}", rng.random_range(0..KEYS)));
        let value = rng.random_range(0..1_000);
        let tag = ["a", "b"][rng.random_range(0..2)];
        let hset = with_vector(&format!("HSET {key} t {tag} n {value} v"), value);
        let own = format!("own:{number}");
        let count = self.operations_left;
        match rng.random_range(0..12) {
            0..3 => vec![hset],
            3 => vec![hset, argv(&format!("PEXPIRE {key} {}", rng.random_range(1..SETTLE_MS / 2)))],
            4 => vec![argv(&format!("RENAME {key} {other}"))],
            5 => vec![argv("MULTI"), argv(&format!("DEL {other}")), hset, argv("EXEC")],
            6 | 7 => vec![vec!["EVAL".into(), SCRIPT.into(), "0".into(), key.into(), other.into()]],
            8 => vec![
                argv(&format!("HSET {own} t {own}:{count}")),
                argv(&format!("FT.SEARCH i @t:{{{own}:{count}}} NOCONTENT")),
            ],
            _ => vec![argv(DRAFTS)],
        }
    }

    fn check_write(&mut self) {
        let found = |count, key: &[u8]| {
            let key = (count > 0).then(|| Reply::Bulk(String::from_utf8_lossy(key).into()));
            Reply::Array([Reply::Integer(count)].into_iter().chain(key).collect())
        };
        match (&self.sent[..], &self.replies[..]) {
            ([search], [reply]) if *search == argv(DRAFTS) => assert_eq!(*reply, found(0, b"")),
            ([hset, search], [_, reply]) if self.keeps_keys && search[0] == b"FT.SEARCH" => {
                assert_eq!(*reply, found(1, &hset[1]));
            }
            _ => return,
        }
        self.checked += 1;
    }

    /// Three searches, and then every document.
    fn audit(&self) -> Vec<Argv> {
        let mut nearest = with_vector("FT.SEARCH i _ NOCONTENT PARAMS 2 x", 500);
        nearest[2] = "*=>[KNN 5 @v $x]".into();
        let searches = [
            argv("FT.SEARCH i @t:{a} NOCONTENT LIMIT 0 99"),
            argv("FT.SEARCH i @n:[300,inf] NOCONTENT SORTBY n DESC LIMIT 0 99"),
            nearest,
        ];
        searches
            .into_iter()
            .chain((0..KEYS).map(|at| argv(&format!("HMGET doc:{at} t n"))))
            .collect()
    }

    fn check_audit(&mut self) {
        let (searches, reads) = self.replies.split_at(3);
        let mut tagged = Vec::new();
        let mut numbers = BTreeMap::new();
        for (at, read) in reads.iter().enumerate() {
            let (key, Reply::Array(fields)) = (format!("doc:{at}"), read) else { panic!("{read}") };
            tagged.extend((fields[0] == Reply::Bulk("a".into())).then(|| key.clone()));
            if let Reply::Bulk(number) = &fields[1] {
                numbers.insert(key, number.parse::<i64>().expect("a number"));
            }
        }
        tagged.sort();
        let sorted = |rank: fn(i64) -> i64| {
            let mut keys: Vec<_> = numbers.keys().cloned().collect();
            keys.sort_by_key(|key| rank(numbers[key]));
            keys.into_iter()
        };
        let high = sorted(|it| -it).filter(|key| numbers[key] >= 300).collect();
        let nearest = sorted(|it| (it - 500).abs()).take(5).collect();
        for (reply, keys) in searches.iter().zip::<[Vec<String>; 3]>([tagged, high, nearest]) {
            let count = Reply::Integer(keys.len() as i64);
            let expected = [count].into_iter().chain(keys.into_iter().map(Reply::Bulk));
            assert_eq!(*reply, Reply::Array(expected.collect()));
        }
        self.checked += 1;
    }
}

impl Actor for Searcher {
    fn next_requests(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        if !self.has_all_replies() {
            return Some(Vec::new());
        }
        self.operations_left = self.operations_left.checked_sub(1)?;
        self.sent = self.writer.map_or_else(|| self.audit(), |number| self.write(number, rng));
        self.replies.clear();
        Some(self.sent.clone())
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        if let Reply::Error(text) = &reply {
            let codes = "UNCERTAIN NOQUORUM TRYAGAIN CLUSTERDOWN ISOLATED LOADING EXECABORT";
            assert!(
                codes.split(' ').any(|it| text.starts_with(it)) || text == "ERR no such key",
                "{text}"
            );
        }
        self.replies.push(reply);
        if self.has_all_replies() && !self.replies.iter().any(Reply::is_error) {
            if self.writer.is_some() { self.check_write() } else { self.check_audit() }
        }
    }

    fn on_disconnect(&mut self, _: u64) {
        (self.sent, self.replies) = Default::default();
    }

    fn has_all_replies(&self) -> bool {
        self.replies.len() == self.sent.len()
    }
}

/// A request whose last argument is a vector of one component.
fn with_vector(request: &str, component: u16) -> Argv {
    argv(request).into_iter().chain([f32::from(component).to_le_bytes().into()]).collect()
}

#[test]
fn searches_on_a_node_equal_a_scan() {
    all_seeds("search", 24, |seed| {
        let items_max = (seed % 2 == 1).then_some(12);
        let shards = [1, 2, 4][seed as usize % 3];
        let mut node = Node::new(seed, SimConfig { shards, items_max, ..SimConfig::default() });
        node.turns[0].shard.env.node_state.indexes.apply(create_index()).unwrap();
        (0..WRITERS).for_each(|at| node.connect(Searcher::writer(at, items_max.is_none())));
        node.run_clients();
        node.advance_time(SETTLE_MS);
        node.connect(Searcher::auditor());
        node.run_clients();
        assert!(node.clients.iter().all(|client| client.actor.checked > 0));
        node.run();
    });
}

#[test]
fn a_search_that_reads_uncommitted_changes_is_found() {
    PLANTED.set(Some(Bug::UncommittedSearch));
    let outcome = catch_unwind(searches_on_a_node_equal_a_scan);
    PLANTED.set(None);
    assert!(outcome.is_err(), "no seed has found it");
}
