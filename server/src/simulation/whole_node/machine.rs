//! The simulated machine of one process.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use velodrome_control::ControlHandle;
use velodrome_control::simulation::Host;
use velodrome_http::Http;
use velodrome_ids::ShardId;
use velodrome_process::failure::Failure;

use crate::node::context::NodeContext;
use crate::node::lifecycle::Machine;
use crate::node::replay::ReplayInput;
use crate::node::turn::Turn;
use crate::node::{dataset, loading};
use crate::simulation::disk::SimulatedDisk;
use crate::simulation::wire::SimulatedWire;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What a real machine would run on threads. `Node::step` runs it.
#[derive(Default)]
pub(super) struct Threads {
    /// Empty before the shards start, and after they have stopped.
    pub(super) turns: Vec<Turn<SimulatedWire>>,
    pub(super) control: Option<ControlHandle>,
}

pub(super) struct SimulatedMachine {
    pub(super) context: Arc<NodeContext>,
    pub(super) host: Arc<Host>,
    pub(super) disk: SimulatedDisk,
    pub(super) threads: Rc<RefCell<Threads>>,
    /// The shards until they may serve, and what they have yet to replay.
    pub(super) loading: Vec<Turn<SimulatedWire>>,
    pub(super) replays: Vec<ReplayInput>,
}

impl Machine for SimulatedMachine {
    type Disk = SimulatedDisk;
    type SnapshotDisk = SimulatedDisk;
    /// Files are small, so that they rotate, and because recovery reads all that is preallocated.
    const AOF_FILE_BYTES_MAX: u64 = 64 << 10;
    /// No shard runs before all is read.
    const REPLAY_LEAD_CHUNKS: usize = 1 << 14;

    fn disk(&self) -> Option<SimulatedDisk> {
        Some(self.disk.clone())
    }

    fn snapshot_disk(_: &NodeContext, disk: SimulatedDisk) -> SimulatedDisk {
        disk
    }

    fn find_redis_data(&self, _: bool) -> Result<Option<PathBuf>, Failure> {
        Ok(None)
    }

    fn start_shards(
        &mut self,
        control: Option<ControlHandle>,
        replays: Vec<ReplayInput>,
    ) -> Result<(), Failure> {
        for id in ShardId::all(self.context.node_state.shard_count()) {
            let engine = dataset::engine(id, &self.context).map_err(|error| error.to_string())?;
            let wire = SimulatedWire::new(1);
            self.loading.push(loading::build(&self.context, id, engine, wire, control.clone()));
        }
        self.replays = replays;
        self.threads.borrow_mut().control = control;
        Ok(())
    }

    fn start_http(&mut self) -> Result<Option<Http>, String> {
        Ok(None)
    }

    fn finish_loading(&mut self) -> Result<(), Failure> {
        let mut ended = Vec::new();
        for (Turn { shard, .. }, input) in self.loading.iter_mut().zip(self.replays.drain(..)) {
            let (mut replay, now_ms) = (loading::begin(shard, input)?, shard.env.ctx.now_ms);
            let step = |_| replay.step(shard.store.engine_mut(), now_ms).transpose();
            let positions = (0..Self::REPLAY_LEAD_CHUNKS).find_map(step).expect("all was read")?;
            ended.push((replay, positions));
        }
        for (Turn { shard, .. }, (replay, positions)) in self.loading.iter_mut().zip(ended) {
            loading::end(&self.context, shard, replay, positions)?;
        }
        Ok(())
    }

    fn release_shards(&mut self) {
        self.threads.borrow_mut().turns = std::mem::take(&mut self.loading);
    }

    /// A signal arrives between two steps, and loading takes only one.
    fn is_stop_pending(&mut self) -> bool {
        false
    }

    async fn wait_for_stop(&mut self) -> &'static str {
        while !self.host.is_stop_requested() {
            sleep(POLL_INTERVAL).await;
        }
        "SIGTERM"
    }

    async fn wait_for_shards(&mut self) -> usize {
        while !self.threads.borrow().turns.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
        0
    }
}
