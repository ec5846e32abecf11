//! The replication log that all groups of a sole primary share.

use std::panic::catch_unwind;

use rand::RngExt;
use rand::seq::IndexedRandom;
use velodrome_commands::OUT_OF_MEMORY;
use velodrome_config::FsyncPolicy;
use velodrome_ids::ShardId;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Primaries};
use velodrome_ring::logs::FIRST_GROUP;
use velodrome_ring::replication::{Message, Proposal, Version};

use super::{CONTROL_MS, HistoryClient, SimCluster, TestConn, Wakeups, items};
use crate::limits::{CHUNK_BYTES, COALESCE_CHANGES_MIN, RESYNC_QUIET_MS, SPARED_SENDER_SHARDS_MIN};
use crate::mail::replication::Change as Entry;
use crate::planted::{Bug, PLANTED};
use crate::shard::restrictions::Restriction;
use crate::shard::worker::clients::shard_for;

pub(super) type Sim = SimCluster<HistoryClient>;

pub(super) const COUNT_TWICE: &str = "MULTI\nINCR a\nINCR b\nEXEC";
const COUNTING_SCRIPT: &str =
    r#"EVAL "return {redis.call('INCR',KEYS[1]), redis.call('INCR',KEYS[2])}" 2 a b"#;

/// Three nodes whose groups share a log, and the index of their primary.
pub(super) fn cluster(seed: u64, shards: usize) -> (Sim, usize) {
    cluster_with(seed, shards, Sim::bring_primaries_together)
}

pub(super) fn cluster_with(seed: u64, shards: usize, set_up: fn(&mut Sim)) -> (Sim, usize) {
    let mut sim = Sim::with_size(seed, false, CHUNK_BYTES, 3..=3, shards..=shards);
    (sim.has_separate_logs, sim.wakeups, sim.delay_ms_max) = (false, Wakeups::OnDemand, 3);
    set_up(&mut sim);
    sim.run_until("cluster formation", Sim::is_fully_replicated);
    sim.advance_time(2 * RESYNC_QUIET_MS);
    let primary = sim.primary_of("a");
    (sim, primary)
}

pub(super) fn atomic_commits(sim: &mut Sim, at: usize) -> u64 {
    sim.shards_of(at).map(|shard| shard.env.metrics.atomic_commits).sum()
}

/// Delays everything between a node and the others. They notice nothing for `CONTROL_MS`.
pub(super) fn isolate(sim: &mut Sim, at: usize) {
    sim.advance_time(2 * CONTROL_MS);
    sim.run_until("the failure detector", |sim| (1..=2).contains(&(sim.now_ms % CONTROL_MS)));
    let node = |offset| NodeId(((at + offset) % 3 + 1) as u64);
    sim.partitions = [1, 2].map(|it| (node(0).min(node(it)), node(0).max(node(it)))).into();
}

/// Sends requests, and checks that the last is not answered while the replicas are out of reach.
pub(super) fn send_in_vain(sim: &mut Sim, client: TestConn, requests: &str) {
    sim.send(client, requests);
    sim.advance_time(CONTROL_MS / 3);
    let bytes = sim.wire_of(client).take(client.conn, usize::MAX);
    let early = String::from_utf8_lossy(&bytes);
    assert!(early.lines().all(|it| ["+OK", "+QUEUED"].contains(&it)), "{requests}: {early}");
}

/// How many changes a node's stores have had, including those of resynchronisations.
pub(super) fn changes(sim: &mut Sim, at: usize) -> u64 {
    sim.shards_of(at).map(|shard| shard.store.consumers().changes).sum()
}

/// Makes all transactions take coordinators and messages.
pub(super) fn forbid_shortcuts(sim: &mut Sim, at: usize) {
    for shard in sim.shards_of(at) {
        (shard.env.allowed_routes.borrow, shard.env.allowed_routes.direct) = (false, false);
    }
}

/// Loses all that an isolated primary has sent, and pauses it until another is elected.
pub(super) fn depose(sim: &mut Sim, at: usize) {
    for link in &mut sim.links {
        link.is_cut = true;
        link.ends.iter_mut().for_each(|end| end.in_flight.clear());
    }
    sim.partitions.clear();
    sim.nodes[at].as_mut().unwrap().paused_until_ms = u64::MAX;
    sim.run_until("the failover", |sim| sim.cluster.is_served() && sim.primary_of("a") != at);
    sim.nodes[at].as_mut().unwrap().paused_until_ms = 0;
}

pub(super) fn assert_found(bug: Bug, test: fn()) {
    PLANTED.set(Some(bug));
    let is_found = catch_unwind(test).is_err();
    PLANTED.set(None);
    assert!(is_found, "{bug:?} was not found");
}

/// Sends each client its requests in one turn, and returns their last replies.
fn together<const N: usize>(sim: &mut Sim, requests: [(TestConn, &str); N]) -> [String; N] {
    requests.iter().for_each(|(client, requests)| sim.send(*client, requests));
    requests.map(|(client, _)| sim.replies(client).rsplit("+QUEUED ").next().unwrap().to_owned())
}

#[test]
fn transactions_on_any_keys_need_no_atomic_commit_through_any_node() {
    for (seed, shards) in (0..).zip([1, 2, 4, 4]) {
        let (mut sim, primary) = cluster(seed, shards);
        if seed == 3 {
            forbid_shortcuts(&mut sim, primary);
        }
        let request = |at| (sim.connect_to(at % 3), [COUNT_TWICE, COUNTING_SCRIPT][at % 2]);
        let requests: [_; 60] = std::array::from_fn(request);
        let mut replies = together(&mut sim, requests);
        let mut expected: [_; 60] = std::array::from_fn(|at| format!("*2 :{0} :{0}", at + 1));
        replies.sort();
        expected.sort();
        assert_eq!(replies, expected);
        assert_eq!([0, 1, 2].map(|at| atomic_commits(&mut sim, at)), [0; 3], "{shards} shards");
        sim.recover_and_check_replicas();
    }
}

#[test]
fn replies_wait_for_the_entries_of_their_slots_without_locks() {
    for (seed, shards) in (0..).zip([1, 4, 4]) {
        let (mut sim, primary) = cluster(seed, shards);
        if seed == 2 {
            forbid_shortcuts(&mut sim, primary);
        }
        let [writer, reader, other] = [(); 3].map(|()| sim.connect_to(primary));
        for read in ["GET a", "MGET c b", "SETNX a 1", "MULTI\nGET c\nGET b\nEXEC", "DEL {a}x c"] {
            isolate(&mut sim, primary);
            send_in_vain(&mut sim, writer, COUNT_TWICE);
            send_in_vain(&mut sim, reader, read);
            assert!(sim.shards_of(primary).all(|it| it.store.participants().is_idle()), "{read}");
            assert_eq!(sim.request(other, "GET c"), "$-1");
            sim.partitions.clear();
            assert!(sim.replies(writer).contains("*2 :"));
            assert!(!sim.replies(reader).contains("-TRYAGAIN"));
        }
    }
}

#[test]
fn writes_are_coalesced_only_while_their_clients_wait() {
    for is_multiplexing in [false, true] {
        let (mut sim, primary) = cluster(0, 1);
        let client = sim.connect_to(primary);
        let wire = sim.wire_of(client);
        *wire = std::mem::take(wire).with_clock_step(0);
        let other = sim.connect_to(primary);
        let is_delayed = [client, if is_multiplexing { client } else { other }].map(|client| {
            sim.send(client, &"INCR a\n".repeat(COALESCE_CHANGES_MIN as usize));
            let turn = &mut sim.nodes[primary].as_mut().unwrap().shards.turns[0];
            turn.turn();
            !turn.shard.env.coalescing.delayed().is_empty()
        });
        assert_eq!(is_delayed, [true, !is_multiplexing]);
        assert!(sim.replies(client).starts_with(":1 :2 "));
        sim.recover_and_check_replicas();
    }
}

#[test]
fn only_a_primary_with_many_shards_keeps_clients_off_its_sender() {
    for (shards, expected) in [(2, [0, 0]), (SPARED_SENDER_SHARDS_MIN, [1, 0])] {
        let (mut sim, primary) = cluster(0, shards);
        let first_choice =
            |at: usize| shard_for(&sim.shards_of(at % 3).next().unwrap().env.node_state, || None);
        assert_eq!([primary, primary + 1].map(first_choice), expected.map(ShardId::new));
    }
}

/// Plain writes follow transactions whose other participant commits later.
#[test]
fn later_entries_wait_for_a_reserved_one() {
    let (mut sim, primary) = cluster(0, 4);
    forbid_shortcuts(&mut sim, primary);
    let clients = [(); 8].map(|()| sim.connect_to(primary));
    sim.request(clients[0], &format!("RPUSH a{0}\nRPUSH b{0}", " element".repeat(300)));
    let requests = ["MULTI\nRPUSH a x\nRPUSH b x\nEXEC\n", "LPOP a\nLPOP b\n"];
    for (at, client) in clients.into_iter().enumerate() {
        sim.send(client, &requests[at % 2].repeat(20));
    }
    clients.into_iter().for_each(|client| assert!(!sim.replies(client).contains('-')));
    sim.recover_and_check_replicas();
}

#[test]
fn entries_of_borrowers_are_in_the_order_of_their_changes() {
    // Versions would put whole values in order again, but not the edits of a long list.
    let writes: [_; 8] = std::array::from_fn(|at| format!("RPUSH a {at:0100}"));
    for seed in 0..8 {
        let (mut sim, primary) = cluster(seed, 4);
        let clients = [(); 8].map(|()| sim.connect_to(primary));
        for _ in 0..30 {
            together::<8>(&mut sim, std::array::from_fn(|at| (clients[at], &*writes[at])));
            sim.advance_time(CONTROL_MS);
            sim.check_replicas_of(velodrome_ring::key_slot(b"a").group());
        }
        sim.check_replicas();
    }
}

#[test]
fn a_primary_that_is_deposed_under_load_completes_its_entries_first() {
    let (mut sim, _) = cluster(0, 4);
    (0..3).for_each(|at| forbid_shortcuts(&mut sim, at));
    for round in 0..10 {
        let primary = sim.primary_of("a");
        for keys in 0..16 {
            let client = sim.connect_to(primary);
            sim.send(client, &format!("MULTI\nINCR a{keys}\nINCR b{keys}\nEXEC\n").repeat(10));
        }
        sim.advance_time(30 + 3 * round);
        if round % 2 == 1 {
            sim.preempt_writer(primary, round as usize / 2 % 4, 20);
        }
        let revision = sim.cluster.first_configuration().revision;
        sim.commit(Change::Groups(vec![(FIRST_GROUP, Proposal::Seal { revision })]));
        sim.recover_and_check_replicas();
    }
    let reader = sim.connect_to(0);
    for keys in 0..16 {
        let [a, b] = ["a", "b"].map(|name| sim.request(reader, &format!("GET {name}{keys}")));
        assert_eq!(a, b);
    }
}

/// Its stores may be wrong afterwards, because a node trusts its peers.
#[test]
fn a_node_survives_messages_with_impossible_numbers() {
    let (mut sim, _) = cluster(0, 2);
    let numbers = [0, 0, 0, 1, 1, 2, 511, 512, 1 << 20, 1 << 36, 1 << 50, u64::MAX];
    let configuration = sim.cluster.first_configuration().clone();
    let epoch = configuration.epoch;
    let revision = configuration.revision;
    for _ in 0..3_000 {
        let [seq, after, barrier, other] = [(); 4].map(|()| *numbers.choose(&mut sim.rng).unwrap());
        let bytes: Vec<u8> = (0..other % 40).map(|_| sim.rng.random_range(0..3)).collect();
        let items = vec![(Version(seq), Entry::Bytes(bytes.into())); barrier as usize % 600];
        let until = sim.rng.random::<bool>().then_some(other);
        let origin = Some(Version(other));
        let message = match sim.rng.random_range(0..3) {
            0 => Message::Append { epoch, origin, oldest: after, effects: items.into(), barrier },
            1 => Message::Range { epoch, seq, after, until, items },
            _ => Message::Ack { epoch, revision, seq, complete: after > 1, barrier, range: until },
        };
        let [from, to] = [(); 2].map(|()| sim.rng.random_range(0..3));
        if message.is_sound() {
            let env = &mut sim.shards_of(to).next().unwrap().env;
            env.with_log(|log| log.receive(configuration.copies[from], message));
        }
        sim.step();
    }
    for at in 0..3 {
        let client = sim.connect_to(at);
        assert_eq!(sim.request(client, "PING"), "+PONG");
    }
}

#[test]
fn a_deposed_primary_copies_only_the_groups_that_differ() {
    for (seed, shards) in (0..).zip([1, 3]) {
        let (mut sim, old) = cluster(seed, shards);
        let client = sim.connect_to(old);
        sim.request(client, &(0..2_000).map(|n| format!("SET key:{n} 1\n")).collect::<String>());
        isolate(&mut sim, old);
        send_in_vain(&mut sim, client, COUNT_TWICE);
        let before = changes(&mut sim, old);
        depose(&mut sim, old);
        sim.advance_time(3_000);
        sim.recover_and_check_replicas();
        assert_eq!(sim.items(old).len(), 2_000);
        assert!(changes(&mut sim, old) - before < 1_000);
    }
}

#[test]
fn a_pipeline_of_transactions_takes_one_round_trip() {
    let (mut sim, primary) = cluster(0, 1);
    let client = sim.connect_to(primary);
    sim.request(client, "SET a 0\nSET b 0");
    isolate(&mut sim, primary);
    let round = format!("{COUNT_TWICE}\n{COUNTING_SCRIPT}\nSET c 1 NX\nDEL c\n");
    send_in_vain(&mut sim, client, &round.repeat(5));
    assert_eq!(changes(&mut sim, primary), 2 + 5 * 6);
    sim.partitions.clear();
    assert!(sim.replies(client).ends_with("*2 :9 :9 *2 :10 :10 +OK :1"));
}

/// The push cannot run at once, because a long script has its lock.
#[test]
fn a_signal_does_not_outlive_the_write_before_it() {
    let (mut sim, old) = cluster(0, 1);
    let [locker, client, reader] = [old, old, (old + 1) % 3].map(|at| sim.connect_to(at));
    sim.request(client, "SET c 0\nSET c 0");
    isolate(&mut sim, old);
    sim.send(locker, r#"EVAL "redis.call('DEL','b') for i=1,3e7 do end" 1 b"#);
    sim.advance_time(5);
    sim.send(client, "SET a job\nRPUSH b a");
    sim.advance_time(10);
    depose(&mut sim, old);
    sim.replies(locker);
    sim.advance_time(2_000);
    assert_eq!(sim.request(reader, "EXISTS a\nEXISTS b"), ":0 :0");
}

#[test]
fn a_write_is_acknowledged_only_once_a_follower_has_applied_it() {
    let (mut sim, primary) = cluster(0, 4);
    let client = sim.connect_to(primary);
    let followers = [1, 2].map(|at| (primary + at) % 3);
    followers.into_iter().for_each(|at| forbid_shortcuts(&mut sim, at));
    sim.send(client, "SET a 1");
    // Only the shards with the log's links run.
    for _ in 0..50 {
        sim.now_ms += 1;
        sim.transfer_link_bytes();
        (0..4).for_each(|shard| sim.turn(primary, shard));
        followers.into_iter().for_each(|at| sim.turn(at, 0));
    }
    assert!(sim.wire_of(client).take(client.conn, usize::MAX).is_empty());
    assert_eq!(sim.replies(client), "+OK");
}

#[test]
fn a_follower_acknowledges_nothing_that_a_preempted_writer_keeps_from_its_disk() {
    let mut sim = Sim::with_size(0, true, CHUNK_BYTES, 3..=3, 1..=1);
    (sim.has_separate_logs, sim.wakeups, sim.delay_ms_max) = (false, Wakeups::OnDemand, 1);
    sim.bring_primaries_together();
    sim.run_until("cluster formation", Sim::is_fully_replicated);
    let primary = sim.primary_of("a");
    let client = sim.connect_to(primary);
    assert_eq!(sim.request(client, "SET a 0"), "+OK");
    sim.advance_time(CONTROL_MS);
    for at in [1, 2].map(|at| (primary + at) % 3) {
        let aof = sim.shards_of(at).next().unwrap().env.node_state.aof.clone().unwrap();
        aof.set_fsync_policy(FsyncPolicy::EverySec);
        sim.preempt_writer(at, 0, CONTROL_MS);
    }
    send_in_vain(&mut sim, client, "INCR a");
    assert_eq!(sim.replies(client), ":1");
}

/// Otherwise the offsets of a later epoch would confirm it, although its write is lost.
#[test]
fn a_reply_that_waits_fails_with_its_epoch() {
    let (mut sim, old) = cluster(0, 2);
    let client = sim.connect_to(old);
    isolate(&mut sim, old);
    send_in_vain(&mut sim, client, "INCR a");
    depose(&mut sim, old);
    sim.advance_time(1_000);
    assert_eq!(sim.wire_of(client).take(client.conn, usize::MAX), b"");
    assert!(sim.wire_of(client).reap(client.conn), "an uncertain outcome closes the connection");
    let client = sim.connect_to(old);
    assert_eq!(sim.request(client, "INCR a"), ":1");
}

#[test]
fn a_transaction_that_is_half_sent_is_lost_whole() {
    let (mut sim, old) = cluster(0, 1);
    let [client, reader] = [old, (old + 1) % 3].map(|at| sim.connect_to(at));
    sim.link_read_bytes_max = 4_000;
    send_in_vain(&mut sim, client, "MULTI\nSET a 1\nSETRANGE b 300000 x\nEXEC");
    depose(&mut sim, old);
    assert_eq!(sim.request(reader, "EXISTS a b"), ":0");
}

#[test]
fn a_power_loss_at_any_step_leaves_all_of_a_transaction_or_none() {
    let mut sim = Sim::with_size(0, true, CHUNK_BYTES, 3..=3, 3..=3);
    (sim.has_separate_logs, sim.wakeups, sim.delay_ms_max) = (false, Wakeups::OnDemand, 1);
    sim.bring_primaries_together();
    for steps in 1..20 {
        sim.run_until("the restart", Sim::is_fully_replicated);
        (0..3).for_each(|at| forbid_shortcuts(&mut sim, at));
        let client = sim.connect_to(sim.primary_of("a"));
        let [reply] = together(&mut sim, [(client, COUNT_TWICE)]);
        let counts: Vec<u32> = reply.split(" :").skip(1).map(|it| it.parse().unwrap()).collect();
        assert!(counts[0] == counts[1] && counts[0] >= steps, "{reply} in round {steps}");
        sim.send(client, COUNT_TWICE);
        for step in 0..steps + 5 {
            sim.now_ms += 1;
            sim.transfer_link_bytes();
            // The shards with `a` stall before the others.
            let shards = if step < steps { 3 } else { 2 };
            (0..3).for_each(|at| (0..shards).for_each(|shard| sim.turn(at, shard)));
        }
        sim.power_off_all();
        for at in 0..3 {
            sim.start(at);
            let items = items(&mut sim.nodes[at].as_mut().unwrap().shards.turns);
            let value = |key: &[u8]| items.iter().find(|it| it.0.1 == key).map(|it| it.1);
            assert_eq!(value(b"a"), value(b"b"), "node {at} in round {steps}");
        }
    }
    sim.recover_and_check_replicas();
}

#[test]
fn planted_bugs_are_found() {
    assert_found(Bug::SplitEntry, a_transaction_that_is_half_sent_is_lost_whole);
    assert_found(
        Bug::SeparateLogging,
        a_power_loss_at_any_step_leaves_all_of_a_transaction_or_none,
    );
    assert_found(Bug::RetriedAhead, a_signal_does_not_outlive_the_write_before_it);
    assert_found(Bug::EarlyLogAck, a_write_is_acknowledged_only_once_a_follower_has_applied_it);
    assert_found(Bug::UnconfirmedSlot, replies_wait_for_the_entries_of_their_slots_without_locks);
    assert_found(Bug::LateNumber, entries_of_borrowers_are_in_the_order_of_their_changes);
    assert_found(
        Bug::EarlyDemotion,
        a_primary_that_is_deposed_under_load_completes_its_entries_first,
    );
    assert_found(
        Bug::EarlyRoundEnd,
        a_follower_acknowledges_nothing_that_a_preempted_writer_keeps_from_its_disk,
    );
    assert_found(Bug::ForgottenFailure, a_reply_that_waits_fails_with_its_epoch);
    assert_found(Bug::OvertakenEntry, later_entries_wait_for_a_reserved_one);
    assert_found(Bug::SkippedGroup, a_deposed_primary_copies_only_the_groups_that_differ);
}

#[test]
fn logs_split_and_merge_under_load_without_an_error_or_a_copy() {
    for (seed, shards) in (0..).zip([1, 3]) {
        let (mut sim, primary) = cluster(seed, shards);
        let clients = [0, 1, 2].map(|at| sim.connect_to(at));
        let mut count = 0;
        for primaries in [Primaries::Spread, Primaries::Together].repeat(2) {
            sim.commit(Change::Primaries(primaries));
            let until_ms = sim.now_ms + 3_000;
            while sim.cluster.needs_regrouping() {
                let replies = together(&mut sim, clients.map(|it| (it, COUNT_TWICE)));
                assert!(replies.iter().all(|it| it.starts_with("*2 :")), "{replies:?}");
                assert!(sim.now_ms < until_ms, "{primaries:?}: {}", sim.describe());
                count += clients.len() as u64;
            }
        }
        sim.recover_and_check_replicas();
        assert_eq!(sim.request(clients[primary], "INCRBY b 0"), format!(":{count}"));
        sim.advance_time(CONTROL_MS);
        assert_eq!([0, 1, 2].map(|at| changes(&mut sim, at)), [2 * count + 1; 3]);
    }
}

#[test]
fn a_log_splits_while_a_follower_is_down() {
    let (mut sim, primary) = cluster(0, 2);
    let client = sim.connect_to(primary);
    let down = (primary + 1) % 3;
    sim.nodes[down].as_mut().unwrap().paused_until_ms = u64::MAX;
    sim.advance_time(2_000);
    assert_eq!(together(&mut sim, [(client, COUNT_TWICE)]), ["*2 :1 :1"]);
    sim.commit(Change::Primaries(Primaries::Spread));
    sim.run_until("the split", |sim| !sim.cluster.shares_log());
    assert_eq!(together(&mut sim, [(client, COUNT_TWICE)]), ["*2 :2 :2"]);
    sim.nodes[down].as_mut().unwrap().paused_until_ms = 0;
    sim.recover_and_check_replicas();
}

#[test]
fn a_blocked_client_is_served_before_the_next_transaction() {
    let (mut sim, primary) = cluster(0, 1);
    let [blocked, pusher, popper] = [(); 3].map(|()| sim.connect_to(primary));
    sim.send(blocked, "BLPOP c 1");
    sim.advance_time(100);
    let push = "MULTI\nINCR a\nRPUSH c x\nEXEC";
    let pop = "MULTI\nINCR a\nLPOP c\nEXEC";
    assert_eq!(together(&mut sim, [(pusher, push), (popper, pop)]), ["*2 :1 :1", "*2 :2 $-1"]);
    assert_eq!(sim.replies(blocked), "*2 $1 c $1 x");
    assert_eq!(atomic_commits(&mut sim, primary), 0);
}

#[test]
fn blocked_clients_get_their_elements_in_order_and_only_with_a_quorum() {
    let pushes = [
        "RPUSH a 0 1",
        "MULTI\nRPUSH a 0\nRPUSH a 1\nEXEC",
        r#"EVAL "redis.call('RPUSH','a',0,1)" 1 a"#,
    ];
    for seed in 0..18 {
        let (mut sim, primary) = cluster(seed as u64, [1, 4, 4][seed % 3]);
        if seed % 3 == 2 {
            forbid_shortcuts(&mut sim, primary);
        }
        let [first, second, third, producer] = [(); 4].map(|()| sim.connect_to(primary));
        for worker in [first, second, third] {
            send_in_vain(&mut sim, worker, "BLPOP a 0");
        }
        isolate(&mut sim, primary);
        send_in_vain(&mut sim, producer, pushes[seed / 3 % 3]);
        assert!(sim.wire_of(first).take(first.conn, usize::MAX).is_empty(), "seed {seed}");
        if seed < 9 {
            sim.partitions.clear();
            let replies = [first, second].map(|it| sim.replies(it));
            assert_eq!(replies, ["*2 $1 a $1 0", "*2 $1 a $1 1"], "seed {seed}");
        } else {
            depose(&mut sim, primary);
            sim.recover_and_check_replicas();
            assert!(!sim.wire_of(first).take(first.conn, usize::MAX).starts_with(b"*"));
        }
        let producer = sim.connect_to(primary);
        assert_eq!(sim.request(producer, "RPUSH a 2"), ":1", "seed {seed}");
        assert_eq!(sim.replies(third), "*2 $1 a $1 2", "seed {seed}");
    }
}

#[test]
fn a_follower_forwards_conditional_writes_together() {
    const WRITES: usize = 200;
    let (mut sim, primary) = cluster(1, 2);
    let client = sim.connect_to((primary + 1) % 3);
    let began_ms = sim.now_ms;
    assert_eq!(sim.request(client, "SET first 1 NX"), "+OK");
    let round_trip_ms = sim.now_ms - began_ms;
    // Every second write finds its key.
    let writes: Vec<_> = (0..WRITES).map(|it| format!("SET key:{} {it} NX", it / 2)).collect();
    let replies = sim.request(client, &format!("{}\nSETNX key:0 x\nGET key:7", writes.join("\n")));
    assert_eq!(replies, format!("{} :0 $2 14", ["+OK $-1"; WRITES / 2].join(" ")));
    assert!(sim.now_ms - began_ms < WRITES as u64 / 10 * round_trip_ms, "a round trip for each");
    let statistics = sim.request(client, "INFO commandstats");
    assert!(statistics.contains(&format!("cmdstat_set:calls={},", WRITES + 1)), "{statistics}");
    assert!(!statistics.contains("cmdstat_exec"), "{statistics}");
}

#[test]
fn each_bundled_write_gets_the_refusal_of_the_primary() {
    let (mut sim, primary) = cluster(1, 2);
    let client = sim.connect_to((primary + 1) % 3);
    sim.shards_of(primary).for_each(|it| it.restrictions.imposed = Some(Restriction::OutOfMemory));
    let replies = sim.request(client, "SET a 1 NX\nSET b 1 NX\nSET c 1 NX\nEXISTS a b c");
    assert_eq!(replies, format!("{} :0", vec![format!("-{OUT_OF_MEMORY}"); 3].join(" ")));
}
