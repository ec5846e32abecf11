//! A client that predicts every reply.
//!
//! It has private keys, so a model predicts each reply regardless of other activity on the shards.
//! Replies are compared in request order, which detects any lost, duplicated or reordered reply.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::RngExt;
use rand::rngs::SmallRng;

use super::actor::{Actor, Argv, Reply, argv};
use super::node::key_on;

const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";

/// The expected reply.
#[derive(Clone, Debug)]
enum Expected {
    /// This reply, whatever happens to the data.
    Always(Reply),
    /// This reply, unless another client touches the keys.
    Exactly(Reply),
    /// An array of these in any order, unless another client touches the keys.
    AnyOrder(Vec<Reply>),
    /// EXEC: an array of these in order.
    Each(Vec<Expected>),
    /// Anything but an error.
    AnySuccess,
    /// Any error.
    AnyError,
}

/// The parameters of a client's workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    /// Number of requests.
    pub(super) requests: usize,
    /// Maximum pipeline depth.
    pub(super) pipeline_max: usize,
    /// Other clients may flush, move or expire the keys, so only replies that do not depend on them
    /// are predicted.
    pub(super) shared: bool,
    /// Extra length of some values, in bytes.
    pub(super) padding: usize,
}

/// A client that checks every reply against a model of its keys.
pub(super) struct ModelClient {
    id: usize,
    workload: Workload,
    request_count: usize,
    keys: Vec<String>,
    db: u8,
    data: BTreeMap<(u8, String), String>,
    /// The key of the client's only hash, and its fields by database.
    hash: String,
    fields: BTreeMap<(u8, usize), String>,
    watched: BTreeSet<(u8, String)>,
    dirty: bool,
    replies_off: bool,
    expected: VecDeque<(String, Expected)>,
    within_multi: bool,
}

impl ModelClient {
    pub(super) fn new(id: usize, shards: usize, workload: Workload) -> Self {
        let key = |n: usize| key_on(shards, n % shards, &format!("own{id}:{n}"));
        Self {
            id,
            workload,
            request_count: 0,
            keys: (0..2 * shards).map(key).collect(),
            db: 0,
            data: BTreeMap::new(),
            hash: key_on(shards, id % shards, &format!("hash{id}")),
            fields: BTreeMap::new(),
            watched: BTreeSet::new(),
            dirty: false,
            replies_off: false,
            expected: VecDeque::new(),
            within_multi: false,
        }
    }

    fn get(&self, key: &str) -> Option<&String> {
        self.data.get(&(self.db, key.to_owned()))
    }

    fn value(&self, key: &str) -> Reply {
        self.get(key).map_or(Reply::Null, |value| Reply::Bulk(value.clone()))
    }

    fn put(&mut self, key: &str, value: String) {
        self.put_in(self.db, key, value);
    }

    fn put_in(&mut self, db: u8, key: &str, value: String) {
        let entry_key = (db, key.to_owned());
        self.dirty |= self.watched.contains(&entry_key);
        self.data.insert(entry_key, value);
    }

    fn remove(&mut self, key: &str) -> bool {
        let entry_key = (self.db, key.to_owned());
        let existed = self.data.remove(&entry_key).is_some();
        self.dirty |= existed && self.watched.contains(&entry_key);
        existed
    }

    fn some_keys(&self, rng: &mut SmallRng) -> Vec<String> {
        let count = rng.random_range(1..=5);
        (0..count).map(|_| self.keys[rng.random_range(0..self.keys.len())].clone()).collect()
    }

    /// A command on data and its expected reply.
    fn data_command(&mut self, rng: &mut SmallRng) -> (String, Expected) {
        let keys = self.some_keys(rng);
        let key = keys[0].clone();
        let padding = rng.random_range(0..=self.workload.padding);
        let fresh = format!("v{}.{}{}", self.id, self.request_count, ".".repeat(padding));
        let exactly = Expected::Exactly;
        match rng.random_range(0..29) {
            0..3 => {
                self.put(&key, fresh.clone());
                (format!("SET {key} {fresh}"), exactly(Reply::ok()))
            }
            3..6 => (format!("GET {key}"), exactly(self.value(&key))),
            6 => {
                let absent = self.get(&key).is_none();
                if absent {
                    self.put(&key, fresh.clone());
                }
                let reply = if absent { Reply::ok() } else { Reply::Null };
                (format!("SET {key} {fresh} NX"), exactly(reply))
            }
            7 => {
                let longer = format!("{}.{fresh}", self.get(&key).cloned().unwrap_or_default());
                self.put(&key, longer.clone());
                let len = longer.len() as i64;
                (format!("APPEND {key} .{fresh}"), exactly(Reply::Integer(len)))
            }
            8 => {
                let reply = self.value(&key);
                self.remove(&key);
                (format!("GETDEL {key}"), exactly(reply))
            }
            9 => self.increment(&key),
            10..12 => {
                let values = keys.iter().map(|key| self.value(key)).collect();
                (format!("MGET {}", keys.join(" ")), exactly(Reply::Array(values)))
            }
            12..14 => self.set_many(&keys, &fresh),
            14 => {
                let count = keys.iter().filter(|key| self.remove(key)).count();
                (format!("DEL {}", keys.join(" ")), exactly(Reply::Integer(count as i64)))
            }
            15 => {
                let count = keys.iter().filter(|key| self.get(key).is_some()).count();
                (format!("EXISTS {}", keys.join(" ")), exactly(Reply::Integer(count as i64)))
            }
            16 if !self.within_multi => self.set_if_none(&keys, &fresh),
            17 => (format!("ECHO {fresh}"), Expected::Always(Reply::Bulk(fresh))),
            18 => self.switch_db(rng),
            20 if !self.within_multi => self.rename(&keys),
            21 if !self.within_multi => self.copy(&keys, rng),
            22 if !self.within_multi => self.bitop_or(&keys),
            23 => self.move_to_other_db(&key),
            24 => self.set_bit(&key, rng),
            25 => self.lcs_len(&key, &keys[keys.len() - 1]),
            26..29 => self.use_hash(rng, fresh),
            _ => self.global_command(rng, &fresh),
        }
    }

    fn use_hash(&mut self, rng: &mut SmallRng, fresh: String) -> (String, Expected) {
        let hash = self.hash.clone();
        let entry_key = (self.db, rng.random_range(0..5));
        let field = entry_key.1;
        let (request, reply) = match rng.random_range(0..4) {
            0 => {
                let deleted = self.fields.remove(&entry_key).is_some();
                (format!("HDEL {hash} {field}"), Reply::Integer(deleted.into()))
            }
            1 => {
                let value = self.fields.get(&entry_key).cloned();
                (format!("HGET {hash} {field}"), value.map_or(Reply::Null, Reply::Bulk))
            }
            2 => {
                let count = self.fields.keys().filter(|(db, _)| *db == self.db).count();
                (format!("HLEN {hash}"), Reply::Integer(count as i64))
            }
            _ => {
                let request = format!("HSET {hash} {field} {fresh}");
                let added = self.fields.insert(entry_key, fresh).is_none();
                (request, Reply::Integer(added.into()))
            }
        };
        (request, Expected::Exactly(reply))
    }

    fn switch_db(&mut self, rng: &mut SmallRng) -> (String, Expected) {
        self.db = rng.random_range(0..2);
        (format!("SELECT {}", self.db), Expected::Always(Reply::ok()))
    }

    /// RENAME or RENAMENX of the first key to the last.
    fn rename(&mut self, keys: &[String]) -> (String, Expected) {
        let from = &keys[0];
        let to = &keys[keys.len() - 1];
        let is_nx = keys.len() % 2 == 1;
        let free = self.get(to).is_none();
        let reply = match self.get(from).cloned() {
            None => Reply::Error("ERR no such key".into()),
            Some(_) if is_nx && !free => Reply::Integer(0),
            Some(value) => {
                if from != to {
                    self.remove(from);
                    self.put(to, value);
                }
                if is_nx { Reply::Integer(1) } else { Reply::ok() }
            }
        };
        let name = if is_nx { "RENAMENX" } else { "RENAME" };
        (format!("{name} {from} {to}"), Expected::Exactly(reply))
    }

    /// COPY of the first key to the last, into any database.
    fn copy(&mut self, keys: &[String], rng: &mut SmallRng) -> (String, Expected) {
        let from = &keys[0];
        let to = &keys[keys.len() - 1];
        let db = rng.random_range(0..2);
        let replaces = rng.random_bool(0.5);
        let request = format!("COPY {from} {to} DB {db}{}", if replaces { " REPLACE" } else { "" });
        if db == self.db && from == to {
            let same = "ERR source and destination objects are the same";
            return (request, Expected::Exactly(Reply::Error(same.into())));
        }
        let free = replaces || !self.data.contains_key(&(db, to.clone()));
        let value = self.get(from).cloned().filter(|_| free);
        let reply = Reply::Integer(value.is_some().into());
        if let Some(value) = value {
            self.put_in(db, to, value);
        }
        (request, Expected::Exactly(reply))
    }

    /// BITOP OR of the remaining keys into the first.
    fn bitop_or(&mut self, keys: &[String]) -> (String, Expected) {
        let sources = if keys.len() > 1 { &keys[1..] } else { keys };
        let mut joined = Vec::new();
        for value in sources.iter().filter_map(|key| self.get(key)) {
            joined.resize(value.len().max(joined.len()), 0);
            joined.iter_mut().zip(value.bytes()).for_each(|(to, from)| *to |= from);
        }
        let len = joined.len() as i64;
        match joined.is_empty() {
            true => drop(self.remove(&keys[0])),
            false => self.put(&keys[0], String::from_utf8(joined).expect("all values are ASCII")),
        }
        let request = format!("BITOP OR {} {}", keys[0], sources.join(" "));
        (request, Expected::Exactly(Reply::Integer(len)))
    }

    fn move_to_other_db(&mut self, key: &str) -> (String, Expected) {
        let other = 1 - self.db;
        let free = !self.data.contains_key(&(other, key.to_owned()));
        let value = self.get(key).cloned().filter(|_| free);
        let reply = Reply::Integer(value.is_some().into());
        if let Some(value) = value {
            self.remove(key);
            self.put_in(other, key, value);
        }
        (format!("MOVE {key} {other}"), Expected::Exactly(reply))
    }

    /// SETBIT in the low nibble of a byte, so that values remain ASCII.
    fn set_bit(&mut self, key: &str, rng: &mut SmallRng) -> (String, Expected) {
        let at = rng.random_range(0..20);
        let bit = rng.random_range(4..8);
        let mut bytes = self.get(key).cloned().unwrap_or_default().into_bytes();
        let old = bytes.get(at).copied();
        bytes.resize(bytes.len().max(at + 1), 0);
        let mask = 0x80 >> bit;
        bytes[at] |= mask;
        if old != Some(bytes[at]) {
            self.put(key, String::from_utf8(bytes).expect("all values are ASCII"));
        }
        let was_set = old.is_some_and(|byte| byte & mask != 0);
        (
            format!("SETBIT {key} {} 1", at * 8 + bit),
            Expected::Exactly(Reply::Integer(was_set.into())),
        )
    }

    /// LCS LEN. The reply is easy to predict if both values are the same or one is empty.
    fn lcs_len(&mut self, one: &str, other: &str) -> (String, Expected) {
        let values = [one, other].map(|key| self.get(key).cloned().unwrap_or_default());
        let len = values[0].len().max(values[1].len()) as i64;
        let reply = match &values {
            // LCS on long values is rejected or slow.
            _ if len > 5000 || self.workload.shared => {
                let len = Reply::Integer(values[0].len() as i64);
                return (format!("STRLEN {one}"), Expected::Exactly(len));
            }
            [one, other] if one == other || one.is_empty() || other.is_empty() => {
                Expected::Exactly(Reply::Integer(one.len().min(other.len()) as i64))
            }
            _ => Expected::AnySuccess,
        };
        (format!("LCS {one} {other} LEN"), reply)
    }

    fn increment(&mut self, key: &str) -> (String, Expected) {
        let number = self.get(key).map_or(Some(0), |value| value.parse::<i64>().ok());
        let reply = match number {
            Some(number) => {
                self.put(key, (number + 1).to_string());
                Expected::Exactly(Reply::Integer(number + 1))
            }
            None => Expected::Exactly(Reply::Error(NOT_AN_INTEGER.into())),
        };
        (format!("INCR {key}"), reply)
    }

    fn set_many(&mut self, keys: &[String], fresh: &str) -> (String, Expected) {
        let pairs: Vec<_> =
            keys.iter().enumerate().map(|(n, key)| (key, format!("{fresh}.{n}"))).collect();
        let text: Vec<_> = pairs.iter().map(|(key, value)| format!("{key} {value}")).collect();
        pairs.into_iter().for_each(|(key, value)| self.put(key, value));
        (format!("MSET {}", text.join(" ")), Expected::Exactly(Reply::ok()))
    }

    fn set_if_none(&mut self, keys: &[String], fresh: &str) -> (String, Expected) {
        let free = keys.iter().all(|key| self.get(key).is_none());
        let text: Vec<_> = keys.iter().map(|key| format!("{key} {fresh}")).collect();
        if free {
            keys.iter().for_each(|key| self.put(key, fresh.to_owned()));
        }
        let reply = Expected::Exactly(Reply::Integer(free.into()));
        (format!("MSETNX {}", text.join(" ")), reply)
    }

    /// A command on the whole keyspace, or one without keys.
    fn global_command(&mut self, rng: &mut SmallRng, fresh: &str) -> (String, Expected) {
        let any_success = |text: &str| (text.to_owned(), Expected::AnySuccess);
        match rng.random_range(0..if self.workload.shared { 13 } else { 8 }) {
            0 => any_success("DBSIZE"),
            1 => any_success("INFO stats"),
            2 => any_success("SCAN 0 COUNT 5"),
            3 => any_success("RANDOMKEY"),
            4 => (format!("NOSUCH {fresh}"), Expected::AnyError),
            5 => ("GET".to_owned(), Expected::AnyError),
            6 => any_success("CLIENT LIST"),
            7 => {
                let own_keys = self.data.keys().filter(|(db, _)| *db == self.db);
                let own_keys = own_keys.map(|(_, key)| Reply::Bulk(key.clone())).collect();
                (format!("KEYS own{}:*", self.id), Expected::AnyOrder(own_keys))
            }
            8 => any_success("FLUSHALL"),
            9 => any_success("FLUSHDB"),
            10 => {
                let key = self.some_keys(rng).remove(0);
                any_success(&format!("SET {key} {fresh} PX 15"))
            }
            11 => any_success("SWAPDB 0 1"),
            _ => any_success("CLIENT PAUSE 5 WRITE"),
        }
    }

    /// Generates one request, or a related sequence such as a transaction.
    fn generate(&mut self, rng: &mut SmallRng, out: &mut Vec<Argv>) {
        self.request_count += 1;
        match rng.random_range(0..30) {
            0 => {
                let key = self.some_keys(rng).remove(0);
                self.watched.insert((self.db, key.clone()));
                self.push_request(out, format!("WATCH {key}"), Expected::Always(Reply::ok()));
            }
            1 => {
                self.unwatch();
                self.push_request(out, "UNWATCH".into(), Expected::Always(Reply::ok()));
            }
            2..5 => self.generate_transaction(rng, out),
            5 => {
                out.push(argv("CLIENT REPLY SKIP"));
                self.replies_off = true;
                let (text, reply) = self.data_command(rng);
                self.push_request(out, text, reply);
                self.replies_off = false;
            }
            6 => {
                out.push(argv("CLIENT REPLY OFF"));
                self.replies_off = true;
                for _ in 0..rng.random_range(0..4) {
                    let (text, reply) = self.data_command(rng);
                    self.push_request(out, text, reply);
                }
                self.replies_off = false;
                self.push_request(out, "CLIENT REPLY ON".into(), Expected::Always(Reply::ok()));
            }
            _ => {
                let (text, reply) = self.data_command(rng);
                self.push_request(out, text, reply);
            }
        }
    }

    fn unwatch(&mut self) {
        self.watched.clear();
        self.dirty = false;
    }

    fn generate_transaction(&mut self, rng: &mut SmallRng, out: &mut Vec<Argv>) {
        self.push_request(out, "MULTI".into(), Expected::Always(Reply::ok()));
        let before = (self.data.clone(), self.fields.clone(), self.db);
        let was_dirty = self.dirty;
        let mut replies = Vec::new();
        let mut has_error = false;
        self.within_multi = true;
        for _ in 0..rng.random_range(0..6) {
            self.request_count += 1;
            let (text, reply) = self.data_command(rng);
            let rejected = text == "GET" || text.starts_with("NOSUCH");
            has_error |= rejected;
            let queued = Expected::Always(Reply::Simple("QUEUED".into()));
            self.push_request(out, text, if rejected { Expected::AnyError } else { queued });
            replies.push(reply);
        }
        self.within_multi = false;
        let discarded = rng.random_ratio(1, 6);
        let run = !discarded && !has_error && !was_dirty;
        if !run {
            (self.data, self.fields, self.db) = before;
        }
        self.unwatch();
        let (text, reply) = match (discarded, has_error, run) {
            (true, ..) => ("DISCARD", Expected::Always(Reply::ok())),
            (_, true, _) => ("EXEC", Expected::AnyError),
            (.., true) => ("EXEC", Expected::Each(replies)),
            _ => ("EXEC", Expected::Exactly(Reply::Null)),
        };
        self.push_request(out, text.into(), reply);
    }

    fn push_request(&mut self, out: &mut Vec<Argv>, text: String, reply: Expected) {
        out.push(argv(&text));
        if !self.replies_off {
            self.expected.push_back((text, reply));
        }
    }

    /// Whether a reply matches the expected one.
    fn matches(&self, expectation: &Expected, reply: &Reply) -> bool {
        let shared = self.workload.shared;
        match (expectation, reply) {
            (Expected::Always(expected), reply) => expected == reply,
            (Expected::AnyError, reply) => reply.is_error() || shared && *reply == Reply::Null,
            (Expected::AnySuccess, reply) => !reply.is_error(),
            (Expected::Each(_), Reply::Null) => shared,
            (Expected::Each(expected), Reply::Array(actual)) => {
                let matches = |(expected, reply)| self.matches(expected, reply);
                expected.len() == actual.len() && expected.iter().zip(actual).all(matches)
            }
            (Expected::Each(_), _) => false,
            (Expected::Exactly(_) | Expected::AnyOrder(_), _) if shared => true,
            (Expected::Exactly(expected), reply) => expected == reply,
            (Expected::AnyOrder(expected), Reply::Array(actual)) => {
                let sorted = |actual: &[Reply]| {
                    let mut texts: Vec<_> = actual.iter().map(|a| format!("{a:?}")).collect();
                    texts.sort();
                    texts
                };
                sorted(expected) == sorted(actual)
            }
            (Expected::AnyOrder(_), _) => false,
        }
    }
}

impl Actor for ModelClient {
    fn next_requests(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        if self.request_count >= self.workload.requests {
            return None;
        }
        let mut out = Vec::new();
        for _ in 0..rng.random_range(1..=self.workload.pipeline_max) {
            self.generate(rng, &mut out);
        }
        Some(out)
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        let Some((request, expectation)) = self.expected.pop_front() else {
            panic!("client {} got the unexpected reply {reply:?}", self.id);
        };
        let id = self.id;
        assert!(
            self.matches(&expectation, &reply),
            "client {id}: {request} returned {reply:?}, not {expectation:?}"
        );
    }

    fn on_disconnect(&mut self, _: u64) {
        // The commands in flight may or may not have run, so their effects are unknown.
        assert!(
            self.workload.shared || self.expected.is_empty(),
            "these clients must not lose replies"
        );
        self.expected.clear();
        if self.workload.shared {
            self.data.clear();
            self.fields.clear();
        }
        self.unwatch();
        self.db = 0;
    }

    fn has_all_replies(&self) -> bool {
        self.expected.is_empty()
    }
}
