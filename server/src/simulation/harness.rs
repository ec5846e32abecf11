//! One shard and its connections, driven step by step by a test.

use velodrome_net::{Chunk, ConnId, Event};

use super::actor::{Actor, Argv, Reply};
use super::node::{Node, SimConfig};
use super::wire::SimulatedWire;
use crate::mail::batch::Scope;
use crate::node::turn::Turn;
use crate::session::Profile;
use crate::session::wire::Wire;
use crate::shard::Shard;

/// An actor that does nothing: the test sends the requests itself.
struct NoopActor;

impl Actor for NoopActor {
    fn next_requests(&mut self, _: &mut rand::rngs::SmallRng, _: u64) -> Option<Vec<Argv>> {
        None
    }

    fn on_reply(&mut self, _: Reply, _: u64) {}

    fn on_disconnect(&mut self, _: u64) {}

    fn has_all_replies(&self) -> bool {
        true
    }
}

/// A single shard driven directly by a test.
pub(super) struct ShardHarness(Turn<SimulatedWire>);

impl ShardHarness {
    /// The only shard of a node.
    pub(super) fn new(sim_config: SimConfig) -> Self {
        let mut node = Node::<NoopActor>::new(1, SimConfig { shards: 1, ..sim_config });
        Self(node.turns.remove(0))
    }

    /// The same, with a clock that advances whenever it is read, so that time slices end.
    pub(super) fn with_clock_step(mut self, step_ns: u64) -> Self {
        self.0.wire = std::mem::take(&mut self.0.wire).with_clock_step(step_ns);
        self
    }

    pub(super) fn shard(&mut self) -> &mut Shard {
        &mut self.0.shard
    }

    pub(super) fn open(&mut self, conn_index: u32) -> ConnId {
        self.open_as(conn_index, Profile::default())
    }

    pub(super) fn open_as(&mut self, conn_index: u32, profile: Profile) -> ConnId {
        let conn = ConnId::new(1, conn_index);
        self.0.wire.open(conn);
        let shard = &mut self.0.shard;
        shard.worker.open(&shard.env, conn, profile, Scope::Cluster);
        conn
    }

    pub(super) fn send(&mut self, conn: ConnId, bytes: &[u8]) {
        let bytes = Chunk::copied(bytes);
        self.0.wire.events.push_back(Event::Received { conn, bytes });
    }

    pub(super) fn turn(&mut self) {
        self.0.turn();
    }

    pub(super) fn tick(&mut self) {
        self.0.shard.tick(&mut self.0.wire);
    }

    /// Advances the clock.
    pub(super) fn advance_time(&mut self, ms: u64) {
        let now_ns = self.0.wire.now_ns() + ms * 1_000_000;
        self.0.wire.set_time(now_ns, false);
        self.0.shard.env.ctx.now_ms += ms;
    }

    /// The replies that a client has not read.
    pub(super) fn replies(&mut self, conn: ConnId) -> &mut Vec<u8> {
        self.0.wire.output(conn).expect("the connection is open")
    }

    /// Whether the shard reads from this client.
    pub(super) fn is_reading(&self, conn: ConnId) -> bool {
        self.0.wire.is_reading(conn)
    }

    /// Reports closed connections to the shard and returns their number.
    pub(super) fn reap(&mut self, conns: &[ConnId]) -> usize {
        let closed: Vec<ConnId> =
            conns.iter().copied().filter(|it| self.0.wire.reap(*it)).collect();
        closed.iter().for_each(|conn| self.0.shard.closed(*conn));
        closed.len()
    }
}
