//! Transactions that commit together on the primary of all groups.

use std::panic::catch_unwind;

use velodrome_ring::cluster::{Change, Primaries};
use velodrome_ring::replication::BEAT_MS;
use velodrome_ring::{NodeId, group_of, slot};

use super::{CONTROL_MS, HistoryClient, SimCluster, TestConn, Wakeups};
use crate::limits::{CHUNK_BYTES, COALESCE_CHANGES_MIN, RESYNC_QUIET_MS, SETTLED_MS_MAX};
use crate::planted::{Bug, PLANTED};

pub(super) type Sim = SimCluster<HistoryClient>;

const COUNT_TWICE: &str = "MULTI\nINCR a\nINCR b\nEXEC";

/// Three nodes with the groups of the keys `a`, `b` and `c`, and the index of their primary.
pub(super) fn cluster(seed: u64, shards: usize) -> (Sim, usize) {
    let mut sim = Sim::with_size(seed, false, CHUNK_BYTES, 3..=3, shards..=shards);
    (sim.old_node, sim.wakeups, sim.delay_ms_max) = (None, Wakeups::OnDemand, 3);
    sim.commit(Change::Primaries(Primaries::Together));
    sim.serve_only(&["a", "b", "c"].map(String::from));
    sim.run_until("cluster formation", Sim::is_fully_replicated);
    sim.advance_time(2 * RESYNC_QUIET_MS);
    let primary = sim.primary_of("a");
    (sim, primary)
}

fn atomic_commits(sim: &mut Sim, at: usize) -> u64 {
    sim.shards_of(at).map(|shard| shard.env.metrics.atomic_commits).sum()
}

/// Delays everything between a node and the others. They notice nothing for `CONTROL_MS`.
pub(super) fn isolate(sim: &mut Sim, at: usize) {
    sim.advance_time(2 * CONTROL_MS);
    sim.run_until("the failure detector", |sim| (1..=2).contains(&(sim.now_ms % CONTROL_MS)));
    let node = |offset| NodeId(((at + offset) % 3 + 1) as u64);
    sim.partitions = vec![(node(0), node(1)), (node(0), node(2))];
}

/// How many commit records a node has for the group of the key `a`.
fn records(sim: &mut Sim, at: usize) -> usize {
    sim.shards_of(at).map(|it| it.store.ledger().of_group(group_of(slot(b"a"))).count()).sum()
}

/// How many changes of that group it has.
fn changes(sim: &mut Sim, at: usize) -> u64 {
    let replications = sim.shards_of(at).map(|it| it.store.replication());
    replications.map(|it| it.replication_position(group_of(slot(b"a"))).position.seq()).sum()
}

/// Sends each client its requests in one turn, and returns their last replies.
fn together<const N: usize>(sim: &mut Sim, requests: [(TestConn, &str); N]) -> [String; N] {
    requests.iter().for_each(|(client, requests)| sim.send(*client, requests));
    requests.map(|(client, _)| sim.replies(client).rsplit("+QUEUED ").next().unwrap().to_owned())
}

#[test]
fn transactions_on_a_hot_key_share_their_commits_through_any_node() {
    let script = r#"EVAL "return {redis.call('INCR',KEYS[1]), redis.call('INCR',KEYS[2])}" 2 a b"#;
    for (seed, shards) in (0..).zip([1, 2, 4]) {
        let (mut sim, primary) = cluster(seed, shards);
        let requests: [_; 60] =
            std::array::from_fn(|at| (sim.connect_to(at % 3), [COUNT_TWICE, script][at % 2]));
        let mut replies = together(&mut sim, requests);
        let mut expected: [_; 60] = std::array::from_fn(|at| format!("*2 :{0} :{0}", at + 1));
        replies.sort();
        expected.sort();
        assert_eq!(replies, expected);
        let commits = [0, 1, 2].map(|at| atomic_commits(&mut sim, (primary + at) % 3));
        assert!(matches!(commits, [1..=15, 0, 0]), "{commits:?} with {shards} shards");
        sim.recover_and_check_replicas();
    }
}

#[test]
fn no_member_is_answered_before_a_quorum_has_its_batch() {
    let (mut sim, primary) = cluster(0, 2);
    let clients = [(); 4].map(|()| sim.connect_to(primary));
    isolate(&mut sim, primary);
    clients.iter().for_each(|client| sim.send(*client, COUNT_TWICE));
    sim.advance_time(30);
    for client in clients {
        let early = sim.wire_of(client).take(client.conn, usize::MAX);
        assert!(!early.contains(&b'*'), "{}", String::from_utf8_lossy(&early));
    }
    sim.partitions.clear();
    clients.into_iter().for_each(|client| assert!(sim.replies(client).contains("*2 :")));
    assert_eq!(sim.request(clients[0], "MGET a b"), "*2 $1 4 $1 4");
}

#[test]
fn a_commit_takes_two_changes_and_removes_the_earlier_records() {
    for (seed, shards) in (0..).zip([1, 4]) {
        let (mut sim, primary) = cluster(seed, shards);
        let (client, before) = (sim.connect_to(primary), changes(&mut sim, primary));
        for _ in 0..10 {
            sim.request(client, COUNT_TWICE);
            sim.advance_time(BEAT_MS);
            assert_eq!([0, 1, 2].map(|at| records(&mut sim, at)), [1; 3]);
        }
        assert_eq!(changes(&mut sim, primary) - before, 2 * 10);
        sim.advance_time(2 * SETTLED_MS_MAX);
        assert_eq!([0, 1, 2].map(|at| records(&mut sim, at)), [0; 3]);
    }
}

#[test]
fn only_a_group_that_is_not_written_confirms_its_reads_before_the_prepare() {
    for shards in [1, 4] {
        for (unconfirmed, prepared, reply) in [("a", 1, "*3 :8 :1 $-1"), ("c", 0, "*3 :1 :1 $1 7")]
        {
            let (mut sim, primary) = cluster(0, shards);
            let [writer, client] = [(); 2].map(|()| sim.connect_to(primary));
            isolate(&mut sim, primary);
            sim.send(writer, &format!("SET {unconfirmed} 7"));
            sim.advance_time(CONTROL_MS / 5);
            sim.send(client, "MULTI\nINCR a\nINCR b\nGET c\nEXEC");
            sim.advance_time(CONTROL_MS / 2);
            assert_eq!(records(&mut sim, primary), prepared, "{unconfirmed}, {shards} shards");
            sim.partitions.clear();
            assert!(sim.replies(client).ends_with(reply), "{unconfirmed}, {shards} shards");
        }
    }
}

/// The simulation runs every shard that has work, so only single turns can show a missing wake-up.
#[test]
fn a_borrower_comes_back_for_coalesced_changes_or_wakes_their_owner() {
    for is_lent_again in [true, false] {
        let (mut sim, primary) = cluster(0, 4);
        let owner_id = sim.shards_of(primary).next().unwrap().env.routes.shard_of(slot(b"a"));
        let mut clients = (0..20).map(|_| sim.connect_to(primary));
        let client = clients.find(|it| it.shard != usize::from(owner_id)).unwrap();
        let wire = sim.wire_of(client);
        *wire = std::mem::take(wire).with_clock_step(0);
        // A shard's very first pipeline goes by message.
        sim.request(client, "SET a 0\nSET a 0");
        sim.advance_time(BEAT_MS);
        sim.run_until("an idle primary", |sim| {
            let mut turns = sim.nodes[primary].iter().flat_map(|node| &node.shards.turns);
            turns.all(|turn| !turn.has_work() && turn.wire.events.is_empty())
        });
        sim.send(client, &"INCR a\n".repeat(COALESCE_CHANGES_MIN as usize));
        let turns = &mut sim.nodes[primary].as_mut().unwrap().shards.turns;
        let [owner, borrower] = turns.get_disjoint_mut([owner_id.into(), client.shard]).unwrap();

        owner.lend_store();
        borrower.turn();
        assert!(owner.shard.reclaim_store());
        assert!(!owner.shard.store.replication().changed.is_empty() && borrower.has_work());

        _ = owner.shard.env.mailboxes.take_nudges(owner_id);
        if is_lent_again {
            owner.lend_store();
        }
        borrower.turn();
        assert!(owner.shard.reclaim_store());
        assert_eq!(owner.shard.store.replication().changed.is_empty(), is_lent_again);
        assert!(is_lent_again || !owner.shard.env.mailboxes.take_nudges(owner_id).is_empty());
        assert!(sim.replies(client).ends_with(&format!(":{COALESCE_CHANGES_MIN}")));
        sim.recover_and_check_replicas();
    }
}

#[test]
fn a_member_keeps_its_database_and_its_protocol() {
    let (mut sim, primary) = cluster(0, 1);
    let [plain, selected, resp3] = [(); 3].map(|()| sim.connect_to(primary));
    sim.request(selected, "SELECT 1");
    sim.request(resp3, "HELLO 3");
    let script = r#"EVAL "redis.call('INCR','a') return redis.call('GET','c')" 2 a b"#;
    let requests = [(selected, COUNT_TWICE), (resp3, script), (plain, script)];
    assert_eq!(together(&mut sim, requests), ["*2 :1 :1", "_", "$-1"]);
    assert_eq!(atomic_commits(&mut sim, primary), 1);
    assert_eq!(sim.request(plain, "MGET a b"), "*2 $1 2 $-1");
}

#[test]
fn a_member_that_needs_all_keys_makes_each_run_alone_and_once() {
    let (mut sim, primary) = cluster(0, 1);
    let [first, second, third] = [(); 3].map(|()| sim.connect_to(primary));
    sim.request(second, "SELECT 1");
    let flush = r#"EVAL "return redis.call('FLUSHDB')" 2 a b"#;
    let mut replies =
        together(&mut sim, [(first, COUNT_TWICE), (second, flush), (third, COUNT_TWICE)]);
    replies.sort();
    assert_eq!(replies, ["*2 :1 :1", "*2 :2 :2", "+OK"]);
    assert_eq!(sim.request(first, "MGET a b"), "*2 $1 2 $1 2");
}

#[test]
fn a_watcher_notices_the_writes_of_a_batch() {
    let (mut sim, primary) = cluster(0, 1);
    let [first, second, watcher] = [(); 3].map(|()| sim.connect_to(primary));
    sim.request(watcher, "WATCH a");
    let replies = together(&mut sim, [first, second, watcher].map(|it| (it, COUNT_TWICE)));
    // It runs before the batch or fails.
    assert!(["*2 :1 :1", "*-1"].contains(&&*replies[2]), "{replies:?}");
}

fn push_and_pop_beside_a_blocked_client() {
    let (mut sim, primary) = cluster(0, 1);
    let [blocked, pusher, popper] = [(); 3].map(|()| sim.connect_to(primary));
    sim.send(blocked, "BLPOP c 1");
    sim.advance_time(100);
    let (push, pop) = ("MULTI\nINCR a\nRPUSH c x\nEXEC", "MULTI\nINCR a\nLPOP c\nEXEC");
    assert_eq!(together(&mut sim, [(pusher, push), (popper, pop)]), ["*2 :1 :1", "*2 :2 $-1"]);
    assert_eq!(sim.replies(blocked), "*2 $1 c $1 x");
    assert_eq!(atomic_commits(&mut sim, primary), 1);
}

#[test]
fn a_blocked_client_is_served_before_the_next_member() {
    push_and_pop_beside_a_blocked_client();
    PLANTED.set(Some(Bug::ServingAfterBatch));
    let is_found = catch_unwind(push_and_pop_beside_a_blocked_client).is_err();
    PLANTED.set(None);
    assert!(is_found);
}
