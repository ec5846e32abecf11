//! Scripted tests: short request sequences whose exact replies are known.

use std::collections::VecDeque;

use rand::rngs::SmallRng;
use velodrome_metrics::calls::{Calls, Counts};
use velodrome_protocol::command::find;
use velodrome_ring::cluster::UserList;

use super::actor::{Actor, Argv, Reply, argv};
use super::harness::ShardHarness;
use super::node::{Node, SimConfig, key_on};
use super::seeds::each_seed;
use crate::shard::worker::clients::{ClientPause, profile_of_http};

/// Sends its requests one by one or all at once, and compares the replies.
struct ScriptedClient {
    to_send: VecDeque<String>,
    expected: VecDeque<(String, Reply)>,
    pipelined: bool,
}

impl ScriptedClient {
    fn new(pipelined: bool) -> Self {
        Self { to_send: VecDeque::new(), expected: VecDeque::new(), pipelined }
    }

    fn script(&mut self, exchanges: &[(&str, Reply)]) {
        for (request, expected_reply) in exchanges {
            self.to_send.push_back((*request).to_owned());
            self.expected.push_back(((*request).to_owned(), expected_reply.clone()));
        }
    }
}

impl Actor for ScriptedClient {
    fn next_requests(&mut self, _: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        if self.to_send.is_empty() {
            return None;
        }
        let waits = !self.pipelined && self.to_send.len() < self.expected.len();
        let count = match (self.pipelined, waits) {
            (true, _) => self.to_send.len(),
            (false, waits) => usize::from(!waits),
        };
        Some(self.to_send.drain(..count).map(|text| argv(&text)).collect())
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        let (request, expected) = self.expected.pop_front().expect("a reply to a request");
        assert_eq!(reply, expected, "{request}");
    }

    fn on_disconnect(&mut self, _: u64) {}

    fn has_all_replies(&self) -> bool {
        self.to_send.len() == self.expected.len()
    }
}

fn ok() -> Reply {
    Reply::ok()
}

fn queued() -> Reply {
    Reply::Simple("QUEUED".into())
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.into())
}

fn error(text: &str) -> Reply {
    Reply::Error(text.into())
}

/// Runs one client's exchanges with many seeds, one by one and pipelined.
fn check(exchanges: &[(&str, Reply)]) {
    for seed in 0..20 {
        let mut node = Node::new(seed, SimConfig::default());
        node.connect(ScriptedClient::new(seed % 2 == 0));
        node.clients[0].actor.script(exchanges);
        node.run();
    }
}

/// Four keys, one on each shard.
fn keys() -> [String; 4] {
    std::array::from_fn(|shard| key_on(4, shard, "k"))
}

#[test]
fn keytree_level_is_summed_over_shards() {
    let array = Reply::Array;
    let integers = |integers: &[i64]| integers.iter().copied().map(Reply::Integer).collect();
    let row = |name: &str, sums: &[i64]| array([vec![bulk(name)], integers(sums)].concat());
    let omitted = |sums: &[i64]| array(integers(sums));
    let none = omitted(&[0, 0, 0, -1]);
    // Each item's size is the one that MEMORY USAGE reports.
    let all = array(vec![
        array(vec![row("a", &[3, 93, 0, -1]), row("b", &[1, 31, 0, -1])]),
        array(vec![row("", &[1, 29, 0, -1]), row("x", &[1, 29, 0, -1])]),
        none.clone(),
        none.clone(),
    ]);
    let first = array(vec![
        array(vec![row("a", &[3, 93, 0, -1])]),
        array(vec![row("", &[1, 29, 0, -1])]),
        omitted(&[1, 31, 0, -1]),
        omitted(&[1, 29, 0, -1]),
    ]);
    check(&[
        ("MSET t/ 1 t/x 1 t/a/1 1 t/a/2 1 t/a/3 1 t/b/1 1 other 1", ok()),
        ("MEMORY USAGE t/a/1", Reply::Integer(31)),
        ("KEYTREE PREFIX t/ SEPARATOR /", all.clone()),
        ("KEYTREE PREFIX t/ SEPARATOR / COUNT 1", first),
        ("MULTI", ok()),
        ("KEYTREE PREFIX t/ SEPARATOR /", queued()),
        ("PING", queued()),
        ("EXEC", array(vec![all, Reply::Simple("PONG".into())])),
        ("KEYTREE PREFIX none", array(vec![array(vec![]), array(vec![]), none.clone(), none])),
    ]);
}

#[test]
fn watch_ignores_consumer_group_changes() {
    let exec = |reply: Reply| ("EXEC", reply);
    let found = || Reply::Array(vec![Reply::Integer(1)]);
    check(&[
        ("XADD s 1-1 a 1", bulk("1-1")),
        ("WATCH s", ok()),
        ("XGROUP CREATE s g 0", ok()),
        ("XGROUP SETID s g 1-1", ok()),
        ("MULTI", ok()),
        ("XLEN s", queued()),
        exec(found()),
        ("WATCH s", ok()),
        ("XADD s 1-2 a 1", bulk("1-2")),
        ("MULTI", ok()),
        ("XLEN s", queued()),
        exec(Reply::Null),
    ]);
}

#[test]
fn scripts_may_use_undeclared_keys() {
    let [a, b, c, d] = keys();
    let evaluate = |script: &str| format!("EVAL {} 1 {a} {b} {c} {d}", script.replace(' ', "\n"));
    let write =
        "for i = 1, 3 do redis.call('set', ARGV[i], i) end return redis.call('mget', unpack(ARGV))";
    let written = Reply::Array(["1", "2", "3"].map(bulk).into());
    let fails =
        "redis.call('incr', KEYS[1]) redis.call('incr', ARGV[1]) return redis.call('get', {})";
    let renames = "redis.call('rename', ARGV[1], ARGV[2]) return redis.call('dbsize')";
    let [write, fails, renames] = [write, fails, renames].map(evaluate);
    let sha1 = velodrome_scripts::sha1_of(fails.split(' ').nth(1).expect("the script").as_bytes());
    let failure = error(&format!(
        "ERR Lua redis lib command arguments must be strings or integers script: {sha1}, on \
         @user_script:6."
    ));
    check(&[
        (&write, written.clone()),
        ("MULTI", ok()),
        (&format!("INCR {b}"), queued()),
        (&write, queued()),
        (&format!("INCR {b}"), queued()),
        ("EXEC", Reply::Array(vec![Reply::Integer(2), written, Reply::Integer(2)])),
        // Writes before the error are kept, as in Redis.
        (&fails, failure.clone()),
        (&format!("MGET {a} {b}"), Reply::Array(vec![bulk("1"), bulk("3")])),
        (&renames, Reply::Integer(3)),
        (&format!("GET {c}"), bulk("3")),
        (&format!("EVALSHA {sha1} 1 {a} {b}"), failure),
        (
            &format!("EVALSHA {} 0", "0".repeat(40)),
            error("NOSCRIPT No matching script. Please use EVAL."),
        ),
    ]);
}

#[test]
fn cross_shard_mset_with_an_invalid_key_writes_nothing() {
    let [a, b, ..] = keys();
    // Longer than an eighth of a segment, the limit for keys.
    let long = "x".repeat(8200);
    let exchanges = [format!("MSET {a} 1 {long} 2 {b} 3"), format!("MSETNX {a} 1 {long} 2 {b} 3")];
    let rejected = "ERR key of 8200 bytes is longer than the 8192 bytes allowed; shorten it";
    let none = format!("EXISTS {a} {b}");
    check(&[
        (&exchanges[0], error(rejected)),
        (&exchanges[1], error(rejected)),
        ("MULTI", ok()),
        (&exchanges[0], queued()),
        ("EXEC", Reply::Array(vec![error(rejected)])),
        (&none, Reply::Integer(0)),
    ]);
}

#[test]
fn value_equal_to_a_key_name_does_not_affect_the_condition() {
    let [a, b, c, d] = keys();
    check(&[
        (&format!("MSET {c} 1 {d} 1"), ok()),
        (&format!("MSETNX {a} {c} {b} {d}"), Reply::Integer(1)),
        (&format!("MSETEX 2 {a} {a} {b} {b} XX"), Reply::Integer(1)),
    ]);
}

#[test]
fn conditional_string_writes_span_shards() {
    let [a, b, c, d] = keys();
    let one = Reply::Integer(1);
    let none = Reply::Integer(0);
    let in_multi = format!("MSETEX 2 {a} 4 {c} 4 XX");
    check(&[
        (&format!("MSETEX 2 {a} 1 {b} 1 XX"), none.clone()),
        (&format!("MSETEX 2 {a} 1 {b} 1 EX 100"), one.clone()),
        (&format!("MSETEX 2 {b} 2 {c} 2 NX"), none.clone()),
        (&format!("MSETEX 2 {a} 3 {b} 3 XX KEEPTTL"), one.clone()),
        (&format!("TTL {a}"), Reply::Integer(100)),
        ("MULTI", ok()),
        (&in_multi, queued()),
        ("EXEC", Reply::Array(vec![none])),
        (&format!("HSET {c} field value"), one),
        (&format!("MGET {a} {b} {c} {d}"), {
            Reply::Array(vec![bulk("3"), bulk("3"), Reply::Null, Reply::Null])
        }),
        (
            &format!("BITOP OR {d} {a} {c}"),
            error("WRONGTYPE Operation against a key holding the wrong kind of value"),
        ),
        (&format!("RENAME {c} {d}"), ok()),
        (&format!("HGET {d} field"), bulk("value")),
    ]);
}

#[test]
fn client_reply_is_rejected_in_a_transaction() {
    let rejected = "ERR Command not allowed inside a transaction";
    let aborted = "EXECABORT Transaction discarded because of previous errors.";
    check(&[
        ("MULTI", ok()),
        ("CLIENT REPLY OFF", error(rejected)),
        ("PING", queued()),
        ("EXEC", error(aborted)),
    ]);
}

#[test]
fn exec_with_a_wrong_arity_ends_the_transaction() {
    let [a, ..] = keys();
    let aborted = "EXECABORT Transaction discarded because of: wrong number of arguments for \
                   'exec' command";
    check(&[
        (&format!("WATCH {a}"), ok()),
        ("MULTI", ok()),
        (&format!("SET {a} 1"), queued()),
        ("EXEC x", error(aborted)),
        (&format!("GET {a}"), Reply::Null),
        ("EXEC", error("ERR EXEC without MULTI")),
    ]);
}

#[test]
fn flush_does_not_invalidate_a_watch_on_a_missing_key() {
    for (key, set) in keys().iter().flat_map(|key| [(key, true), (key, false)]) {
        let before = if set { format!("SET {key} 1") } else { "PING".to_owned() };
        check(&[
            (&before, if set { ok() } else { Reply::Simple("PONG".into()) }),
            (&format!("WATCH {key}"), ok()),
            ("FLUSHALL", ok()),
            ("MULTI", ok()),
            ("EXEC", if set { Reply::Null } else { Reply::Array(Vec::new()) }),
        ]);
    }
}

#[test]
fn write_pause_delays_a_writing_transaction() {
    let pause = |node: &mut Node<ScriptedClient>, until_ms| {
        for shard in node.shards_mut() {
            shard.worker.clients_mut().pause = ClientPause { until_ms, writes_only: true };
        }
    };
    for seed in 0..20 {
        let [a, ..] = keys();
        let mut node = Node::new(seed, SimConfig::default());
        node.connect(ScriptedClient::new(false));
        let set = format!("SET {a} 1");
        node.clients[0].actor.script(&[("MULTI", ok()), (&set, queued())]);
        node.run_clients();
        pause(&mut node, u64::MAX);
        node.clients[0].actor.script(&[("EXEC", Reply::Array(vec![ok()]))]);
        node.clients[0].done = false;
        (0..500).for_each(|_| node.step());
        assert!(!node.clients[0].actor.has_all_replies(), "EXEC wrote while writes were paused");
        pause(&mut node, 1);
        node.run();
    }
}

#[test]
fn tiny_maxmemory_rejects_writes_or_evicts() {
    let [a, b, ..] = keys();
    let oom = "OOM command not allowed when used memory > 'maxmemory'.";
    let aborted = "EXECABORT Transaction discarded because of previous errors.";
    let set = format!("SET {a} 1");
    let get = format!("GET {a}");
    let del = format!("DEL {a}");
    check(&[
        (&set, ok()),
        ("CONFIG SET maxmemory 100 maxmemory-policy noeviction", ok()),
        (&set, error(oom)),
        (&format!("INCR {b}"), error(oom)),
        (&get, bulk("1")),
        ("MULTI", ok()),
        (&get, error(oom)),
        ("EXEC", error(aborted)),
        (&del, Reply::Integer(1)),
        ("CONFIG SET maxmemory-policy allkeys-lru", ok()),
        (&set, ok()),
        ("CONFIG SET maxmemory 64mb maxmemory-policy noeviction", ok()),
        (&set, ok()),
    ]);
}

#[test]
fn flushing_scripts_does_not_overtake_their_calls() {
    let sha1 = "a79a73d4efb6d4d8861290b54f6770d6422c2144";
    let calls = keys().map(|key| format!("EVALSHA {sha1} 1 {key}"));
    let mut exchanges = vec![("SCRIPT LOAD return(redis.call('incr',KEYS[1]))", bulk(sha1))];
    exchanges.extend(calls.iter().map(|call| (call.as_str(), Reply::Integer(1))));
    exchanges.push(("SCRIPT FLUSH", ok()));
    check(&exchanges);
}

#[test]
fn scan_page_continues_on_the_next_shard() {
    let [a, b, c, d] = keys();
    let page = |keys: &[&String]| {
        let keys = keys.iter().map(|key| bulk(key)).collect();
        Reply::Array(vec![bulk("0"), Reply::Array(keys)])
    };
    check(&[
        ("SCAN 0", page(&[])),
        (&format!("SET {d} 1"), ok()),
        ("SCAN 0", page(&[&d])),
        (&format!("MSET {a} 1 {b} 1 {c} 1"), ok()),
        ("SCAN 0 COUNT 100", page(&[&a, &b, &c, &d])),
        (&format!("SCAN 0 MATCH {c}"), page(&[&c])),
        ("SCAN 0 TYPE hash", page(&[])),
    ]);
}

#[test]
fn errors_are_counted_wherever_they_arise() {
    let [a, b, ..] = keys();
    let no_integer = "ERR value is not an integer or out of range";
    let set = format!("MSET {a} x {b} x");
    let one = format!("INCR {a}");
    let other = format!("INCR {b}");
    for seed in 0..20 {
        let mut node = Node::new(seed, SimConfig::default());
        node.connect(ScriptedClient::new(seed % 2 == 0));
        node.clients[0].actor.script(&[
            (&set, ok()),
            (&one, error(no_integer)),
            (&other, error(no_integer)),
            ("INCR", error("ERR wrong number of arguments for 'incr' command")),
            ("MULTI", ok()),
            (&one, queued()),
            (&other, queued()),
            ("EXEC", Reply::Array(vec![error(no_integer), error(no_integer)])),
            ("EXEC", error("ERR EXEC without MULTI")),
        ]);
        node.run();
        let sum = |counts: fn(&Calls) -> &Counts, name: &[u8]| -> u64 {
            let id = usize::from(find(name).expect("a command").id);
            node.shards().map(|shard| counts(&shard.env.metrics.calls)[id]).sum()
        };
        assert_eq!(sum(|calls| &calls.called, b"incr"), 4);
        assert_eq!(sum(|calls| &calls.failed, b"incr"), 4);
        assert_eq!(sum(|calls| &calls.rejected, b"incr"), 1);
        assert_eq!(sum(|calls| &calls.called, b"exec"), 2);
        assert_eq!(sum(|calls| &calls.failed, b"exec"), 1);
        assert_eq!(sum(|calls| &calls.called, b"mset"), 1);
        assert_eq!(
            sum(|calls| &calls.called, b"set"),
            0,
            "per-shard operations do not count as calls"
        );
        let errors: Vec<_> =
            node.shards().map(|it| it.env.metrics.calls.errors().clone()).collect();
        assert_eq!(errors.iter().flat_map(|it| it.values()).sum::<u64>(), 6, "{errors:?}");
    }
}

#[test]
fn aborted_transaction_selects_no_database() {
    let [a, ..] = keys();
    let set = format!("SET {a} 1");
    check(&[
        (&set, ok()),
        (&format!("WATCH {a}"), ok()),
        (&set, ok()),
        ("MULTI", ok()),
        ("SELECT 1", queued()),
        ("EXEC", Reply::Null),
        (&format!("GET {a}"), bulk("1")),
        ("MULTI", ok()),
        ("SELECT 1", queued()),
        (&format!("GET {a}"), queued()),
        ("EXEC", Reply::Array(vec![ok(), Reply::Null])),
        (&format!("GET {a}"), Reply::Null),
    ]);
}

#[test]
fn keys_in_a_transaction_sees_only_earlier_commands() {
    let [a, b, ..] = keys();
    check(&[
        ("MULTI", ok()),
        (&format!("SET {a} 1"), queued()),
        ("KEYS *", queued()),
        (&format!("DEL {a}"), queued()),
        (&format!("SET {b} 1"), queued()),
        ("EXEC", Reply::Array(vec![ok(), Reply::Array(vec![bulk(&a)]), Reply::Integer(1), ok()])),
    ]);
}

#[test]
fn countkeysinslot_does_not_see_later_pipelined_writes() {
    for key in keys() {
        let count = format!("CLUSTER COUNTKEYSINSLOT {}", velodrome_ring::key_slot(key.as_bytes()));
        check(&[
            (&count, Reply::Integer(0)),
            (&format!("SET {key} 1"), ok()),
            (&count, Reply::Integer(1)),
            (&format!("DEL {key}"), Reply::Integer(1)),
        ]);
    }
}

/// RENAME, COPY, MOVE and BITOP with keys on different shards.
#[test]
fn items_move_between_shards() {
    let [a, b, c, _] = keys();
    let exchange = |request: &str, reply| (request.to_owned(), reply);
    let long = "x".repeat(200_000);
    let exchanges = [
        exchange(&format!("RENAME {a} {b}"), error("ERR no such key")),
        exchange(&format!("RENAMENX {a} {b}"), error("ERR no such key")),
        exchange(&format!("COPY {a} {b}"), Reply::Integer(0)),
        exchange(&format!("SET {a} 1 PXAT 1900000000000"), ok()),
        exchange(&format!("COPY {a} {b} DB 16"), error("ERR DB index is out of range")),
        exchange(&format!("COPY {a} {b}"), Reply::Integer(1)),
        exchange(&format!("COPY {a} {b}"), Reply::Integer(0)),
        exchange(&format!("RENAMENX {a} {b}"), Reply::Integer(0)),
        exchange(&format!("SET {a} {long} KEEPTTL"), ok()),
        exchange(&format!("COPY {a} {b} REPLACE"), Reply::Integer(1)),
        exchange(&format!("RENAME {a} {c}"), ok()),
        exchange(&format!("EXISTS {a} {b} {c}"), Reply::Integer(2)),
        exchange(&format!("MGET {b} {c}"), Reply::Array(vec![bulk(&long), bulk(&long)])),
        exchange(&format!("PEXPIRETIME {c}"), Reply::Integer(1_900_000_000_000)),
        exchange(&format!("BITOP XOR {a} {b} {c}"), Reply::Integer(200_000)),
        exchange(&format!("TTL {a}"), Reply::Integer(-1)),
        exchange(&format!("BITCOUNT {a}"), Reply::Integer(0)),
        exchange(&format!("SET {b} y"), ok()),
        exchange(&format!("LCS {b} {c}"), bulk("")),
        exchange(&format!("BITOP AND {a} {a} {b}"), Reply::Integer(200_000)),
        exchange(&format!("BITOP OR {b} {b} {b}"), Reply::Integer(1)),
        exchange(&format!("DEL {c}"), Reply::Integer(1)),
        exchange(&format!("BITOP NOT {b} {c}"), Reply::Integer(0)),
        exchange(&format!("EXISTS {b}"), Reply::Integer(0)),
    ];
    let exchanges: Vec<_> = exchanges.iter().map(|(text, it)| (&text[..], it.clone())).collect();
    check(&exchanges);
}

#[test]
fn source_is_kept_if_the_destination_is_rejected() {
    let [a, b, ..] = keys();
    // Longer than an eighth of a segment, the limit for keys.
    let long = format!("{{{b}}}{}", "x".repeat(8200 - b.len() - 2));
    let rejected = "ERR key of 8200 bytes is longer than the 8192 bytes allowed; shorten it";
    check(&[
        (&format!("SET {a} 1"), ok()),
        (&format!("RENAME {a} {long}"), error(rejected)),
        (&format!("COPY {a} {long}"), error(rejected)),
        (&format!("BITOP OR {long} {a}"), error(rejected)),
        (&format!("GET {a}"), bulk("1")),
    ]);
}

#[test]
fn multi_round_commands_work_in_a_transaction() {
    let [a, b, c, _] = keys();
    check(&[
        ("MULTI", ok()),
        (&format!("MSETNX {a} 1 {b} 2"), queued()),
        (&format!("MSETNX {b} 3 {c} 3"), queued()),
        (&format!("RENAME {a} {c}"), queued()),
        (&format!("RENAMENX {c} {b}"), queued()),
        (&format!("RENAME {a} {b}"), queued()),
        (&format!("COPY {b} {a}"), queued()),
        (&format!("BITOP OR {b} {a} {c}"), queued()),
        (&format!("MGET {a} {b} {c}"), queued()),
        (&format!("LCS {a} {b}"), queued()),
        (
            "EXEC",
            Reply::Array(vec![
                Reply::Integer(1),
                Reply::Integer(0),
                ok(),
                Reply::Integer(0),
                error("ERR no such key"),
                Reply::Integer(1),
                Reply::Integer(1),
                Reply::Array(vec![bulk("2"), bulk("3"), bulk("1")]),
                bulk(""),
            ]),
        ),
    ]);
}

#[test]
fn swapdb_applies_to_every_shard() {
    let [a, b, c, d] = keys();
    check(&[
        (&format!("MSET {a} 1 {b} 2"), ok()),
        ("SELECT 3", ok()),
        (&format!("SET {c} 3"), ok()),
        ("SWAPDB 0 3", ok()),
        (&format!("MGET {a} {b} {c}"), Reply::Array(vec![bulk("1"), bulk("2"), Reply::Null])),
        ("DBSIZE", Reply::Integer(2)),
        ("SWAPDB 3 16", error("ERR DB index is out of range")),
        // A watched key in either database counts as changed.
        (&format!("WATCH {d}"), ok()),
        ("SWAPDB 3 0", ok()),
        ("MULTI", ok()),
        ("SWAPDB 0 3", queued()),
        ("DBSIZE", queued()),
        ("EXEC", Reply::Array(vec![ok(), Reply::Integer(2)])),
        (&format!("WATCH {c}"), ok()),
        ("SWAPDB 3 0", ok()),
        ("MULTI", ok()),
        ("DBSIZE", queued()),
        ("EXEC", Reply::Null),
        (&format!("GET {c}"), bulk("3")),
        ("SELECT 0", ok()),
        ("DBSIZE", Reply::Integer(2)),
    ]);
}

/// Watches a key that expires soon. EXEC must see the key as it was at WATCH, or abort.
struct Watcher {
    key: String,
    rounds: usize,
    replies: Vec<Reply>,
    pending: usize,
}

impl Actor for Watcher {
    fn next_requests(&mut self, _: &mut SmallRng, _: u64) -> Option<Vec<Argv>> {
        if self.pending > self.replies.len() {
            return Some(Vec::new());
        }
        let key = &self.key;
        let requests = match self.pending {
            3 => vec!["MULTI".to_owned(), format!("GET {key}"), "EXEC".to_owned()],
            _ if self.rounds == 0 => return None,
            _ => {
                self.rounds -= 1;
                self.pending = 0;
                self.replies.clear();
                vec![format!("SET {key} 1 PX 40"), format!("WATCH {key}"), format!("GET {key}")]
            }
        };
        self.pending += requests.len();
        Some(requests.iter().map(|request| argv(request)).collect())
    }

    fn on_reply(&mut self, reply: Reply, _: u64) {
        self.replies.push(reply);
        if let [.., seen, _, _, Reply::Array(in_multi)] = &self.replies[..]
            && *seen != Reply::Null
        {
            assert_eq!(
                in_multi[..],
                std::slice::from_ref(seen)[..],
                "EXEC did not notice a change"
            );
        }
    }

    fn on_disconnect(&mut self, _: u64) {}

    fn has_all_replies(&self) -> bool {
        self.pending == self.replies.len()
    }
}

#[test]
fn expiry_of_a_watched_key_aborts_exec() {
    each_seed("watchers", 300, |seed| {
        let mut node = Node::new(seed, SimConfig { step_ms_max: 30, ..SimConfig::default() });
        for shard in 0..4 {
            let key = key_on(4, shard, "short");
            node.connect(Watcher { key, rounds: 12, replies: Vec::new(), pending: 0 });
        }
        node.run();
    });
}

/// Watches a key, applies `disturb` to the node, and expects EXEC to abort.
fn check_exec_aborts(disturb: impl Fn(&mut Node<ScriptedClient>)) {
    let keys = keys();
    for (seed, key) in (0..40).zip(keys.iter().cycle()) {
        let mut node = Node::new(seed, SimConfig::default());
        node.connect(ScriptedClient::new(false));
        let before = [(format!("SET {key} 1 PX 5000"), ok()), (format!("WATCH {key}"), ok())];
        let before: Vec<_> =
            before.iter().map(|(text, reply)| (&text[..], reply.clone())).collect();
        node.clients[0].actor.script(&before);
        node.run_clients();
        disturb(&mut node);
        node.clients[0].actor.script(&[
            ("MULTI", ok()),
            ("PING", queued()),
            ("EXEC", Reply::Null),
            ("MULTI", ok()),
            ("PING", queued()),
            ("EXEC", Reply::Array(vec![Reply::Simple("PONG".into())])),
        ]);
        node.clients[0].done = false;
        node.run();
    }
}

#[test]
fn a_watched_key_whose_slot_moves_counts_as_changed() {
    check_exec_aborts(|node| node.move_every_slot());
}

#[test]
fn clients_are_disconnected_if_the_cluster_acl_rejects_their_password() {
    for (rules, stays) in [("on nopass ~* &* +@all", true), ("on >new ~* &* +@all", false)] {
        let mut node = Node::new(1, SimConfig::default());
        node.connect(ScriptedClient::new(false));
        node.clients[0].actor.script(&[("SET k v", ok())]);
        node.run_clients();
        let users = UserList { revision: 1, rules: [("default".into(), rules.into())].into() };
        node.turns[0].shard.env.node_state.users.apply_cluster_list(&users);
        // One round to apply the change, and one to report the closed connection.
        (0..2).for_each(|_| node.round());
        let sessions: usize =
            node.turns.iter().map(|turn| turn.shard.worker.sessions().count()).sum();
        assert_eq!(sessions, usize::from(stays), "{rules}");
    }
}

#[test]
fn http_commands_of_a_deleted_user_stay_refused_when_users_change() {
    let mut harness = ShardHarness::new(SimConfig::default());
    let conn = harness.open_as(0, profile_of_http());
    for (request, expected) in [
        ("ACL ACT deleted\r\n", "+OK\r\n"),
        ("GET k\r\n", "-NOAUTH Authentication required.\r\n"),
        ("RESET\r\n", "+RESET\r\n"),
        ("GET k\r\n", "$-1\r\n"),
    ] {
        harness.send(conn, request.as_bytes());
        (0..4).for_each(|_| harness.turn());
        assert_eq!(std::mem::take(harness.replies(conn)), expected.as_bytes(), "{request}");
        harness.shard().env.node_state.users.set_password(Some(request));
        harness.turn();
    }
}
