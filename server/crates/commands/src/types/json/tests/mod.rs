//! Tests of the commands as pure functions. The replies are compared with Redis's in `tests/` at the
//! top of the repository.

mod input;
mod limits;
mod model;
mod patterns;
mod work;

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use velodrome_collections::steps::complete;
use velodrome_protocol::command::Command;
use velodrome_protocol::resp::{Args, Encoder, Proto, Span};

use crate::Budget;
use crate::types::{Outcome, PackedSettings, Request};

thread_local! {
    /// What the meter has counted since the last pause.
    static STEP_NS: Cell<usize> = const { Cell::new(0) };
}

pub(super) fn count_work(ns: usize) {
    STEP_NS.set(STEP_NS.get() + ns);
}

/// The value of one key.
struct Key {
    value: Option<Vec<u8>>,
    budget: Budget,
    value_len_max: usize,
    /// Of the last command.
    pauses: usize,
    steps_ns: Vec<usize>,
    bound_ns: usize,
}

impl Key {
    fn new(document: &str) -> Self {
        let budget = Budget::new(8 << 20);
        let mut key = Self {
            value: None,
            budget,
            value_len_max: 64 << 20,
            pauses: 0,
            steps_ns: Vec::new(),
            bound_ns: 0,
        };
        assert_eq!(key.run(&["SET", "$", document]), "+OK");
        key
    }

    fn text(&self) -> &str {
        str::from_utf8(self.value.as_deref().unwrap_or_default()).expect("a document is UTF-8")
    }

    /// Runs a command, given without `JSON.` and the key. Returns its reply, with spaces for CRLF.
    fn run(&mut self, words: &[impl AsRef<[u8]>]) -> String {
        let name = [b"JSON.", words[0].as_ref()].concat();
        let (mut bytes, mut spans, mut reply) = (Vec::new(), Vec::new(), Vec::new());
        for word in [&name[..], b"k"].into_iter().chain(words[1..].iter().map(AsRef::as_ref)) {
            spans.push(Span::of_request(bytes.len(), word.len()));
            bytes.extend_from_slice(word);
        }
        let Ok(Command::Packed { command, .. }) = Command::decode(Args::new(&bytes, &spans)) else {
            panic!("{} is no valid request", bytes.escape_ascii());
        };
        let request = Request {
            memo: None,
            name: command.name,
            args: command.args,
            value: self.value.as_deref(),
            value_len_max: self.value_len_max,
            budget: self.budget,
            settings: PackedSettings::default(),
        };
        self.bound_ns =
            super::bound::work_ns(request.name, request.args, request.value.map_or(0, <[u8]>::len));
        self.steps_ns.clear();
        let mut out = Encoder::new(&mut reply, Proto::Resp2);
        let outcome = {
            let mut work = pin!(super::run(request, &mut out));
            complete(poll_fn(|context| {
                let polled = work.as_mut().poll(context);
                self.steps_ns.push(STEP_NS.take());
                polled
            }))
        };
        self.pauses = self.steps_ns.len() - 1;
        match outcome {
            Err(failure) => return format!("-{failure}"),
            Ok(Outcome::Unchanged) => {}
            Ok(Outcome::Send(before, after)) => {
                out.bulk_str(&[before, self.text(), after].concat())
            }
            Ok(Outcome::Store(value)) => self.value = Some(value),
            Ok(Outcome::Splice(it) | Outcome::SpliceWithMemo(it, _)) => {
                it.as_list().apply(self.value.as_mut().expect("a document"))
            }
            Ok(Outcome::Delete) => self.value = None,
        }
        String::from_utf8_lossy(&reply).trim_end_matches("\r\n").replace("\r\n", " ")
    }
}

/// Runs a test with each of `count` seeds, or only with `VELODROME_SEED`.
fn for_each_seed(count: u64, test: impl Fn(&mut SmallRng)) {
    let chosen = std::env::var("VELODROME_SEED").ok().map(|it| it.parse().expect("a number"));
    for seed in chosen.map_or(0..count, |seed| seed..seed + 1) {
        let run = std::panic::AssertUnwindSafe(|| test(&mut SmallRng::seed_from_u64(seed)));
        assert!(std::panic::catch_unwind(run).is_ok(), "VELODROME_SEED={seed} replays this");
    }
}

/// One client keeps its memos, and the other has none, because each command follows a change of the TTL.
#[test]
fn memos_about_arrays_change_no_result() {
    use rand::seq::IndexedRandom;

    let values =
        ["1", "[]", r#"[[1],{"a":"]"}]"#, r#""\\""#, r#""a\",[\\\"""#, r#"{"b":[",","}"]}"#];
    for_each_seed(20, |rng| {
        let mut clients = [(); 2].map(|()| crate::test_client::TestClient::new());
        let mut send = |words: &[&str]| {
            clients[1].send("EXPIRE k 100");
            let mut request = velodrome_protocol::resp::ArgumentBuffer::default();
            request.push(words.iter().map(|it| it.as_bytes()));
            let mut replies = [Vec::new(), Vec::new()];
            clients
                .iter_mut()
                .zip(&mut replies)
                .for_each(|(it, reply)| it.execute(request.all(), reply));
            assert_eq!(replies[0], replies[1], "{words:?}");
            String::from_utf8_lossy(&replies[0]).into_owned()
        };
        send(&["JSON.SET", "k", "$", r#"{"a":[],"b":[0]}"#]);
        for _ in 0..100 {
            let (path, value) =
                (*["$.a", "$.a", "$.b", "$.*"].choose(rng).unwrap(), *values.choose(rng).unwrap());
            let requests: [&[&str]; 5] = [
                &["JSON.ARRAPPEND", "k", path, value],
                &["JSON.ARRAPPEND", "k", path, value, "2"],
                &["JSON.ARRINSERT", "k", path, "0", value],
                &["JSON.ARRPOP", "k", path],
                &["JSON.ARRPOP", "k", path, "0"],
            ];
            send(requests.choose(rng).unwrap());
        }
        for value in values {
            send(&["JSON.ARRAPPEND", "k", ".a", value]);
            assert_eq!(
                send(&["JSON.ARRPOP", "k", ".a"]),
                format!("${}\r\n{value}\r\n", value.len())
            );
        }
        send(&["JSON.GET", "k"]);
    });
}
