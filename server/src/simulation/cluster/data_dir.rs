//! A node's append-only log through its restarts, with `appendfsync always`.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use velodrome_config::FsyncPolicy;
use velodrome_ids::{Slot, SlotRange};
use velodrome_net::Event as WireEvent;
use velodrome_ring::cluster::core_in_order;
use velodrome_storage::recovery::{FrameChunk, recover};
use velodrome_storage::writer::Writer;

use crate::durability::aof::threads::AofThreads;
use crate::node::replay::{NodeUsage, Replay, ReplayEvent, ReplayInput};
use crate::node::turn::Turn;
use crate::simulation::disk::SimulatedDisk;
use crate::simulation::node::Shards;

/// Files are small, because recovery reads all that is preallocated.
const FILE_BYTES_MAX: u64 = 16 << 10;

#[derive(Default)]
pub(super) struct DataDir {
    /// What earlier incarnations have written.
    chunks: Vec<Arc<FrameChunk>>,
    current: Option<(SimulatedDisk, AofThreads<SimulatedDisk>)>,
}

impl DataDir {
    /// Loads the data into a node, and begins its log.
    pub(super) fn open(&mut self, shards: &mut Shards) {
        self.close(0);
        let count = shards.turns.len() as u16;
        let env = &shards.turns[0].shard.env;
        let usage = Arc::new(NodeUsage::new(&env.node_state, env.config.max_items));
        let mut replays = Vec::new();
        for Turn { shard, .. } in &mut shards.turns {
            let (sender, events) = sync_channel(self.chunks.len() + 1);
            let chunks = self.chunks.iter().cloned().map(ReplayEvent::Chunk);
            for event in chunks.chain([ReplayEvent::End { is_intact: true }]) {
                assert!(sender.send(event).is_ok());
            }
            // A change of any setting applies these too.
            (shard.env.config.appendonly, shard.env.config.appendfsync) =
                (true, FsyncPolicy::Always);
            let id = shard.env.id;
            let now_ms = shard.env.ctx.now_ms;
            let engine = shard.store.engine_mut();
            engine.set_replica(SlotRange::ALL, true, now_ms);
            let owns_slot = Box::new(move |slot: Slot| core_in_order(slot.group(), count) == id);
            let input = ReplayInput { events, usage: Arc::clone(&usage) };
            let mut replay = Replay::begin(engine, &shard.env, input, owns_slot, true);
            let step = |_| replay.step(engine, now_ms).expect("the data fitted before the restart");
            let positions = (0..=self.chunks.len()).find_map(step);
            shard.store.replication_mut().recovered = positions.expect("the log has ended");
            replays.push(replay);
        }
        for (Turn { shard, .. }, replay) in shards.turns.iter_mut().zip(replays) {
            let finished =
                replay.finish(shard.store.engine_mut(), &shard.env, shard.env.ctx.now_ms);
            finished.expect("the data fitted before the restart");
        }
        let aof = shards.turns[0].shard.env.node_state.aof.clone().expect("the log is on");
        let disk = SimulatedDisk::default();
        let thread = AofThreads::new(aof, Writer::new(disk.clone(), 1, 1, FILE_BYTES_MAX), || 0);
        self.current = Some((disk, thread));
    }

    /// Writes and syncs a frame, and wakes the shards whose changes have become durable.
    pub(super) fn write_frame(&mut self, shards: &mut Shards) {
        let (_, thread) = self.current.as_mut().expect("the node is running");
        thread.work().expect("the disk works");
        for turn in shards.turns.iter_mut().filter(|it| it.shard.env.log.is_aof_due()) {
            turn.wire.events.push_back(WireEvent::Mailbox);
        }
    }

    /// Ends an incarnation, and loses the last chunks of the log as a disk without fsync would.
    pub(super) fn close(&mut self, lost_chunks: usize) {
        if let Some((disk, _)) = self.current.take() {
            let recovered = recover(&disk, &mut |chunk, _| {
                self.chunks.push(Arc::new(chunk));
                Ok(())
            });
            assert!(recovered.expect("the disk works").damage.is_none());
        }
        self.chunks.truncate(self.chunks.len().saturating_sub(lost_chunks));
    }
}
