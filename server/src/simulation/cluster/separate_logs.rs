//! What transactions and writes cost on the primary of groups that each have their own log.

use velodrome_ring::cluster::{Change, Primaries};
use velodrome_ring::key_slot;
use velodrome_ring::replication::BEAT_MS;

use super::CONTROL_MS;
use super::shared_log::{COUNT_TWICE, Sim, cluster_with, isolate};
use crate::limits::{COALESCE_CHANGES_MIN, SETTLED_MS_MAX};

pub(super) fn with_separate_logs(seed: u64, shards: usize) -> (Sim, usize) {
    cluster_with(seed, shards, |sim| {
        sim.commit(Change::Primaries(Primaries::Together));
        sim.serve_only(&["a", "b", "c"].map(String::from));
    })
}

/// How many commit records a node has for the group of the key `a`.
fn records(sim: &mut Sim, at: usize) -> usize {
    sim.shards_of(at).map(|it| it.store.ledger().of_group(key_slot(b"a").group()).count()).sum()
}

/// How many changes of that group it has.
fn changes(sim: &mut Sim, at: usize) -> u64 {
    let replications = sim.shards_of(at).map(|it| it.store.replication());
    replications.map(|it| it.replication_position(key_slot(b"a").group()).position.seq()).sum()
}

#[test]
fn a_commit_takes_two_changes_and_removes_the_earlier_records() {
    for (seed, shards) in (0..).zip([1, 4]) {
        let (mut sim, primary) = with_separate_logs(seed, shards);
        let client = sim.connect_to(primary);
        let before = changes(&mut sim, primary);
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
            let (mut sim, primary) = with_separate_logs(0, shards);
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
        let (mut sim, primary) = with_separate_logs(0, 4);
        let owner_id = sim.shards_of(primary).next().unwrap().env.routes.shard_of(key_slot(b"a"));
        let mut clients = (0..20).map(|_| sim.connect_to(primary));
        let client = clients.find(|it| it.shard != owner_id.index()).unwrap();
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
        let [owner, borrower] = turns.get_disjoint_mut([owner_id.index(), client.shard]).unwrap();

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
