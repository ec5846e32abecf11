//! Tests commands that move large values between nodes.

use super::shared_log::cluster;
use super::{HistoryClient, SimCluster};
use crate::limits::OUTPUT_BYTES_PER_TURN_MAX;
use crate::simulation::seeds::each_seed;

/// Requests that move a value from FROM to TO, and their replies.
const MOVES: [(&str, &str); 4] = [
    ("RENAME FROM TO\r\n", "+OK\r\n"),
    ("RENAMENX FROM TO\r\n", ":1\r\n"),
    (
        "MULTI\r\nCOPY FROM TO\r\nDEL FROM\r\nEXEC\r\n",
        "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n:1\r\n",
    ),
    ("EVAL \"return redis.call('RENAME',KEYS[1],KEYS[2])\" 2 FROM TO\r\n", "+OK\r\n"),
];

fn sliced_count(sim: &SimCluster<HistoryClient>) -> usize {
    let turns = sim.nodes.iter().flatten().flat_map(|node| &node.shards.turns);
    turns.map(|turn| turn.shard.env.links.sliced_count as usize).sum()
}

/// Moves a string and a sorted set of 100 kB in every way. Returns how many values that has sent in
/// slices, and how many it had to send to replicas.
fn move_values(sim: &mut SimCluster<HistoryClient>) -> (usize, usize) {
    sim.run_until("cluster formation", SimCluster::is_fully_replicated);
    sim.advance_time(1000);
    sim.exchange(0, false, "SETRANGE text0 99999 x\r\nEXPIRE text0 9999\r\n", ":100000\r\n:1\r\n");
    for first in (0..1000).step_by(100) {
        let members: String = (first..first + 100).map(|it| format!(" {it} {it:0100}")).collect();
        sim.exchange(0, false, &format!("ZADD sorted0{members}\r\n"), ":100\r\n");
    }
    sim.advance_time(500);
    let before = sliced_count(sim);
    for (step, (requests, replies)) in MOVES.into_iter().enumerate() {
        for name in ["text", "sorted"] {
            let [from, to] = [step, step + 1].map(|number| format!("{name}{number}"));
            let requests = requests.replace("FROM", &from).replace("TO", &to);
            sim.exchange(step % sim.nodes.len(), false, &requests, replies);
        }
    }
    sim.advance_time(500);
    let sliced = sliced_count(sim) - before;
    sim.exchange(1, false, "ZUNIONSTORE union 2 sorted4 none\r\n", ":1000\r\n");
    sim.recover_and_check_replicas();
    sim.power_off_all();
    sim.run_until("the restart", SimCluster::is_fully_replicated);
    let requests = "GET text4\r\nPERSIST text4\r\n";
    let text = "\0".repeat(99_999);
    for at in 0..sim.nodes.len() {
        sim.exchange(
            at,
            false,
            requests,
            &format!("$100000\r\n{text}x\r\n:{}\r\n", u8::from(at == 0)),
        );
    }
    sim.exchange(0, false, &format!("ZRANK union {:0100}\r\nDBSIZE\r\n", 777), ":777\r\n:3\r\n");
    sim.recover_and_check_replicas();
    (sliced, 2 * MOVES.len() * (sim.cluster.groups[0].configuration.copies.len() - 1))
}

#[test]
fn a_moved_value_reaches_each_replica_once_and_in_slices() {
    each_seed("moved values", 2, |seed| {
        let mut sim = SimCluster::with_options(seed, true, 30_000);
        (sim.has_separate_logs, sim.delay_ms_max) = (false, 1);
        let (sliced, replicated) = move_values(&mut sim);
        // It may also travel to its coordinator, and from there to its new primary.
        let fetched_and_put = 2 * 2 * MOVES.len();
        assert!(
            (replicated..=replicated + fetched_and_put).contains(&sliced),
            "{sliced} transfers"
        );
    });
}

#[test]
fn a_small_write_overtakes_large_ones_through_any_node() {
    let value = "v".repeat(40_000);
    let writes = [
        format!("SET large {value}"),
        format!("MULTI\nHSET hash field {value}\nEXEC"),
        format!(r#"EVAL "return redis.call('RPUSH',KEYS[1],ARGV[1])" 1 list {value}"#),
    ];
    for (write, (shards, offset)) in
        writes.iter().flat_map(|it| [(it, (1, 0)), (it, (3, 0)), (it, (3, 1))])
    {
        let (mut sim, primary) = cluster(0, shards);
        sim.link_read_bytes_max = 4_000;
        let writers = [(); 20].map(|()| sim.connect_to((primary + offset) % 3));
        let client = sim.connect_to(primary);
        let began_ms = sim.now_ms;
        writers.into_iter().for_each(|writer| sim.send(writer, write));
        sim.advance_time(150);
        let sent_ms = sim.now_ms;
        assert_eq!(sim.request(client, "SET small 1"), "+OK");
        // One value takes 20 ms.
        assert!(sim.now_ms - sent_ms < 70, "{} ms behind {write:.20}", sim.now_ms - sent_ms);
        writers.into_iter().for_each(|writer| assert!(!sim.replies(writer).contains('-')));
        assert!((400..2_500).contains(&(sim.now_ms - began_ms)), "{} ms", sim.now_ms - began_ms);
        sim.recover_and_check_replicas();
    }
}

#[test]
fn steps_from_another_node_keep_to_the_output_budget_of_a_turn() {
    let (mut sim, primary) = cluster(0, 1);
    let writer = sim.connect_to(primary);
    let value = "v".repeat(40_000);
    for id in 1..=5 {
        sim.request(writer, &format!("XADD stream {id} field {value}"));
    }
    let readers = [(); 40].map(|()| sim.connect_to((primary + 1) % 3));
    readers.into_iter().for_each(|reader| sim.send(reader, "XREAD BLOCK 0 STREAMS stream 0"));
    for _ in 0..50 {
        sim.step();
        let bytes: usize = sim.shards_of(primary).map(|it| it.env.budget.produced_bytes()).sum();
        assert!(bytes < OUTPUT_BYTES_PER_TURN_MAX + 6 * value.len(), "{bytes} bytes in one turn");
    }
    for reader in readers {
        assert_eq!(sim.replies(reader).split(' ').filter(|word| *word == value).count(), 5);
    }
}
