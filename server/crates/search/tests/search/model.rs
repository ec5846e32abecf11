//! After random writes, expiry, eviction and rollbacks, every query equals a scan of the keys.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{Limits, SavedValues};
use velodrome_ring::key_slot;
use velodrome_sample::sample;
use velodrome_search::Progress;

use crate::shard::{Shard, plain, words};

const KEYS: usize = 60;
const WORDS: [&str; 4] = ["ant", "bee", "beetle", "cat"];

/// A document as plain commands return it.
struct Document {
    key: String,
    tags: Vec<String>,
    number: Option<i64>,
    text: Vec<String>,
    vector: Option<[i64; 2]>,
}

type Predicate = Box<dyn Fn(&Document) -> bool>;

struct Test {
    rng: SmallRng,
    shard: Shard,
    is_json: bool,
}

#[test]
fn every_query_equals_a_scan_of_the_keys() {
    let count = std::env::var("VELODROME_SEEDS").map(|it| it.parse().expect("a number"));
    for seed in count.map_or_else(|_| sample(0..20), |count| (0..count).collect()) {
        println!("seed {seed}");
        let (rng, shard) = (SmallRng::seed_from_u64(seed), Shard::new(8 << 20));
        let mut test = Test { rng, shard, is_json: seed % 2 == 1 };
        let limits = Limits { items_max: Some(40), ..*test.shard.engine.limits() };
        test.shard.engine.set_limits(limits).unwrap();
        (0..50).for_each(|_| test.change());
        test.create();
        for _ in 0..150 {
            (0..test.rng.random_range(0..12)).for_each(|_| test.change());
            test.check_query();
        }
        let stats = test.shard.engine.stats();
        assert!(stats.evicted > 0 && stats.expired > 0, "{stats:?}");
    }
}

impl Test {
    fn create(&mut self) {
        let (on, at) = if self.is_json { ("JSON", "$.") } else { ("HASH", "") };
        self.shard.load(&[&format!(
            "FT.CREATE i ON {on} PREFIX 1 d: SCHEMA {at}t AS t TAG SEPARATOR , {at}n AS n NUMERIC \
             {at}w AS w TEXT {at}v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
        )]);
    }

    fn key(&mut self) -> String {
        let prefix = if self.rng.random_ratio(1, 10) { "x" } else { "d" };
        format!("{prefix}:{}", self.rng.random_range(0..KEYS))
    }

    fn word(&mut self) -> &'static str {
        WORDS[self.rng.random_range(0..WORDS.len())]
    }

    /// Components up to 1,000 are rounded in the index.
    fn vector(&mut self) -> [i64; 2] {
        [(); 2].map(|()| self.rng.random_range(-10..=10) + 990 * self.rng.random_range(0..2))
    }

    fn write(&mut self, key: &str) -> Vec<String> {
        let (one, other, number, [x, y]) =
            (self.word(), self.word(), self.rng.random_range(-5..5), self.vector());
        let (field, value, json) = match self.rng.random_range(0..17) {
            0..4 => ("t", format!("{one},{other}"), format!("\"{one},{other}\"")),
            4..8 => ("n", number.to_string(), number.to_string()),
            8..12 => ("w", format!("{one} {other}"), format!("\"{one} {other}\"")),
            12..16 => ("v", format!("<{x},{y}>"), format!("[{x},{y}]")),
            _ => ("n", "bad".to_owned(), "\"bad\"".to_owned()),
        };
        let ttl_ms = self.rng.random_range(1..100);
        match (self.rng.random_range(0..20), self.is_json) {
            (0, _) => vec![format!("DEL {key}")],
            (1, _) => vec![format!("PEXPIRE {key} {ttl_ms}")],
            (2, false) => vec![format!("HPEXPIRE {key} {ttl_ms} FIELDS 1 {field}")],
            (3, false) => vec![format!("HDEL {key} {field}")],
            (2 | 3, true) => vec![format!("JSON.DEL {key} $.{field}")],
            (4, _) if ttl_ms < 20 => vec![format!("SET {key} string PX {ttl_ms}")],
            // Large hashes have another representation.
            (5, false) => vec![format!("HSET {key} pad {}", "x".repeat(2_000))],
            // Such a document is read in several steps.
            (6, false) if ttl_ms < 5 => vec![format!("HSET {key} t {}{one}", "z,".repeat(1_500))],
            (6, true) if ttl_ms < 5 => {
                vec![format!("JSON.SET {key} $.t '\"{}{one}\"'", "z,".repeat(1_500))]
            }
            (_, false) => vec![format!("HSET {key} {field} '{value}'")],
            (_, true) => {
                vec![
                    format!("JSON.SET {key} $ {{}} NX"),
                    format!("JSON.SET {key} $.{field} '{json}'"),
                ]
            }
        }
    }

    fn change(&mut self) {
        let key = self.key();
        self.shard.db = self.rng.random_ratio(1, 20).into();
        let requests = match self.rng.random_range(0..400) {
            0 => vec!["FLUSHDB".to_owned()],
            1 => return self.shard.engine.swap(0, 1),
            2..12 => vec![format!("RENAME {key} {}", self.key())],
            12..22 => vec![format!("COPY {key} {} DB 0 REPLACE", self.key())],
            22..42 => return self.shard.ctx.now_ms += self.rng.random_range(1..40),
            42..72 => {
                self.shard.maintain();
                return;
            }
            72..92 => return self.roll_back(&key),
            _ => self.write(&key),
        };
        requests.iter().for_each(|request| _ = self.shard.send(request));
    }

    /// Changes a key in a transaction, while maintenance and a query run, and undoes that.
    fn roll_back(&mut self, key: &str) {
        let slot = key_slot(key.as_bytes());
        let hashed = self.shard.engine.hasher().key(self.shard.db, slot, key.as_bytes());
        let mut values = SavedValues::default();
        let saved = self.shard.engine.save_item(&hashed, &mut values);
        self.shard.engine.effects_mut().uncommitted.push(slot);
        for draft in
            [format!("HSET {key} t draft"), format!("JSON.SET {key} $ '{{\"t\":\"draft\"}}'")]
        {
            self.write(key).iter().for_each(|request| _ = self.shard.send(request));
            self.shard.send(&draft);
        }
        self.shard.maintain();
        let mut running = self.shard.begin(words("FT.SEARCH i @t:{draft}")).ok();
        let mut advance = |shard: &mut Shard| {
            while running.as_mut().is_some_and(|it| shard.step(it) == Ok(Progress::Paused)) {}
        };
        advance(&mut self.shard);
        let Shard { engine, ctx, .. } = &mut self.shard;
        match saved {
            Some(saved) => engine.restore_saved(&hashed, &saved, &values, ctx.now_ms).unwrap(),
            None => engine.restore(&hashed, None, ctx.now_ms).unwrap(),
        }
        engine.effects_mut().uncommitted.clear();
        advance(&mut self.shard);
        running.into_iter().for_each(|it| assert_eq!(plain(&self.shard.finish(it)), "0"));
    }

    fn filter(&mut self, depth: usize, target: [i64; 2]) -> (String, Predicate) {
        let (one, other, min) = (self.word(), self.word(), self.rng.random_range(-5..5));
        let has = |all: &[String], word: &str| all.iter().any(|it| it == word);
        match self.rng.random_range(0..if depth == 0 { 8 } else { 14 }) {
            0 => ("*".into(), Box::new(|_| true)),
            1 | 2 => (
                format!("@t:{{{one}|{other}}}"),
                Box::new(move |it| has(&it.tags, one) || has(&it.tags, other)),
            ),
            3 => ("@t:{be*}".into(), Box::new(|it| it.tags.iter().any(|it| it.starts_with("be")))),
            4 => (
                format!("@n:[({min} 3]"),
                Box::new(move |it| it.number.is_some_and(|it| min < it && it <= 3)),
            ),
            5 => (format!("@w:{one}"), Box::new(move |it| has(&it.text, one))),
            6 => (format!("@w:\"{one} {other}\""), Box::new(move |it| it.text == [one, other])),
            7 => (
                "@v:[VECTOR_RANGE 100 $x]".into(),
                Box::new(move |it| distance(it, target).is_some_and(|it| it <= 100)),
            ),
            kind => {
                let [(left, is_left), (right, is_right)] =
                    [(); 2].map(|()| self.filter(depth - 1, target));
                match kind {
                    8 | 9 => (format!("-{left}"), Box::new(move |it| !is_left(it))),
                    10 | 11 => (
                        format!("({left} {right})"),
                        Box::new(move |it| is_left(it) && is_right(it)),
                    ),
                    _ => (
                        format!("({left} | {right})"),
                        Box::new(move |it| is_left(it) || is_right(it)),
                    ),
                }
            }
        }
    }

    fn check_query(&mut self) {
        self.shard.db = 0;
        let target @ [x, y] = self.vector();
        let (mut query, matches) = self.filter(3, target);
        let [offset, limit, nearest] = [3, 50, 8].map(|end| self.rng.random_range(0..end));
        let is_sorted = self.rng.random();
        if nearest > 3 {
            query = format!("{query}=>[KNN {nearest} @v $x]");
        }
        let order = if is_sorted { "SORTBY n DESC" } else { "" };
        let request = format!(
            "FT.SEARCH i '{query}' PARAMS 2 x <{x},{y}> RETURN 1 n {order} LIMIT {offset} {limit} DIALECT 2"
        );
        // The scan removes expired keys, so it comes second.
        let reply = self.shard.send(&request);
        let mut found: Vec<_> = (0..KEYS).filter_map(|it| self.read(format!("d:{it}"))).collect();
        found.retain(matches);
        found.sort_by_key(|it| it.key.clone());
        if nearest > 3 {
            found.retain(|it| it.vector.is_some());
            found.sort_by_key(|it| distance(it, target));
            found.truncate(nearest);
        }
        if is_sorted {
            found.sort_by_key(|it| std::cmp::Reverse(it.number));
        }
        let page = found.iter().skip(offset).take(limit).map(|Document { key, number, .. }| {
            number.map_or(format!(" {key}"), |number| format!(" {key} n {number}"))
        });
        assert_eq!(reply, format!("{}{}", found.len(), page.collect::<String>()), "{request}");
    }

    /// `None` if the key has no document, or one that does not parse.
    fn read(&mut self, key: String) -> Option<Document> {
        let is_json = self.is_json;
        let size = if is_json { format!("JSON.TYPE {key}") } else { format!("HLEN {key}") };
        let size = self.shard.send(&size);
        (size == "object" || size.parse::<u32>().is_ok_and(|len| len > 0)).then_some(())?;
        let mut get = |field: &str| {
            let request = if is_json {
                format!("JSON.GET {key} .{field}")
            } else {
                format!("HGET {key} {field}")
            };
            let reply = self.shard.run(words(&request));
            let start = reply.iter().position(|byte| *byte == b'\n')? + 1;
            reply.get(start..reply.len() - 2).map(<[u8]>::to_vec)
        };
        let split = |value: Option<Vec<u8>>| -> Vec<String> {
            let text = String::from_utf8(value.unwrap_or_default()).unwrap();
            text.split(['"', ',', ' ', '[', ']'])
                .filter(|it| !it.is_empty())
                .map(Into::into)
                .collect()
        };
        let vector = get("v").map(|value| match is_json {
            true => [0, 1].map(|at| split(Some(value.clone()))[at].parse().unwrap()),
            false => [0, 1].map(|at| f32::from_le_bytes(value.as_chunks().0[at]) as i64),
        });
        let number = split(get("n")).first().map(|it| it.parse()).transpose().ok()?;
        let (tags, text) = (split(get("t")), split(get("w")));
        Some(Document { key, tags, number, text, vector })
    }
}

fn distance(document: &Document, [x, y]: [i64; 2]) -> Option<i64> {
    document.vector.map(|it| (it[0] - x).pow(2) + (it[1] - y).pow(2))
}
