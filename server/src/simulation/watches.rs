//! `WATCH` has a place in the serial order, like a read.

use velodrome_net::{Chunk, ConnId, Event};
use velodrome_transactions::{LockSet, Mode};

use super::node::{Shards, SimConfig};
use crate::mail::batch::Scope;
use crate::session::Profile;

/// Otherwise an earlier script could still write the key, and abort a transaction that has seen it run.
#[test]
fn an_earlier_transaction_is_too_late_for_a_key_that_has_been_watched() {
    let turn = &mut Shards::new(1, &SimConfig { shards: 1, ..SimConfig::default() }).turns[0];
    let conn = ConnId::new(1, 0);
    let earlier = turn.shard.env.mail.order.advance();
    turn.wire.open(conn);
    turn.shard.worker.open(&turn.shard.env, conn, Profile::default(), Scope::Cluster);
    turn.wire.events.push_back(Event::Received { conn, bytes: Chunk::copied(b"WATCH k\r\n") });
    turn.turn();
    assert_eq!(turn.wire.take(conn, usize::MAX), b"+OK\r\n");

    let locks = &turn.shard.store.participants().locks;
    let slot = velodrome_ring::key_slot(b"k");
    let is_late = |mode| locks.is_late(&LockSet::one(slot, mode), earlier, u64::MAX, earlier);
    assert!(is_late(Mode::Exclusive) && !is_late(Mode::Shared));
}
