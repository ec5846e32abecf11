//! A client that predicts every reply.
//!
//! It has private keys, so a model predicts each reply regardless of other activity on the shards.
//! Replies are compared in request order, which detects any lost, duplicated or reordered reply.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::Rng;
use rand::rngs::SmallRng;

use super::actor::{Actor, Answer, Words, words};
use super::node::key_on;

const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";

/// The expected reply.
#[derive(Clone, Debug)]
enum Foreseen {
    /// This reply, whatever happens to the data.
    Always(Answer),
    /// This reply, unless another client touches the keys.
    Exactly(Answer),
    /// An array of these in any order, unless another client touches the keys.
    AnyOrder(Vec<Answer>),
    /// EXEC: an array of these in order.
    Each(Vec<Foreseen>),
    /// Anything but an error.
    Fine,
    /// Any error.
    Refused,
}

/// The parameters of a client's workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Manner {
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
pub(super) struct Foreseeing {
    name: usize,
    manner: Manner,
    said: usize,
    keys: Vec<String>,
    db: u8,
    data: BTreeMap<(u8, String), String>,
    /// The key of the client's only hash, and its fields by database.
    hash: String,
    fields: BTreeMap<(u8, usize), String>,
    watched: BTreeSet<(u8, String)>,
    dirty: bool,
    silent: bool,
    expected: VecDeque<(String, Foreseen)>,
    within_multi: bool,
}

impl Foreseeing {
    pub(super) fn new(name: usize, shards: usize, manner: Manner) -> Self {
        let key = |n: usize| key_on(shards, n % shards, &format!("own{name}:{n}"));
        Self {
            name,
            manner,
            said: 0,
            keys: (0..2 * shards).map(key).collect(),
            db: 0,
            data: BTreeMap::new(),
            hash: key_on(shards, name % shards, &format!("hash{name}")),
            fields: BTreeMap::new(),
            watched: BTreeSet::new(),
            dirty: false,
            silent: false,
            expected: VecDeque::new(),
            within_multi: false,
        }
    }

    fn get(&self, key: &str) -> Option<&String> {
        self.data.get(&(self.db, key.to_owned()))
    }

    fn value(&self, key: &str) -> Answer {
        self.get(key).map_or(Answer::Null, |value| Answer::Bulk(value.clone()))
    }

    fn put(&mut self, key: &str, value: String) {
        self.put_in(self.db, key, value);
    }

    fn put_in(&mut self, db: u8, key: &str, value: String) {
        let place = (db, key.to_owned());
        self.dirty |= self.watched.contains(&place);
        self.data.insert(place, value);
    }

    fn remove(&mut self, key: &str) -> bool {
        let place = (self.db, key.to_owned());
        let existed = self.data.remove(&place).is_some();
        self.dirty |= existed && self.watched.contains(&place);
        existed
    }

    fn some_keys(&self, rng: &mut SmallRng) -> Vec<String> {
        let count = rng.random_range(1..=5);
        (0..count).map(|_| self.keys[rng.random_range(0..self.keys.len())].clone()).collect()
    }

    /// A command on data and its expected reply.
    fn data_command(&mut self, rng: &mut SmallRng) -> (String, Foreseen) {
        let keys = self.some_keys(rng);
        let key = keys[0].clone();
        let padding = rng.random_range(0..=self.manner.padding);
        let fresh = format!("v{}.{}{}", self.name, self.said, ".".repeat(padding));
        let exactly = Foreseen::Exactly;
        match rng.random_range(0..29) {
            0..3 => {
                self.put(&key, fresh.clone());
                (format!("SET {key} {fresh}"), exactly(Answer::ok()))
            }
            3..6 => (format!("GET {key}"), exactly(self.value(&key))),
            6 => {
                let absent = self.get(&key).is_none();
                if absent {
                    self.put(&key, fresh.clone());
                }
                let answer = if absent { Answer::ok() } else { Answer::Null };
                (format!("SET {key} {fresh} NX"), exactly(answer))
            }
            7 => {
                let longer = format!("{}.{fresh}", self.get(&key).cloned().unwrap_or_default());
                self.put(&key, longer.clone());
                let len = longer.len() as i64;
                (format!("APPEND {key} .{fresh}"), exactly(Answer::Integer(len)))
            }
            8 => {
                let answer = self.value(&key);
                self.remove(&key);
                (format!("GETDEL {key}"), exactly(answer))
            }
            9 => self.increment(&key),
            10..12 => {
                let values = keys.iter().map(|key| self.value(key)).collect();
                (format!("MGET {}", keys.join(" ")), exactly(Answer::Array(values)))
            }
            12..14 => self.set_many(&keys, &fresh),
            14 => {
                let count = keys.iter().filter(|key| self.remove(key)).count();
                (format!("DEL {}", keys.join(" ")), exactly(Answer::Integer(count as i64)))
            }
            15 => {
                let count = keys.iter().filter(|key| self.get(key).is_some()).count();
                (format!("EXISTS {}", keys.join(" ")), exactly(Answer::Integer(count as i64)))
            }
            16 if !self.within_multi => self.set_if_none(&keys, &fresh),
            17 => (format!("ECHO {fresh}"), Foreseen::Always(Answer::Bulk(fresh))),
            18 => self.switch_db(rng),
            20 if !self.within_multi => self.rename(&keys),
            21 if !self.within_multi => self.copy(&keys, rng),
            22 if !self.within_multi => self.join(&keys),
            23 => self.move_to_other_db(&key),
            24 => self.set_bit(&key, rng),
            25 => self.common_len(&key, &keys[keys.len() - 1]),
            26..29 => self.use_hash(rng, fresh),
            _ => self.about_all(rng, &fresh),
        }
    }

    fn use_hash(&mut self, rng: &mut SmallRng, fresh: String) -> (String, Foreseen) {
        let (hash, place) = (self.hash.clone(), (self.db, rng.random_range(0..5)));
        let field = place.1;
        let (request, answer) = match rng.random_range(0..4) {
            0 => {
                let deleted = self.fields.remove(&place).is_some();
                (format!("HDEL {hash} {field}"), Answer::Integer(deleted.into()))
            }
            1 => {
                let value = self.fields.get(&place).cloned();
                (format!("HGET {hash} {field}"), value.map_or(Answer::Null, Answer::Bulk))
            }
            2 => {
                let count = self.fields.keys().filter(|(db, _)| *db == self.db).count();
                (format!("HLEN {hash}"), Answer::Integer(count as i64))
            }
            _ => {
                let request = format!("HSET {hash} {field} {fresh}");
                let added = self.fields.insert(place, fresh).is_none();
                (request, Answer::Integer(added.into()))
            }
        };
        (request, Foreseen::Exactly(answer))
    }

    fn switch_db(&mut self, rng: &mut SmallRng) -> (String, Foreseen) {
        self.db = rng.random_range(0..2);
        (format!("SELECT {}", self.db), Foreseen::Always(Answer::ok()))
    }

    /// RENAME or RENAMENX of the first key to the last.
    fn rename(&mut self, keys: &[String]) -> (String, Foreseen) {
        let (from, to) = (&keys[0], &keys[keys.len() - 1]);
        let spares = keys.len() % 2 == 1;
        let free = self.get(to).is_none();
        let answer = match self.get(from).cloned() {
            None => Answer::Error("ERR no such key".into()),
            Some(_) if spares && !free => Answer::Integer(0),
            Some(value) => {
                if from != to {
                    self.remove(from);
                    self.put(to, value);
                }
                if spares { Answer::Integer(1) } else { Answer::ok() }
            }
        };
        let name = if spares { "RENAMENX" } else { "RENAME" };
        (format!("{name} {from} {to}"), Foreseen::Exactly(answer))
    }

    /// COPY of the first key to the last, into any database.
    fn copy(&mut self, keys: &[String], rng: &mut SmallRng) -> (String, Foreseen) {
        let (from, to) = (&keys[0], &keys[keys.len() - 1]);
        let (db, replaces) = (rng.random_range(0..2), rng.random_bool(0.5));
        let request = format!("COPY {from} {to} DB {db}{}", if replaces { " REPLACE" } else { "" });
        if db == self.db && from == to {
            let same = "ERR source and destination objects are the same";
            return (request, Foreseen::Exactly(Answer::Error(same.into())));
        }
        let free = replaces || !self.data.contains_key(&(db, to.clone()));
        let value = self.get(from).cloned().filter(|_| free);
        let answer = Answer::Integer(value.is_some().into());
        if let Some(value) = value {
            self.put_in(db, to, value);
        }
        (request, Foreseen::Exactly(answer))
    }

    /// BITOP OR of the remaining keys into the first.
    fn join(&mut self, keys: &[String]) -> (String, Foreseen) {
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
        (request, Foreseen::Exactly(Answer::Integer(len)))
    }

    fn move_to_other_db(&mut self, key: &str) -> (String, Foreseen) {
        let other = 1 - self.db;
        let free = !self.data.contains_key(&(other, key.to_owned()));
        let value = self.get(key).cloned().filter(|_| free);
        let answer = Answer::Integer(value.is_some().into());
        if let Some(value) = value {
            self.remove(key);
            self.put_in(other, key, value);
        }
        (format!("MOVE {key} {other}"), Foreseen::Exactly(answer))
    }

    /// SETBIT in the low nibble of a byte, so that values remain ASCII.
    fn set_bit(&mut self, key: &str, rng: &mut SmallRng) -> (String, Foreseen) {
        let (at, bit) = (rng.random_range(0..20), rng.random_range(4..8));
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
            Foreseen::Exactly(Answer::Integer(was_set.into())),
        )
    }

    /// LCS LEN. The reply is easy to predict if both values are the same or one is empty.
    fn common_len(&mut self, one: &str, other: &str) -> (String, Foreseen) {
        let values = [one, other].map(|key| self.get(key).cloned().unwrap_or_default());
        let len = values[0].len().max(values[1].len()) as i64;
        let answer = match &values {
            // LCS on long values is rejected or slow.
            _ if len > 5000 || self.manner.shared => {
                let len = Answer::Integer(values[0].len() as i64);
                return (format!("STRLEN {one}"), Foreseen::Exactly(len));
            }
            [one, other] if one == other || one.is_empty() || other.is_empty() => {
                Foreseen::Exactly(Answer::Integer(one.len().min(other.len()) as i64))
            }
            _ => Foreseen::Fine,
        };
        (format!("LCS {one} {other} LEN"), answer)
    }

    fn increment(&mut self, key: &str) -> (String, Foreseen) {
        let number = self.get(key).map_or(Some(0), |value| value.parse::<i64>().ok());
        let answer = match number {
            Some(number) => {
                self.put(key, (number + 1).to_string());
                Foreseen::Exactly(Answer::Integer(number + 1))
            }
            None => Foreseen::Exactly(Answer::Error(NOT_AN_INTEGER.into())),
        };
        (format!("INCR {key}"), answer)
    }

    fn set_many(&mut self, keys: &[String], fresh: &str) -> (String, Foreseen) {
        let pairs: Vec<_> =
            keys.iter().enumerate().map(|(n, key)| (key, format!("{fresh}.{n}"))).collect();
        let text: Vec<_> = pairs.iter().map(|(key, value)| format!("{key} {value}")).collect();
        pairs.into_iter().for_each(|(key, value)| self.put(key, value));
        (format!("MSET {}", text.join(" ")), Foreseen::Exactly(Answer::ok()))
    }

    fn set_if_none(&mut self, keys: &[String], fresh: &str) -> (String, Foreseen) {
        let free = keys.iter().all(|key| self.get(key).is_none());
        let text: Vec<_> = keys.iter().map(|key| format!("{key} {fresh}")).collect();
        if free {
            keys.iter().for_each(|key| self.put(key, fresh.to_owned()));
        }
        let answer = Foreseen::Exactly(Answer::Integer(free.into()));
        (format!("MSETNX {}", text.join(" ")), answer)
    }

    /// A command on the whole keyspace, or one without keys.
    fn about_all(&mut self, rng: &mut SmallRng, fresh: &str) -> (String, Foreseen) {
        let fine = |text: &str| (text.to_owned(), Foreseen::Fine);
        match rng.random_range(0..if self.manner.shared { 13 } else { 8 }) {
            0 => fine("DBSIZE"),
            1 => fine("INFO stats"),
            2 => fine("SCAN 0 COUNT 5"),
            3 => fine("RANDOMKEY"),
            4 => (format!("NOSUCH {fresh}"), Foreseen::Refused),
            5 => ("GET".to_owned(), Foreseen::Refused),
            6 => fine("CLIENT LIST"),
            7 => {
                let mine = self.data.keys().filter(|(db, _)| *db == self.db);
                let mine = mine.map(|(_, key)| Answer::Bulk(key.clone())).collect();
                (format!("KEYS own{}:*", self.name), Foreseen::AnyOrder(mine))
            }
            8 => fine("FLUSHALL"),
            9 => fine("FLUSHDB"),
            10 => {
                let key = self.some_keys(rng).remove(0);
                fine(&format!("SET {key} {fresh} PX 15"))
            }
            11 => fine("SWAPDB 0 1"),
            _ => fine("CLIENT PAUSE 5 WRITE"),
        }
    }

    /// Generates one request, or a related sequence such as a transaction.
    fn say(&mut self, rng: &mut SmallRng, out: &mut Vec<Words>) {
        self.said += 1;
        match rng.random_range(0..30) {
            0 => {
                let key = self.some_keys(rng).remove(0);
                self.watched.insert((self.db, key.clone()));
                self.put_out(out, format!("WATCH {key}"), Foreseen::Always(Answer::ok()));
            }
            1 => {
                self.unwatch();
                self.put_out(out, "UNWATCH".into(), Foreseen::Always(Answer::ok()));
            }
            2..5 => self.say_transaction(rng, out),
            5 => {
                out.push(words("CLIENT REPLY SKIP"));
                self.silent = true;
                let (text, answer) = self.data_command(rng);
                self.put_out(out, text, answer);
                self.silent = false;
            }
            6 => {
                out.push(words("CLIENT REPLY OFF"));
                self.silent = true;
                for _ in 0..rng.random_range(0..4) {
                    let (text, answer) = self.data_command(rng);
                    self.put_out(out, text, answer);
                }
                self.silent = false;
                self.put_out(out, "CLIENT REPLY ON".into(), Foreseen::Always(Answer::ok()));
            }
            _ => {
                let (text, answer) = self.data_command(rng);
                self.put_out(out, text, answer);
            }
        }
    }

    fn unwatch(&mut self) {
        self.watched.clear();
        self.dirty = false;
    }

    fn say_transaction(&mut self, rng: &mut SmallRng, out: &mut Vec<Words>) {
        self.put_out(out, "MULTI".into(), Foreseen::Always(Answer::ok()));
        let before = (self.data.clone(), self.fields.clone(), self.db);
        let was_dirty = self.dirty;
        let (mut replies, mut spoiled) = (Vec::new(), false);
        self.within_multi = true;
        for _ in 0..rng.random_range(0..6) {
            self.said += 1;
            let (text, answer) = self.data_command(rng);
            let refused = text == "GET" || text.starts_with("NOSUCH");
            spoiled |= refused;
            let queued = Foreseen::Always(Answer::Simple("QUEUED".into()));
            self.put_out(out, text, if refused { Foreseen::Refused } else { queued });
            replies.push(answer);
        }
        self.within_multi = false;
        let discarded = rng.random_ratio(1, 6);
        let run = !discarded && !spoiled && !was_dirty;
        if !run {
            (self.data, self.fields, self.db) = before;
        }
        self.unwatch();
        let (text, answer) = match (discarded, spoiled, run) {
            (true, ..) => ("DISCARD", Foreseen::Always(Answer::ok())),
            (_, true, _) => ("EXEC", Foreseen::Refused),
            (.., true) => ("EXEC", Foreseen::Each(replies)),
            _ => ("EXEC", Foreseen::Exactly(Answer::Null)),
        };
        self.put_out(out, text.into(), answer);
    }

    fn put_out(&mut self, out: &mut Vec<Words>, text: String, answer: Foreseen) {
        out.push(words(&text));
        if !self.silent {
            self.expected.push_back((text, answer));
        }
    }

    /// Whether a reply matches the expected one.
    fn fits(&self, foreseen: &Foreseen, answer: &Answer) -> bool {
        let shared = self.manner.shared;
        match (foreseen, answer) {
            (Foreseen::Always(expected), answer) => expected == answer,
            (Foreseen::Refused, answer) => answer.is_error() || shared && *answer == Answer::Null,
            (Foreseen::Fine, answer) => !answer.is_error(),
            (Foreseen::Each(_), Answer::Null) => shared,
            (Foreseen::Each(expected), Answer::Array(answers)) => {
                let fits = |(expected, answer)| self.fits(expected, answer);
                expected.len() == answers.len() && expected.iter().zip(answers).all(fits)
            }
            (Foreseen::Each(_), _) => false,
            (Foreseen::Exactly(_) | Foreseen::AnyOrder(_), _) if shared => true,
            (Foreseen::Exactly(expected), answer) => expected == answer,
            (Foreseen::AnyOrder(expected), Answer::Array(answers)) => {
                let sorted = |answers: &[Answer]| {
                    let mut texts: Vec<_> = answers.iter().map(|a| format!("{a:?}")).collect();
                    texts.sort();
                    texts
                };
                sorted(expected) == sorted(answers)
            }
            (Foreseen::AnyOrder(_), _) => false,
        }
    }
}

impl Actor for Foreseeing {
    fn speak(&mut self, rng: &mut SmallRng, _: u64) -> Option<Vec<Words>> {
        if self.said >= self.manner.requests {
            return None;
        }
        let mut out = Vec::new();
        for _ in 0..rng.random_range(1..=self.manner.pipeline_max) {
            self.say(rng, &mut out);
        }
        Some(out)
    }

    fn hear(&mut self, answer: Answer, _: u64) {
        let Some((request, foreseen)) = self.expected.pop_front() else {
            panic!("client {} got the unexpected reply {answer:?}", self.name);
        };
        let name = self.name;
        assert!(
            self.fits(&foreseen, &answer),
            "client {name}: {request} returned {answer:?}, not {foreseen:?}"
        );
    }

    fn cut_off(&mut self, _: u64) {
        // The commands in flight may or may not have run, so their effects are unknown.
        assert!(
            self.manner.shared || self.expected.is_empty(),
            "these clients must not lose replies"
        );
        self.expected.clear();
        if self.manner.shared {
            self.data.clear();
            self.fields.clear();
        }
        self.unwatch();
        self.db = 0;
    }

    fn satisfied(&self) -> bool {
        self.expected.is_empty()
    }
}
