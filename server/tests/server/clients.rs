//! Tests commands and their replies with a real client, the `redis` crate. Tests of raw bytes are
//! in `wire.rs`.

use std::collections::{BTreeMap, HashMap};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redis::cluster::{ClusterClient, ClusterConnection, cluster_pipe};
use redis::{Connection, ConnectionLike, ProtocolVersion, Value};
use velodrome_launcher::raw::RawClient;
use velodrome_launcher::{
    Node, TIMEOUT, Topology, connect, eventually, format_reply, info_number, on_every_topology,
    send_command,
};

const KEY_LEN_MAX: usize = 65_535;

on_every_topology! {
    plain_commands,
    an_expired_key_disappears,
    field_expiry_sends_keyspace_notifications,
    restore_sets_the_access_frequency,
    the_slow_log_has_blocked_commands_and_those_of_scripts,
    an_error_that_ends_a_script_counts_once,
    connection_commands,
    cluster_commands,
    pipelines_agree_with_a_model,
    thousands_of_keys_keep_their_order,
    transactions,
    concurrent_transactions_are_isolated,
    a_cluster_client_reaches_every_slot,
    databases_are_isolated,
    keys_are_binary_safe,
    scan_and_keys_list_all_keys,
    two_hundred_connections,
    subscribers_receive_messages,
    slow_commands_are_logged,
    a_slow_script_causes_busy_errors,
    approximate_trimming_removes_whole_blocks,
    a_function_can_move_to_another_library,
    the_tracking_table_follows_flushes_and_its_limit,
    a_tiny_memory_limit_evicts_unless_clients_are_paused,
    restore_sets_an_idle_time_from_before_the_start,
    resetting_statistics_counts_itself_and_keeps_unsaved_changes,
    unsaved_changes_count_keys_and_not_calls,
    hset_counts_the_new_fields_of_a_long_hash,
    commands_on_nearly_all_slots_keep_the_order_of_their_keys,
    a_publisher_gets_its_reply_before_its_own_message,
    monitor_shows_exec_as_it_was_sent,
    client_list_flags_readonly_connections,
    a_new_consumer_is_inactive_and_dumps_for_redis_7_0,
    client_info_counts_watched_keys,
    write_pause_suspends_expiry,
}

fn thousands_of_keys_keep_their_order(topology: Topology) {
    let node = Node::start(topology, &[]);
    let (mut connection, mut rng) = (node.connect(), SmallRng::seed_from_u64(1));
    // Some values are so large that a shard reads its part of the request key by key.
    let len_of = |number: usize| if number % 1000 == 7 { 2 << 20 } else { number % 40 };
    let value_of = |number: usize| vec![b'a' + (number % 26) as u8; len_of(number)];
    let pairs: Vec<_> = (0..3000).map(|number| (number, value_of(number))).collect();
    redis::cmd("MSET").arg(0).arg("replaced").arg(&pairs).exec(&mut connection).unwrap();
    check(&mut connection, &[("RPUSH 3000 no string", ":2")]);
    for count in [2, 255, 256, 257, 5000] {
        let keys: Vec<usize> = (0..count).map(|_| rng.random_range(0..3500)).collect();
        let values: Vec<_> = keys.iter().map(|key| (*key < 3000).then(|| value_of(*key))).collect();
        let found: Vec<Option<Vec<u8>>> =
            redis::cmd("MGET").arg(&keys).query(&mut connection).unwrap();
        assert!(found == values, "{count} keys");
        let mut both = redis::pipe();
        both.atomic().cmd("EXISTS").arg(&keys).cmd("MGET").arg(&keys);
        let (existing, found): (usize, Vec<Option<Vec<u8>>>) = both.query(&mut connection).unwrap();
        assert_eq!(existing, keys.iter().filter(|key| **key <= 3000).count());
        assert!(found == values, "{count} keys in a transaction");
    }
    let twice: Vec<usize> = (0..3500).chain(0..3500).collect();
    assert_eq!(redis::cmd("DEL").arg(twice).query(&mut connection), Ok(3001));
}

fn subscribers_receive_messages(topology: Topology) {
    let node = Node::start(topology, &[]);
    let (mut subscriber, mut publisher) = (node.connect(), node.connect());
    let mut pubsub = subscriber.as_pubsub();
    pubsub.set_read_timeout(Some(TIMEOUT)).unwrap();
    pubsub.subscribe("orders").unwrap();
    pubsub.psubscribe("log:*").unwrap();
    for number in 0..100 {
        assert_eq!(send_command(&mut publisher, &format!("PUBLISH orders {number}")), ":1");
        let message = pubsub.get_message().unwrap();
        assert_eq!(message.get_payload::<i64>().unwrap(), number);
    }
    assert_eq!(send_command(&mut publisher, "PUBLISH log:error bad"), ":1");
    let message = pubsub.get_message().unwrap();
    assert_eq!(message.get_pattern::<String>().unwrap(), "log:*");
    pubsub.unsubscribe("orders").unwrap();
    assert_eq!(send_command(&mut publisher, "PUBLISH orders 1"), ":0");
    drop(pubsub);
    assert_eq!(
        send_command(&mut subscriber, "GET k"),
        "nil",
        "the connection is an ordinary one again"
    );
}

fn slow_commands_are_logged(topology: Topology) {
    let node = Node::start(topology, &["--slowlog-log-slower-than=0"]);
    let mut connection = node.connect();
    check(
        &mut connection,
        &[("CLIENT SETNAME bob", "+OK"), ("SET a 1", "+OK"), ("SET b 1", "+OK")],
    );
    send_command(&mut connection, "KEYS *");
    send_command(&mut connection, "MGET a b");
    let entries = send_command(&mut connection, "SLOWLOG GET 100");
    let entry = entries.split(']').find(|entry| entry.contains("[\"KEYS\" \"*\""));
    assert!(entry.is_some(), "{entries}");
    assert!(entries.contains("\"*\"] \"127.0.0.1:"), "its client is named: {entries}");
    let fields = velodrome_launcher::info(&mut connection, "commandstats");
    for command in ["keys", "mget"] {
        let stats = &fields[&format!("cmdstat_{command}")];
        assert!(stats.starts_with("calls=1,usec=") && !stats.contains(",usec=0,"), "{stats}");
    }
}

fn the_slow_log_has_blocked_commands_and_those_of_scripts(topology: Topology) {
    let node = Node::start(topology, &["--slowlog-log-slower-than=0"]);
    let mut connection = node.connect();
    check(&mut connection, &[("CLIENT SETNAME bob", "+OK"), ("BLPOP list 0.01", "nil")]);
    for key in ["a", "b"] {
        check(&mut connection, &[(&format!("EVAL redis.call('incr',KEYS[1]) 1 {key}"), "nil")]);
    }
    let entries = send_command(&mut connection, "SLOWLOG GET 100");
    for command in [r#"["BLPOP" "list" "0.01"]"#, r#"["incr" "a"]"#, r#"["incr" "b"]"#] {
        let client = entries.split_once(command).and_then(|(_, rest)| rest.split(']').next());
        assert!(client.is_some_and(|it| it.ends_with("\"bob\"")), "{command}: {entries}");
    }
}

fn an_error_that_ends_a_script_counts_once(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    check(&mut connection, &[("SET a x", "+OK")]);
    for script in [
        "EVAL redis.call('lpop','a') 0",
        "EVAL_RO redis.call('del','a') 0",
        "EVAL redis.pcall('lpop','a','x') 0",
    ] {
        send_command(&mut connection, script);
    }
    let fields = velodrome_launcher::info(&mut connection, "everything");
    assert_eq!([&fields["errorstat_WRONGTYPE"], &fields["errorstat_ERR"]], ["count=1", "count=2"]);
    for (command, counts) in [("lpop", (0, 2)), ("del", (1, 0)), ("eval", (0, 1))] {
        let stats = &fields[&format!("cmdstat_{command}")];
        assert!(
            stats.contains(&format!("rejected_calls={},failed_calls={}", counts.0, counts.1)),
            "{command}: {stats}"
        );
    }
}

fn restore_sets_the_access_frequency(topology: Topology) {
    let node = Node::start(topology, &["--eviction=lfu"]);
    let mut connection = node.connect();
    check(&mut connection, &[("SET a x", "+OK")]);
    let payload: Vec<u8> = redis::cmd("DUMP").arg("a").query(&mut connection).unwrap();
    redis::cmd("RESTORE").arg(("b", 0, payload, "FREQ", 100)).exec(&mut connection).unwrap();
    // The counter decays when a minute begins.
    assert!([":100", ":99"].contains(&&*send_command(&mut connection, "OBJECT FREQ b")));
}

/// Expired keys stay in memory until the pause ends, even if a client reads them.
fn write_pause_suspends_expiry(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    let set = "SET one v PX 100|SET other v PX 100|CLIENT PAUSE 600000 WRITE";
    set.split('|').for_each(|request| check(&mut connection, &[(request, "+OK")]));
    velodrome_launcher::eventually("the keys expire", || {
        send_command(&mut connection, "GET other") == "nil"
    });
    check(&mut connection, &[("RANDOMKEY", "\"one\"|\"other\"")]);
    check(&mut connection, &[("DBSIZE", ":2"), ("CLIENT UNPAUSE", "+OK")]);
    velodrome_launcher::eventually("the key is removed", || {
        send_command(&mut connection, "DBSIZE") == ":0"
    });
}

/// Sends commands on one connection and compares the replies. `a|b` accepts either.
fn check(connection: &mut Connection, cases: &[(&str, &str)]) {
    for (command, expected) in cases {
        let found = send_command(connection, command);
        let one_of = expected.split('|').any(|expected| expected == found);
        assert!(one_of, "{command}\n  found    {found}\n  expected {expected}");
    }
}

/// Runs the cases over RESP2, RESP3 and the Unix socket, and removes all keys in between.
fn check_on_all_transports(topology: Topology, cases: &[(&str, &str)]) {
    let node = Node::start(topology, &[]);
    let unix = format!("redis+unix://{}", node.unix_socket().display());
    for mut connection in [node.connect(), node.connect_resp3(), connect(&unix)] {
        check(&mut connection, cases);
        check(&mut connection, &[("FLUSHALL", "+OK"), ("DBSIZE", ":0")]);
    }
}

fn plain_commands(topology: Topology) {
    check_on_all_transports(
        topology,
        &[
            ("PING", "+PONG"),
            ("PING hello", "\"hello\""),
            ("ECHO hello", "\"hello\""),
            ("GET k", "nil"),
            ("SET k v", "+OK"),
            ("GET k", "\"v\""),
            ("get k", "\"v\""),
            ("SET k w GET", "\"v\""),
            ("GETSET k x", "\"w\""),
            ("SETNX k y", ":0"),
            ("SETNX n y", ":1"),
            ("MSET a 1 b 2 c 3 d 4", "+OK"),
            ("MGET a b none c d a", "[\"1\" \"2\" nil \"3\" \"4\" \"1\"]"),
            ("MGET a", "[\"1\"]"),
            ("MSETNX e 5 a 9", ":0"),
            ("MSETNX e 5 f 6", ":1"),
            ("EXISTS a b none a", ":3"),
            ("TOUCH a b none", ":2"),
            ("DEL a b none", ":2"),
            ("UNLINK c d none", ":2"),
            ("EXISTS a", ":0"),
            ("INCR n", "-ERR value is not an integer or out of range"),
            ("INCR i", ":1"),
            ("INCRBY i 41", ":42"),
            ("DECR i", ":41"),
            ("DECRBY i 50", ":-9"),
            ("SET i 9223372036854775807", "+OK"),
            ("INCR i", "-ERR increment or decrement would overflow"),
            ("APPEND s hello", ":5"),
            ("APPEND s world", ":10"),
            ("STRLEN s", ":10"),
            ("GETRANGE s 0 4", "\"hello\""),
            ("SETRANGE s 5 W", ":10"),
            ("GET s", "\"helloWorld\""),
            ("GETDEL s", "\"helloWorld\""),
            ("GETDEL s", "nil"),
            ("TYPE k", "+string"),
            ("TYPE none", "+none"),
            ("DBSIZE", ":5"),
            ("NOSUCH a b", "-ERR unknown command 'NOSUCH', with args beginning with: 'a' 'b' "),
            ("GET", "-ERR wrong number of arguments for 'get' command"),
            ("SET k v NX XX", "-ERR syntax error"),
            ("SET k v EX none", "-ERR value is not an integer or out of range"),
            ("SET k v EX 0", "-ERR invalid expire time in 'set' command"),
            ("FLUSHDB", "+OK"),
            ("DBSIZE", ":0"),
        ],
    );
}

fn an_expired_key_disappears(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    check(&mut connection, &[("SET brief v PX 20", "+OK")]);
    velodrome_launcher::eventually("the key expires", || {
        send_command(&mut connection, "GET brief") == "nil"
    });
    check(&mut connection, &[("TTL brief", ":-2"), ("DBSIZE", ":0")]);
}

fn field_expiry_sends_keyspace_notifications(topology: Topology) {
    let node = Node::start(topology, &[]);
    let (mut subscriber, mut connection) = (node.connect(), node.connect());
    check(&mut connection, &[("CONFIG SET notify-keyspace-events KEA", "+OK")]);
    let mut pubsub = subscriber.as_pubsub();
    pubsub.set_read_timeout(Some(TIMEOUT)).unwrap();
    pubsub.subscribe("__keyspace@0__:h").unwrap();
    check(&mut connection, &[("HSET h a 1", ":1"), ("HPEXPIRE h 20 FIELDS 1 a", "[:1]")]);
    for event in ["hset", "hexpire", "hexpired", "del"] {
        assert_eq!(pubsub.get_message().unwrap().get_payload::<String>().unwrap(), event);
    }
    check(&mut connection, &[("DBSIZE", ":0")]);
}

fn connection_commands(topology: Topology) {
    let node = Node::start(topology, &[]);
    let (mut resp2, mut resp3) = (node.connect(), node.connect_resp3());
    for connection in [&mut resp2, &mut resp3] {
        check(
            connection,
            &[
                ("CLIENT GETNAME", "nil"),
                ("CLIENT SETNAME bob", "+OK"),
                ("CLIENT GETNAME", "\"bob\""),
                ("CLIENT SETINFO LIB-NAME rust", "+OK"),
                ("CLIENT NO-EVICT ON", "+OK"),
                ("CLIENT NO-TOUCH ON", "+OK"),
                ("HELLO 4", "-NOPROTO unsupported protocol version"),
                ("READONLY", "+OK"),
                ("READWRITE", "+OK"),
                ("SELECT 15", "+OK"),
                ("SELECT 16", "-ERR DB index is out of range"),
                ("SELECT 0", "+OK"),
                ("COMMAND GETKEYS MSET a 1 b 2", "[\"a\" \"b\"]"),
                (
                    "CONFIG SET nosuch 1",
                    "-ERR Unknown option or number of arguments for CONFIG \
                  SET - 'nosuch'",
                ),
            ],
        );
        let line = send_command(connection, "CLIENT INFO");
        for part in ["name=bob", "lib-name=rust", "db=0"] {
            assert!(line.contains(part), "{part} is not in {line}");
        }
        assert!(send_command(connection, "COMMAND COUNT").starts_with(':'));
        assert!(send_command(connection, "COMMAND INFO get").contains("\"get\" :2 "));
        assert!(send_command(connection, "COMMAND DOCS get").contains("\"summary\""));
    }
    let list = send_command(&mut resp2, "CLIENT LIST");
    assert_eq!(list.matches("name=bob").count(), 2, "{list}");
    assert!(list.contains("resp=2") && list.contains("resp=3"), "{list}");
    let ids = [send_command(&mut resp2, "CLIENT ID"), send_command(&mut resp3, "CLIENT ID")];
    assert_ne!(ids[0], ids[1]);
    assert_eq!(send_command(&mut resp2, "CONFIG GET databases"), "[\"databases\" \"16\"]");
    assert_eq!(send_command(&mut resp3, "CONFIG GET databases"), "{\"databases\" \"16\"}");
    // With 0 the node chooses the limit, but CONFIG GET still returns 0.
    assert_eq!(send_command(&mut resp2, "CONFIG SET maxmemory 0"), "+OK");
    assert_eq!(send_command(&mut resp2, "CONFIG GET maxmemory"), "[\"maxmemory\" \"0\"]");
    assert!(info_number(&mut resp2, "maxmemory") > 0);
    // HELLO changes the protocol; RESET restores the connection's initial state.
    assert!(send_command(&mut resp2, "HELLO 3").starts_with('{'));
    check(&mut resp2, &[("SELECT 2", "+OK"), ("RESET", "+RESET"), ("CLIENT GETNAME", "nil")]);
    assert!(send_command(&mut resp2, "CLIENT INFO").contains("db=0 "));
    let fields = velodrome_launcher::info(&mut resp2, "");
    assert_eq!(fields["multiplexing_api"], topology.driver);
    assert_eq!(fields["shards"], topology.shards.to_string());
    assert_eq!((&*fields["loading"], &*fields["connected_clients"]), ("0", "2"));
}

fn cluster_commands(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    let slots = send_command(&mut connection, "CLUSTER SLOTS");
    let mine = format!("[[:0 :16383 [\"127.0.0.1\" :{} ", node.port);
    assert!(slots.starts_with(&mine), "{slots}");
    check(
        &mut connection,
        &[
            ("CLUSTER KEYSLOT {user1000}.following", ":3443"),
            ("CLUSTER KEYSLOT 123456789", ":12739"),
            ("SET {user1000}.following v", "+OK"),
            ("CLUSTER COUNTKEYSINSLOT 3443", ":1"),
            ("CLUSTER GETKEYSINSLOT 3443 10", "[\"{user1000}.following\"]"),
            ("ASKING", "+OK"),
        ],
    );
    let text = send_command(&mut connection, "CLUSTER INFO");
    for part in ["cluster_state:ok", "cluster_slots_assigned:16384", "cluster_known_nodes:1"] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    let id = send_command(&mut connection, "CLUSTER MYID").trim_matches('"').to_owned();
    assert_eq!(id.len(), 40, "{id}");
    let nodes = send_command(&mut connection, "CLUSTER NODES");
    assert!(nodes.starts_with(&format!("\"{id} 127.0.0.1:{}@", node.port)), "{nodes}");
    assert!(nodes.contains("myself,master") && nodes.contains("0-16383"), "{nodes}");
}

/// A model of a node that has only strings.
#[derive(Default)]
struct Model(HashMap<String, Vec<u8>>);

impl Model {
    /// A random command and its expected reply.
    fn step(&mut self, random: &mut SmallRng) -> (redis::Cmd, Value) {
        let key = |random: &mut SmallRng| format!("key:{}", random.random_range(0..60));
        let (k, other) = (key(random), key(random));
        let number = random.random_range(-1000..1000_i64);
        let text = number.to_string().into_bytes();
        let bulk =
            |value: Option<&Vec<u8>>| value.map_or(Value::Nil, |v| Value::BulkString(v.clone()));
        let mut command;
        let reply = match random.random_range(0..9) {
            0 => {
                command = redis::cmd("GET");
                command.arg(&k);
                bulk(self.0.get(&k))
            }
            1 => {
                command = redis::cmd("SET");
                command.arg(&k).arg(&text);
                self.0.insert(k, text);
                Value::Okay
            }
            2 => {
                command = redis::cmd("DEL");
                command.arg(&k).arg(&other);
                let found = self.0.remove(&k).is_some() as i64;
                Value::Int(found + self.0.remove(&other).is_some() as i64)
            }
            3 => {
                command = redis::cmd("MGET");
                command.arg(&k).arg(&other).arg(&k);
                let (first, second) = (bulk(self.0.get(&k)), bulk(self.0.get(&other)));
                Value::Array(vec![first.clone(), second, first])
            }
            4 => {
                command = redis::cmd("MSET");
                command.arg(&k).arg(&text).arg(&other).arg("twin");
                self.0.insert(k, text);
                self.0.insert(other, b"twin".to_vec());
                Value::Okay
            }
            5 => {
                command = redis::cmd("APPEND");
                command.arg(&k).arg(&text);
                self.0.entry(k.clone()).or_default().extend(text);
                Value::Int(self.0[&k].len() as i64)
            }
            6 => {
                command = redis::cmd("EXISTS");
                command.arg(&k).arg(&other);
                let count = [&k, &other].iter().filter(|key| self.0.contains_key(**key)).count();
                Value::Int(count as i64)
            }
            7 => {
                command = redis::cmd("SETNX");
                command.arg(&k).arg(&text);
                let absent = !self.0.contains_key(&k);
                self.0.entry(k).or_insert(text);
                Value::Int(absent.into())
            }
            _ => {
                command = redis::cmd("INCRBY");
                let counter = format!("counter:{}", number.rem_euclid(20));
                command.arg(&counter).arg(number);
                let before = self.0.get(&counter).map_or(0, |v| parse_integer(v));
                let after = (before + number).to_string().into_bytes();
                self.0.insert(counter, after.clone());
                Value::Int(parse_integer(&after))
            }
        };
        (command, reply)
    }
}

fn parse_integer(text: &[u8]) -> i64 {
    std::str::from_utf8(text).unwrap().parse().unwrap()
}

fn pipelines_agree_with_a_model(topology: Topology) {
    let seed = 0x5eed_0006;
    println!("seed {seed:#x}");
    let mut random = SmallRng::seed_from_u64(seed);
    let node = Node::start(topology, &[]);
    let mut connections = [node.connect(), node.connect_resp3()];
    let mut model = Model::default();
    for round in 0..10 {
        let steps: Vec<_> = (0..1000).map(|_| model.step(&mut random)).collect();
        let bytes: Vec<u8> = steps.iter().flat_map(|(cmd, _)| cmd.get_packed_command()).collect();
        let connection = &mut connections[round % 2];
        let found = connection.req_packed_commands(&bytes, 0, steps.len()).expect("replies");
        for (index, ((command, expected), found)) in steps.iter().zip(&found).enumerate() {
            let sent = command.get_packed_command();
            let (found, expected) = (format_reply(found), format_reply(expected));
            assert_eq!(found, expected, "{round}/{index}: {}", sent.escape_ascii());
        }
    }
    let mut all: Vec<_> = model.0.keys().cloned().collect();
    all.sort();
    let mut found: Vec<String> = redis::cmd("KEYS").arg("*").query(&mut connections[0]).unwrap();
    found.sort();
    assert_eq!(found, all);
}

fn transactions(topology: Topology) {
    let node = Node::start(topology, &[]);
    for (mut mine, mut other) in
        [(node.connect(), node.connect()), (node.connect_resp3(), node.connect_resp3())]
    {
        check(
            &mut mine,
            &[
                ("FLUSHALL", "+OK"),
                ("MULTI", "+OK"),
                (
                    "MULTI",
                    "-ERR Command 'multi' not allowed inside a transaction (ERR MULTI calls can not be nested)",
                ),
                ("SET a 1", "+QUEUED"),
                ("INCR b", "+QUEUED"),
                ("MGET a b c d", "+QUEUED"),
                ("INCR a", "+QUEUED"),
                ("EXEC", "[+OK :1 [\"1\" \"1\" nil nil] :2]"),
                ("EXEC", "-ERR EXEC without MULTI"),
                ("DISCARD", "-ERR DISCARD without MULTI"),
                ("MULTI", "+OK"),
                ("SET a lost", "+QUEUED"),
                ("DISCARD", "+OK"),
                ("GET a", "\"2\""),
                ("MULTI", "+OK"),
                ("SET a lost", "+QUEUED"),
                ("NOSUCH", "-ERR unknown command 'NOSUCH', with args beginning with: "),
                ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
                ("GET a", "\"2\""),
                ("MULTI", "+OK"),
                ("SET t text", "+QUEUED"),
                ("INCR t", "+QUEUED"),
                ("INCR a", "+QUEUED"),
                ("EXEC", "[+OK -ERR value is not an integer or out of range :3]"),
                ("WATCH a b c d", "+OK"),
            ],
        );
        // A write by another client aborts the transaction, even if the watched key did not exist.
        check(&mut other, &[("SET d new", "+OK")]);
        check(&mut mine, &[("MULTI", "+OK"), ("SET a lost", "+QUEUED"), ("EXEC", "nil")]);
        check(&mut mine, &[("WATCH a", "+OK")]);
        check(&mut other, &[("SET b unwatched", "+OK"), ("GET a", "\"3\"")]);
        check(&mut mine, &[("MULTI", "+OK"), ("INCR a", "+QUEUED"), ("EXEC", "[:4]")]);
        check(&mut mine, &[("WATCH a", "+OK"), ("UNWATCH", "+OK")]);
        check(&mut other, &[("SET a 10", "+OK")]);
        check(&mut mine, &[("MULTI", "+OK"), ("INCR a", "+QUEUED"), ("EXEC", "[:11]")]);
        check(&mut mine, &[("WATCH a", "+OK")]);
        check(&mut other, &[("DEL a", ":1"), ("SET a 11", "+OK")]);
        check(&mut mine, &[("MULTI", "+OK"), ("INCR a", "+QUEUED"), ("EXEC", "nil")]);
    }
}

/// Two clients move counts between keys many times, and no count is lost.
fn concurrent_transactions_are_isolated(topology: Topology) {
    const MOVES: usize = 200;
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    check(&mut connection, &[("MSET left 1000 right 1000", "+OK")]);
    std::thread::scope(|scope| {
        for (from, to) in [("left", "right"), ("right", "left")] {
            let mut connection = node.connect();
            scope.spawn(move || {
                for _ in 0..MOVES {
                    let keys = [from, to];
                    let moved = redis::transaction(&mut connection, &keys, |connection, pipe| {
                        let found: Vec<i64> =
                            redis::cmd("MGET").arg(&keys).query(&mut *connection)?;
                        assert_eq!(found[0] + found[1], 2000, "a transaction was half visible");
                        pipe.set(from, found[0] - 1).ignore().set(to, found[1] + 1).ignore();
                        pipe.query::<Option<()>>(connection)
                    });
                    moved.expect("a transaction");
                }
            });
        }
    });
    check(&mut connection, &[("MGET left right", "[\"1000\" \"1000\"]")]);
}

/// One key for every slot.
fn key_of_every_slot() -> Vec<String> {
    let mut found = BTreeMap::new();
    for number in 0.. {
        let key = format!("k{number}");
        found.entry(velodrome_ring::slot(key.as_bytes())).or_insert(key);
        if found.len() == 16384 {
            break;
        }
    }
    found.into_values().collect()
}

fn a_cluster_client_reaches_every_slot(topology: Topology) {
    let node = Node::start(topology, &[]);
    let keys = key_of_every_slot();
    for protocol in [ProtocolVersion::RESP2, ProtocolVersion::RESP3] {
        let url = format!("redis://{}/", node.address());
        let client = ClusterClient::builder([url]).use_protocol(protocol).retries(0).build();
        let mut cluster: ClusterConnection = client.unwrap().get_connection().expect("a cluster");
        cluster.set_read_timeout(Some(TIMEOUT)).unwrap();
        for keys in keys.chunks(2048) {
            let mut pipe = cluster_pipe();
            keys.iter().for_each(|key| {
                pipe.cmd("SET").arg(key).arg(key).ignore();
            });
            pipe.query::<()>(&mut cluster).expect("every write succeeds");
            let found: Vec<String> = redis::cmd("MGET").arg(keys).query(&mut cluster).unwrap();
            assert_eq!(found, keys);
        }
        let size: usize = redis::cmd("DBSIZE").query(&mut cluster).unwrap();
        assert_eq!(size, keys.len());
    }
}

fn databases_are_isolated(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut zero = node.connect();
    let mut one = connect(&format!("redis://{}/1", node.address()));
    check(&mut zero, &[("MSET a zero b zero", "+OK")]);
    check(&mut one, &[("GET a", "nil"), ("MGET a b", "[nil nil]"), ("SET a one", "+OK")]);
    check(&mut zero, &[("GET a", "\"zero\""), ("DBSIZE", ":2")]);
    check(&mut one, &[("DBSIZE", ":1"), ("KEYS *", "[\"a\"]"), ("FLUSHDB", "+OK")]);
    check(&mut zero, &[("MGET a b", "[\"zero\" \"zero\"]")]);
    // A SELECT in a pipeline applies to the commands after it.
    let mut pipe = redis::pipe();
    pipe.cmd("SET").arg("p").arg("0").cmd("SELECT").arg(1).cmd("GET").arg("p");
    pipe.cmd("SET").arg("p").arg("1").cmd("SELECT").arg(0).cmd("GET").arg("p");
    let found: Vec<Value> = pipe.query(&mut zero).unwrap();
    let found: Vec<String> = found.iter().map(format_reply).collect();
    assert_eq!(found, ["+OK", "+OK", "nil", "+OK", "+OK", "\"0\""]);
    check(&mut one, &[("GET p", "\"1\""), ("FLUSHALL", "+OK")]);
    check(&mut zero, &[("DBSIZE", ":0")]);
}

fn keys_are_binary_safe(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut connection = node.connect_resp3();
    let all: Vec<u8> = (0..=255).collect();
    let longest = vec![b'k'; KEY_LEN_MAX];
    for key in [&all[..], b"", b"\r\n", b"*1\r\n$4\r\nPING\r\n", b"\0", &longest] {
        let value: Vec<u8> = key.iter().rev().copied().collect();
        redis::cmd("SET").arg(key).arg(&value).query::<()>(&mut connection).unwrap();
        let found: Vec<u8> = redis::cmd("GET").arg(key).query(&mut connection).unwrap();
        assert_eq!(found, value, "{}", key.escape_ascii());
        let found: Vec<Vec<u8>> = redis::cmd("KEYS").arg("*").query(&mut connection).unwrap();
        assert_eq!(found, [key]);
        let deleted: i64 = redis::cmd("DEL").arg(key).query(&mut connection).unwrap();
        assert_eq!(deleted, 1);
    }
    let too_long = vec![b'k'; KEY_LEN_MAX + 1];
    let rejected = redis::cmd("SET").arg(&too_long).arg("v").query::<Value>(&mut connection);
    assert_eq!(rejected.unwrap_err().code(), Some("ERR"));
    check(&mut connection, &[("PING", "+PONG"), ("DBSIZE", ":0")]);
}

fn scan_and_keys_list_all_keys(topology: Topology) {
    const KEYS: usize = 3000;
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    let mut pipe = redis::pipe();
    (0..KEYS).for_each(|number| {
        pipe.set(format!("page:{number}"), number).ignore();
    });
    pipe.set("other", 1).ignore();
    pipe.query::<()>(&mut connection).unwrap();
    let (mut cursor, mut seen, mut pages) = (0_u64, Vec::new(), 0);
    loop {
        let page: (u64, Vec<String>) = redis::cmd("SCAN")
            .arg(cursor)
            .arg(&["MATCH", "page:*", "COUNT", "100", "TYPE", "string"])
            .query(&mut connection)
            .unwrap();
        (cursor, pages) = (page.0, pages + 1);
        seen.extend(page.1);
        assert!(pages <= KEYS, "SCAN does not terminate");
        if cursor == 0 {
            break;
        }
    }
    seen.sort();
    seen.dedup();
    assert_eq!(seen.len(), KEYS, "in {pages} pages");
    let found: Vec<String> = redis::cmd("KEYS").arg("page:1?").query(&mut connection).unwrap();
    assert_eq!(found.len(), 10, "{found:?}");
    check_randomkey_covers_all_shards(&node);
}

/// RANDOMKEY returns every key sooner or later, on whichever shard it is.
fn check_randomkey_covers_all_shards(node: &Node) {
    let mut connection = node.connect();
    assert_eq!(send_command(&mut connection, "FLUSHALL"), "+OK");
    assert_eq!(send_command(&mut connection, "RANDOMKEY"), "nil");
    let mut pipe = redis::pipe();
    (0..16).for_each(|number| {
        pipe.set(number, number).ignore();
    });
    (0..3000).for_each(|_| {
        pipe.cmd("RANDOMKEY");
    });
    let drawn: std::collections::BTreeSet<u32> =
        pipe.query::<Vec<u32>>(&mut connection).unwrap().into_iter().collect();
    assert_eq!(drawn.len(), 16, "{drawn:?}");
}

fn two_hundred_connections(topology: Topology) {
    const CONNECTIONS: usize = 200;
    let node = Node::start(topology, &[]);
    let mut connections: Vec<Connection> = (0..CONNECTIONS).map(|_| node.connect()).collect();
    for (number, connection) in connections.iter_mut().enumerate() {
        let mut pipe = redis::pipe();
        pipe.set(number, number).ignore().incr("all", 1).ignore();
        connection.send_packed_command(&pipe.get_packed_pipeline()).unwrap();
    }
    for (number, connection) in connections.iter_mut().enumerate() {
        assert_eq!(connection.recv_response().unwrap(), Value::Okay);
        assert!(matches!(connection.recv_response().unwrap(), Value::Int(1..=200)));
        let found: usize = redis::cmd("GET").arg(number).query(connection).unwrap();
        assert_eq!(found, number);
    }
    check(&mut connections[0], &[("GET all", "\"200\"")]);
    assert_eq!(info_number(&mut connections[0], "connected_clients"), CONNECTIONS as u64);
    let mut last = connections.pop().unwrap();
    drop(connections);
    velodrome_launcher::eventually("closed connections are no longer counted", || {
        info_number(&mut last, "connected_clients") == 1
    });
}

fn a_slow_script_causes_busy_errors(topology: Topology) {
    let node = Node::start(topology, &["--busy-reply-threshold=5"]);
    let (mut runner, mut other) = (RawClient::connect(node.address()), node.connect());
    let library = "#!lua name=l\nredis.register_function('spin', function() while true do end end)";
    redis::cmd("FUNCTION").arg(("LOAD", library)).exec(&mut other).unwrap();
    for (request, kill, wrong_kill) in [
        ("EVAL \"while true do end\" 1 k", "SCRIPT KILL", "FUNCTION KILL"),
        ("FCALL spin 0", "FUNCTION KILL", "SCRIPT KILL"),
    ] {
        runner.send(format!("{request}\r\nPING\r\n").as_bytes());
        eventually("the node is busy", || send_command(&mut other, "PING").starts_with("-BUSY"));
        for (command, start) in [
            (wrong_kill, "-BUSY"),
            ("MULTI", "+OK"),
            ("INCR k", "-BUSY"),
            ("EXEC", "-EXECABORT"),
            (kill, "+OK"),
        ] {
            let reply = send_command(&mut other, command);
            assert!(reply.starts_with(start), "{command}: {reply}");
        }
        assert!(runner.read_line().starts_with("-ERR Script killed by user"));
        runner.expect(b"+PONG\r\n");
        check(&mut other, &[("GET k", "nil")]);
    }
}

fn approximate_trimming_removes_whole_blocks(topology: Topology) {
    let node = Node::start(topology, &["--stream-node-max-entries=8"]);
    let mut connection = node.connect();
    for _ in 0..30 {
        send_command(&mut connection, "XADD short * f v");
        send_command(&mut connection, &format!("XADD long MAXLEN ~ 3 * f {}", "v".repeat(5000)));
    }
    check(
        &mut connection,
        &[
            ("XLEN long", ":3"),
            ("XTRIM short MAXLEN ~ 23", ":0"),
            ("XTRIM short MAXLEN 27", ":3"),
            ("XTRIM short MAXLEN ~ 20", ":5"),
            ("XTRIM short MAXLEN ~ 1 LIMIT 15", ":8"),
            ("CONFIG SET stream-node-max-entries 1", "+OK"),
            ("XTRIM short MAXLEN ~ 1", ":13"),
        ],
    );
}

fn a_function_can_move_to_another_library(topology: Topology) {
    let node = Node::start(topology, &[]);
    let (mut loader, mut caller) = (node.connect(), node.connect());
    let mut load = |library: &str, function: &str| {
        let text = format!(
            "#!lua name={library}\nredis.register_function('{function}', function() return '{library}' end)"
        );
        redis::cmd("FUNCTION").arg(("LOAD", "REPLACE", text)).exec(&mut loader).is_ok()
    };
    assert!(load("b", "f") && load("c", "h") && load("b", "f") && !load("a", "F"));
    check(&mut caller, &[("FCALL f 0", "\"b\"")]);
    assert!(load("b", "g") && load("a", "f"));
    check(
        &mut caller,
        &[
            ("FCALL f 0", "\"a\""),
            ("FCALL g 0", "\"b\""),
            ("FUNCTION DELETE b", "+OK"),
            ("FCALL g 0", "-ERR Function not found"),
            ("FCALL h 0", "\"c\""),
        ],
    );
}

fn the_tracking_table_follows_flushes_and_its_limit(topology: Topology) {
    let node = Node::start(topology, &[]);
    let [mut one, mut other, mut admin] = [(); 3].map(|()| node.connect());
    let totals = |admin: &mut Connection| {
        ["keys", "items", "prefixes"]
            .map(|name| info_number(admin, &format!("tracking_total_{name}")))
    };
    check(&mut one, &[("CLIENT TRACKING ON", "+OK"), ("MGET a b c", "[nil nil nil]")]);
    check(&mut other, &[("CLIENT TRACKING ON", "+OK"), ("GET a", "nil")]);
    check(&mut admin, &[("CLIENT TRACKING ON BCAST PREFIX p", "+OK")]);
    assert_eq!(totals(&mut admin), [3, 4, 1]);
    check(&mut admin, &[("FLUSHALL", "+OK")]);
    assert_eq!(totals(&mut admin), [0, 0, 1]);
    check(
        &mut one,
        &[("MGET a b c d", "[nil nil nil nil]"), ("CONFIG SET tracking-table-max-keys 1", "+OK")],
    );
    eventually("the table shrinks", || totals(&mut admin) == [1, 1, 1]);
}

fn a_tiny_memory_limit_evicts_unless_clients_are_paused(topology: Topology) {
    let node = Node::start(topology, &["--eviction=lru"]);
    let mut connection = node.connect();
    check(
        &mut connection,
        &[
            ("CONFIG SET maxmemory 100kb", "+OK"),
            ("MSET a 1 b 2", "+OK"),
            ("CLIENT PAUSE 60000 WRITE", "+OK"),
            ("CONFIG SET maxmemory 1", "+OK"),
            ("DBSIZE", ":2"),
            ("CLIENT UNPAUSE", "+OK"),
        ],
    );
    eventually("both keys are evicted", || info_number(&mut connection, "evicted_keys") == 2);
}

fn restore_sets_an_idle_time_from_before_the_start(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    check(&mut connection, &[("SET a x", "+OK")]);
    let payload: Vec<u8> = redis::cmd("DUMP").arg("a").query(&mut connection).unwrap();
    for (idle_s, expected) in [(7200, 7200..7260), (i64::MAX, 500_000..600_000)] {
        redis::cmd("RESTORE")
            .arg(("b", 0, &payload, "REPLACE", "IDLETIME", idle_s))
            .exec(&mut connection)
            .unwrap();
        let found: u64 =
            redis::cmd("OBJECT").arg(("IDLETIME", "b")).query(&mut connection).unwrap();
        assert!(expected.contains(&found), "{found}");
    }
}

fn resetting_statistics_counts_itself_and_keeps_unsaved_changes(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    check(&mut connection, &[("SET a 1", "+OK"), ("SET b 1", "+OK"), ("CONFIG RESETSTAT", "+OK")]);
    let histograms = send_command(&mut connection, "LATENCY HISTOGRAM");
    assert!(histograms.starts_with(r#"["config|resetstat" ["calls" :1 "#), "{histograms}");
    assert_eq!(histograms.matches("calls").count(), 1, "{histograms}");
    assert_eq!(info_number(&mut connection, "rdb_changes_since_last_save"), 2);
}

fn unsaved_changes_count_keys_and_not_calls(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    check(&mut connection, &[("MSET a 1 b 1 c 1", "+OK"), ("DEL missing", ":0")]);
    assert_eq!(info_number(&mut connection, "rdb_changes_since_last_save"), 3);
}

fn hset_counts_the_new_fields_of_a_long_hash(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    let fill = (0..500).fold("HSET h".to_owned(), |line, n| format!("{line} f{n} value"));
    check(&mut connection, &[(&fill, ":500"), (&fill, ":0"), ("HSET h f1 x new x new y", ":1")]);
    check(&mut connection, &[("HPEXPIRE h 1 FIELDS 1 f1", "[:1]")]);
    eventually("the field expires", || send_command(&mut connection, "HEXISTS h f1") == ":0");
    check(&mut connection, &[("HSET h f1 x f2 x", ":1"), ("HLEN h", ":501")]);
}

fn commands_on_nearly_all_slots_keep_the_order_of_their_keys(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    let pairs: Vec<(u32, u32)> = (0..20_000).step_by(2).map(|key| (key, key + 1)).collect();
    redis::cmd("MSET").arg(&pairs).exec(&mut connection).unwrap();
    let keys: Vec<u32> = (0..20_000).rev().chain(0..10).collect();
    let expected: Vec<_> = keys.iter().map(|key| (key % 2 == 0).then_some(key + 1)).collect();
    let mut requests = redis::pipe();
    requests.cmd("MGET").arg(&keys).cmd("EXISTS").arg(&keys);
    for requests in [&requests.clone(), requests.atomic()] {
        let replies: (Vec<Option<u32>>, u32) = requests.query(&mut connection).unwrap();
        assert_eq!(replies, (expected.clone(), 10_005));
    }
    assert_eq!(redis::cmd("DEL").arg(&keys).query::<u32>(&mut connection).unwrap(), 10_000);
}

fn a_publisher_gets_its_reply_before_its_own_message(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut client = RawClient::connect(node.address());
    client.send(b"HELLO 3\r\nSUBSCRIBE c\r\nPING\r\nPUBLISH c 1\r\nPUBLISH c 2\r\n");
    while !client.read_line().starts_with("+PONG") {}
    for text in [1, 2] {
        client
            .expect(format!(":1\r\n>3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\n{text}\r\n").as_bytes());
    }
}

fn monitor_shows_exec_as_it_was_sent(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut monitor = RawClient::connect(node.address());
    monitor.send(b"MONITOR\r\n");
    monitor.expect(b"+OK\r\n");
    check(&mut node.connect(), &[("multi", "+OK"), ("incr a", "+QUEUED"), ("eXec", "[:1]")]);
    while !monitor.read_line().contains("incr") {}
    assert!(monitor.read_line().contains("\"eXec\""));
}

fn client_list_flags_readonly_connections(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    check(&mut connection, &[("READONLY", "+OK")]);
    assert!(send_command(&mut connection, "CLIENT LIST FLAGS r").contains(" flags=r "));
}

fn a_new_consumer_is_inactive_and_dumps_for_redis_7_0(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    check(
        &mut connection,
        &[("XGROUP CREATE a g 0 MKSTREAM", "+OK"), ("XGROUP CREATECONSUMER a g idle", ":1")],
    );
    let payload: Vec<u8> = redis::cmd("DUMP").arg("a").query(&mut connection).unwrap();
    assert_eq!(payload[0], 19, "the stream type of Redis 7.0");
    let original = send_command(&mut connection, "XINFO STREAM a FULL");
    assert!(original.contains("\"active-time\" :-1"), "{original}");
}

fn client_info_counts_watched_keys(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut connection = node.connect();
    for (command, count) in
        [("WATCH {t}a {t}b", 2), ("WATCH {t}a c", 3), ("UNWATCH", 0), ("WATCH d", 1)]
    {
        check(&mut connection, &[(command, "+OK")]);
        assert!(
            send_command(&mut connection, "CLIENT INFO").contains(&format!(" watch={count} ")),
            "{command}"
        );
    }
}
