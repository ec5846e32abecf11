//! Tests that commands on large collections let other clients run, and stay atomic.

use velodrome_ids::Slot;
use velodrome_net::ConnId;

use super::harness::ShardHarness;
use super::node::SimConfig;
use crate::limits::TURN_SLICE_NS_MAX;

const ELEMENTS: usize = 6000;
const TURNS_MAX: usize = 10_000;

/// A shard with large collections, whose time slices end after a few steps.
struct Fixture {
    harness: ShardHarness,
    conns: [ConnId; 3],
}

impl Fixture {
    fn new() -> Self {
        let mut harness =
            ShardHarness::new(SimConfig::default()).with_clock_step(TURN_SLICE_NS_MAX / 4);
        let conns = [0, 1, 2].map(|conn_index| harness.open(conn_index));
        let mut fixture = Self { harness, conns };
        for first in (0..ELEMENTS).step_by(1000) {
            for (start, element) in [
                ("HSET hash", " f# #"),
                ("SADD set", " m#"),
                ("RPUSH list", " #"),
                ("ZADD sorted", " # m#"),
                ("GEOADD points", " 1.#7 1 m#"),
            ] {
                let elements = (first..first + 1000).map(|n| element.replace('#', &n.to_string()));
                fixture.ask(0, &elements.fold(start.to_owned(), |line, it| line + &it));
            }
        }
        fixture
    }

    fn send(&mut self, client: usize, requests: &str) {
        self.harness.send(self.conns[client], format!("{requests}\r\n").as_bytes());
    }

    /// Runs turns until a client has replies, and takes them.
    fn wait(&mut self, client: usize) -> String {
        for _ in 0..TURNS_MAX {
            if self.has_reply(client) {
                let bytes = std::mem::take(self.harness.replies(self.conns[client]));
                return String::from_utf8(bytes).expect("the replies are text");
            }
            self.harness.turn();
        }
        panic!("client {client} got no reply");
    }

    fn ask(&mut self, client: usize, request: &str) -> String {
        self.send(client, request);
        self.wait(client)
    }

    fn has_reply(&mut self, client: usize) -> bool {
        !self.harness.replies(self.conns[client]).is_empty()
    }

    /// Has client 0 send a request, and runs it for a few turns.
    fn begin(&mut self, request: &str) {
        self.send(0, request);
        (0..3).for_each(|_| self.harness.turn());
    }
}

#[test]
fn other_keys_are_served_during_a_long_command() {
    let all = format!("*{ELEMENTS}\r\n");
    let stored = format!(":{ELEMENTS}\r\n");
    for (command, start) in [
        ("HKEYS hash", &all),
        ("SMEMBERS set", &all),
        ("LRANGE list 0 -1", &all),
        ("ZRANGE sorted -inf +inf BYSCORE", &all),
        ("GEOSEARCH points FROMLONLAT 1 1 BYRADIUS 500 km ASC", &all),
        ("SORT list DESC", &all),
        ("SINTER set set", &all),
        ("SUNION set", &all),
        ("SORT set ALPHA STORE result", &stored),
        ("ZUNIONSTORE result 2 sorted set", &stored),
        ("ZRANGESTORE result sorted 0 -1", &stored),
        ("ZREMRANGEBYSCORE sorted -inf +inf", &stored),
    ] {
        for is_in_multi in [false, true] {
            let mut fixture = Fixture::new();
            if is_in_multi {
                fixture.ask(0, "MULTI");
                fixture.ask(0, command);
            }
            fixture.begin(if is_in_multi { "EXEC" } else { command });
            assert_eq!(fixture.ask(1, "INCR other"), ":1\r\n");
            assert!(!fixture.has_reply(0), "{command} has not paused");
            let reply = fixture.wait(0);
            assert!(reply.trim_start_matches("*1\r\n").starts_with(start), "{command}");
        }
    }
}

#[test]
fn long_read_does_not_delay_or_see_later_writes() {
    let mut fixture = Fixture::new();
    let expected = fixture.ask(0, "LRANGE list 0 -1");
    fixture.begin("LRANGE list 0 -1");
    assert_eq!(fixture.ask(1, "LSET list -1 changed"), "+OK\r\n");
    assert!(!fixture.has_reply(0));
    assert_eq!(fixture.wait(0), expected);
}

#[test]
fn long_removal_is_atomic_and_has_one_notification() {
    let mut fixture = Fixture::new();
    fixture.ask(2, "CONFIG SET notify-keyspace-events Kz");
    fixture.ask(2, "SUBSCRIBE __keyspace@0__:sorted");
    fixture.begin("ZREMRANGEBYRANK sorted 1 -2");
    assert!(!fixture.has_reply(0));
    assert_eq!(fixture.ask(1, "ZCARD sorted"), ":2\r\n");
    assert_eq!(fixture.wait(0), format!(":{}\r\n", ELEMENTS - 2));
    assert_eq!(fixture.wait(2).matches("zremrangebyrank").count(), 1);
}

#[test]
fn a_write_to_nearly_all_slots_is_atomic_and_lets_other_keys_pass() {
    let mut fixture = Fixture::new();
    fixture.begin(&(0..ELEMENTS).fold("MSET".to_owned(), |line, n| line + &format!(" k{n} v")));
    for _ in 0..TURNS_MAX {
        if fixture
            .harness
            .shard()
            .store
            .participants()
            .first_uncommitted_slot(Slot::FIRST)
            .is_none()
        {
            fixture.harness.turn();
        }
    }
    assert_eq!(fixture.ask(1, "INCR other"), ":1\r\n");
    assert!(!fixture.has_reply(0), "it has not paused between its writes");
    assert_eq!(fixture.ask(1, &format!("EXISTS k0 k{}", ELEMENTS - 1)), ":2\r\n");
}

#[test]
fn long_commands_run_one_at_a_time() {
    let mut fixture = Fixture::new();
    fixture.begin("SORT list");
    fixture.ask(1, "SMEMBERS set");
    assert!(fixture.has_reply(0), "the shorter one has overtaken it");
}

#[test]
fn script_with_many_calls_lets_other_clients_run_and_stays_atomic() {
    let mut fixture = Fixture::new();
    // Its instructions alone are too few to make it yield.
    fixture.send(0, r#"EVAL "for i = 1, 1400 do redis.call('INCR', KEYS[1]) end" 1 counter"#);
    fixture.harness.turn();
    fixture.send(1, "GET counter");
    assert_eq!(fixture.ask(2, "GET other"), "$-1\r\n");
    assert!(!fixture.has_reply(0) && !fixture.has_reply(1));
    assert_eq!(fixture.wait(1), "$4\r\n1400\r\n");
}

#[test]
fn a_get_does_not_wait_for_the_memory_that_a_long_mget_has_reserved() {
    let mut fixture = Fixture::new();
    fixture.harness.shard().env.set_client_memory_max(16 << 20);
    fixture.ask(0, "SETRANGE k 100 v");
    let mget = format!("MGET{}", " k".repeat(30_000));
    fixture.begin(&mget);
    assert_eq!(fixture.ask(1, "GET other"), "$-1\r\n");
    assert!(!fixture.has_reply(0), "the MGET has ended first");
    assert!(fixture.wait(0).starts_with("*30000\r\n"));
}
