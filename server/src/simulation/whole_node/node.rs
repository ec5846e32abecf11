//! One process of a node. Dropping it is a crash.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use tokio::sync::oneshot;
use velodrome_config::Config;
use velodrome_control::ControlHandle;
use velodrome_control::platform::Platform;
use velodrome_control::simulation::{Process, World};
use velodrome_ids::{GroupId, ShardId};
use velodrome_net::ConnId;
use velodrome_process::failure::Failure;
use velodrome_ring::cluster::Cluster;
use velodrome_ring::replication::Member;
use velodrome_tuning::{Host, Plan};

use super::machine::{SimulatedMachine, Threads};
use crate::mail::batch::Scope;
use crate::node::context::{NodeContext, Setup, StoredState};
use crate::node::lifecycle::{self, Restart};
use crate::node::turn::Turn;
use crate::session::Profile;
use crate::shard::node_state::NodeState;
use crate::simulation::cluster::{Items, items};
use crate::simulation::disk::SimulatedDisk;
use crate::simulation::node::{Siblings, turn_with_loans};
use crate::simulation::wire::SimulatedWire;

/// The turns that a busy shard runs in one step.
const TURNS_PER_STEP_MAX: usize = 6;

/// A small machine, of which nothing else is known.
static HARDWARE: LazyLock<Host> = LazyLock::new(|| Host {
    memory_bytes: Some(256 << 20),
    ..Host::read("/nonexistent".as_ref(), None)
});

pub(super) type Exit = Result<Option<Restart>, Failure>;

pub(super) struct Node {
    pub(super) process: Rc<Process>,
    context: Arc<NodeContext>,
    threads: Rc<RefCell<Threads>>,
    /// The shards that have not stopped.
    running: Vec<usize>,
    exit: oneshot::Receiver<Exit>,
    rng: SmallRng,
}

impl Node {
    /// Starts a node on the machine of its peer port.
    pub(super) fn start(
        world: &World,
        config: Config,
        disk: SimulatedDisk,
        new_name: Option<String>,
    ) -> Node {
        let process = world.start_process(config.peer_port());
        let shards = config.shards.expect("it is drawn");
        let setup = Setup {
            config,
            config_file: String::new(),
            platform: process.host().clone(),
            host: HARDWARE.clone(),
            plan: Plan {
                shard_cpus: (0..shards).collect(),
                control_cpu: 0,
                shared: true,
                pinned: false,
                notes: Vec::new(),
            },
            http_threads: 0,
            new_name,
            stored: StoredState::default(),
        };
        let context = Arc::new(process.enter(|| NodeContext::new(setup)).expect("valid settings"));
        let threads = Rc::<RefCell<Threads>>::default();
        let mut machine = SimulatedMachine {
            context: context.clone(),
            host: process.host().clone(),
            disk,
            threads: threads.clone(),
            loading: Vec::new(),
            replays: Vec::new(),
        };
        let exit = process
            .spawn(async move { lifecycle::run(&machine.context.clone(), &mut machine).await });
        let rng = SmallRng::seed_from_u64(world.draw(0..u64::MAX));
        Node { process, context, threads, running: (0..shards).collect(), exit, rng }
    }

    /// Runs the shards' turns that are due. Returns the outcome if the process has ended.
    pub(super) fn step(&mut self) -> Option<Exit> {
        let (process, threads) = (self.process.clone(), self.threads.clone());
        let turns = &mut threads.borrow_mut().turns;
        if !process.is_paused() && !turns.is_empty() {
            process.enter(|| self.run_turns(turns));
        }
        self.exit.try_recv().ok()
    }

    fn run_turns(&mut self, turns: &mut Vec<Turn<SimulatedWire>>) {
        let host = self.process.host();
        for Turn { wire, .. } in turns.iter_mut() {
            wire.set_clocks(host.boot_ns(), host.wall_ms());
            wire.receive_from_links();
            wire.report_sent();
        }
        // The threads of the files and of the stop wake the shards through their drivers.
        let state = self.state();
        let mut are_woken =
            state.is_stopping() || state.snapshots.as_ref().is_some_and(|it| it.is_running());
        for _ in 0..TURNS_PER_STEP_MAX {
            self.running.retain(|&at| {
                let has_stopped = turns[at].stopped();
                if has_stopped {
                    turns[at].finish();
                }
                !has_stopped
            });
            self.running.shuffle(&mut self.rng);
            let mut is_idle = true;
            for &at in &self.running {
                let turn = &turns[at];
                if are_woken
                    || !turn.wire.events.is_empty()
                    || turn.has_work()
                    || turn.shard.env.log.is_aof_due()
                {
                    turn_with_loans(turns, at, (Siblings::Busy, &mut self.rng));
                    is_idle = false;
                }
            }
            are_woken = false;
            if is_idle {
                break;
            }
        }
        turns.iter_mut().for_each(|turn| turn.wire.send_to_links());
        if self.running.is_empty() {
            turns.clear();
        }
    }

    /// Opens a client's connection, if the node listens. Returns it with its shard.
    pub(super) fn accept(&self, world: &World) -> Option<(usize, ConnId)> {
        let state = self.state();
        if state.drain.is_closing() || self.context.mailboxes.stopping() {
            return None;
        }
        let at = world.draw(0..state.shard_count() as u64) as usize;
        let mut threads = self.threads.borrow_mut();
        let Turn { shard, wire, .. } = threads.turns.get_mut(at)?;
        let conn = wire.open_next();
        state.connections.add(ShardId::from_index(at), 1);
        shard.worker.open(&shard.env, conn, Profile::default(), Scope::Cluster);
        Some((at, conn))
    }

    /// Calls a function with a shard's driver, unless the shard has stopped.
    pub(super) fn with_wire<T>(
        &self,
        shard: usize,
        call: impl FnOnce(&mut SimulatedWire) -> T,
    ) -> Option<T> {
        self.threads.borrow_mut().turns.get_mut(shard).map(|turn| call(&mut turn.wire))
    }

    pub(super) fn state(&self) -> &NodeState {
        &self.context.node_state
    }

    pub(super) fn name(&self) -> &str {
        &self.state().name
    }

    /// What it was started with.
    pub(super) fn config(&self) -> &Config {
        &self.context.config
    }

    /// `None` until the control thread runs.
    pub(super) fn control(&self) -> Option<ControlHandle> {
        self.threads.borrow().control.clone()
    }

    pub(super) fn member(&self) -> Option<Member> {
        self.control()?.member()
    }

    pub(super) fn membership_state(&self) -> &'static str {
        self.control().map_or("Loading", |it| it.membership_state())
    }

    pub(super) fn raft_term(&self) -> u64 {
        self.control().and_then(|it| it.raft_term()).expect("Raft runs")
    }

    pub(super) fn waits_for(&self) -> Option<String> {
        self.control()?.waits_for()
    }

    /// The state of the cluster by which its first shard routes.
    pub(super) fn cluster(&self) -> Option<Arc<Cluster>> {
        self.threads.borrow().turns.first()?.shard.env.routes.cluster.clone()
    }

    /// What `/ready` answers.
    pub(super) fn is_ready(&self) -> bool {
        self.state().is_ready(self.config())
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.process.host().is_stop_requested()
    }

    /// Whether a transaction has its locks here, and waits for its records to reach a quorum.
    pub(super) fn has_prepared_transaction(&self) -> bool {
        self.threads.borrow_mut().turns.iter_mut().any(|turn| {
            !turn.shard.store.participants().ids(|_, it| it.prepared.is_some()).is_empty()
        })
    }

    /// The state of its replica of a group that has its own log, and of the transactions in that store.
    pub(super) fn describe_replica(&self, group: GroupId) -> String {
        let turns = &mut self.threads.borrow_mut().turns;
        let described = turns.iter_mut().find_map(|turn| {
            let transactions = turn.shard.store.participants().ids(|_, _| true).len();
            let replica = turn.shard.store.replication().replica(group)?;
            Some(format!("{transactions} transactions, {replica:?}"))
        });
        described.unwrap_or_default()
    }

    /// The items of all its replicas.
    pub(super) fn items(&self) -> Items {
        items(&mut self.threads.borrow_mut().turns)
    }
}
