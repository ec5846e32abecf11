//! A machine with one CPU for each shard. Each has a virtual clock, which its work advances by
//! fixed costs, and the one that is furthest behind goes next.

use std::collections::VecDeque;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use velodrome_ids::ShardId;
use velodrome_net::{Chunk, ConnId, Event};

use super::instructions::uncounted;
use super::settings::{AofCpu, Setting, has_last_reply};
use crate::limits::{RECLAIM_SPIN_NS_MAX, SPIN_US_MAX};
use crate::mail::batch::Scope;
use crate::node::turn::Turn;
use crate::session::Profile;
use crate::simulation::node::Shards;
use crate::simulation::wire::SimulatedWire;

/// What the kernel takes to receive one pipeline and send its replies.
const SOCKET_NS: u64 = 5_000;
/// A command, or a call of a script, with its cache misses.
const COMMAND_NS: u64 = 400;
/// What forwarding adds to a request.
const FORWARD_NS: u64 = 200;
const POLL_NS: u64 = 800;
const WAKE_UP_NS: u64 = 12_000;
const LOAN_NS: u64 = 300;
/// What the receiver pays for a batch, and for each message in it that is no request.
const BATCH_NS: u64 = 300;
const MESSAGE_NS: u64 = 1_000;
const STEPS_MAX: u64 = 20_000_000;

/// Closed-loop clients, spread evenly over the shards.
pub(super) struct Load<F> {
    pub(super) clients: usize,
    /// The time between a reply and the client's next request.
    pub(super) pause_ns: u64,
    /// Whether the shards lend their stores.
    pub(super) lends: bool,
    /// Makes a pipeline of commands.
    pub(super) pipeline: F,
}

/// What the shards have done beyond serving their own clients.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) pipelines: u64,
    /// How often a shard was woken by another.
    pub(super) wake_ups: u64,
    pub(super) batches: u64,
    /// Writes to the counter of `Mailboxes`, whose cache line all shards share.
    pub(super) draws: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// In the kernel, which it leaves at once if it has work. It spins until the time given.
    Polling {
        has_work: bool,
        spins_until_ns: u64,
    },
    Woken,
    /// Its store is on loan. It has waited since the time given.
    Recalling(u64),
    Received,
    Executed,
    Sent,
}

struct Cpu {
    turn: Turn<SimulatedWire>,
    phase: Phase,
    /// When it takes its next step; `None` while it sleeps.
    next_ns: Option<u64>,
    clients: Vec<ConnId>,
    /// The clients that will send, and when.
    arrivals: VecDeque<(u64, ConnId)>,
    /// The duration of its work so far.
    work_ns: u64,
}

pub(super) struct Machine<F> {
    cpus: Vec<Cpu>,
    aof: Option<AofCpu>,
    load: Load<F>,
    rng: SmallRng,
    now_ns: u64,
    counts: Counts,
}

impl<F: Fn(&mut SmallRng) -> Vec<String>> Machine<F> {
    pub(super) fn new(shards: usize, load: Load<F>) -> Self {
        Self::with_setting(shards, load, Setting::Default)
    }

    pub(super) fn with_setting(shards: usize, load: Load<F>, setting: Setting) -> Self {
        let mut turns = Shards::new(1, &setting.sim_config(shards)).turns;
        for turn in &mut turns {
            turn.wire = SimulatedWire::new(1);
            turn.shard.env.set_client_memory_max(1 << 40);
        }
        let client = |number: usize| (number % shards, ConnId::new(1, (number / shards) as u32));
        let clients: Vec<_> = (0..load.clients).map(client).collect();
        for &(id, conn) in &clients {
            let Turn { wire, shard, .. } = &mut turns[id];
            wire.open(conn);
            shard.worker.open(&shard.env, conn, Profile::default(), Scope::Cluster);
        }
        let aof = setting.apply(&mut turns, &clients);
        let cpu = |(id, turn)| {
            let clients: Vec<_> = clients.iter().filter(|it| it.0 == id).map(|it| it.1).collect();
            let arrivals = clients.iter().map(|conn| (load.pause_ns, *conn)).collect();
            let mut cpu =
                Cpu { turn, phase: Phase::Woken, next_ns: Some(0), clients, arrivals, work_ns: 0 };
            // Applying the setting takes no time.
            cpu.new_work_ns();
            cpu
        };
        let cpus = turns.into_iter().enumerate().map(cpu).collect();
        let rng = SmallRng::seed_from_u64(1);
        Self { cpus, aof, load, rng, now_ns: 0, counts: Counts::default() }
    }

    /// Runs until this many pipelines have their replies.
    pub(super) fn run(&mut self, pipelines: u64) -> Counts {
        let batches = self.batches();
        let number = self.draw_number();
        self.counts = Counts::default();
        for _ in 0..STEPS_MAX {
            if self.counts.pipelines >= pipelines {
                return Counts {
                    batches: self.batches() - batches,
                    draws: self.draw_number() - number - 1,
                    ..self.counts
                };
            }
            let due = self.cpus.iter().zip(0..).filter_map(|(cpu, id)| Some((cpu.due_ns()?, id)));
            let due = uncounted(|| due.min());
            if self.aof.as_ref().is_some_and(|aof| due.is_none_or(|it| aof.due_ns() <= it.0)) {
                self.step_aof();
                continue;
            }
            let (due_ns, id) = due.expect("a client waits, but all shards sleep");
            self.now_ns = self.now_ns.max(due_ns);
            if self.step(id) {
                uncounted(|| self.wake_others());
            }
        }
        panic!("the load does not end: {:?}", self.counts);
    }

    fn draw_number(&self) -> u64 {
        self.cpus[0].turn.shard.env.mailboxes.draw_number()
    }

    fn batches(&self) -> u64 {
        self.cpus.iter().map(|cpu| cpu.turn.endpoint().received.batches).sum()
    }

    /// Lets a shard do the next phase of its turn. Returns whether it may have woken others.
    fn step(&mut self, id: usize) -> bool {
        let now_ns = self.now_ns;
        let cpu = &mut self.cpus[id];
        let mut answered = Vec::new();
        cpu.turn.wire.set_time(now_ns, false);
        let (phase, duration_ns) = match cpu.phase {
            Phase::Polling { .. } if cpu.next_ns.is_none() => (Phase::Woken, WAKE_UP_NS),
            Phase::Polling { has_work: false, .. } if !cpu.is_signalled(now_ns) => {
                cpu.next_ns = None;
                return false;
            }
            Phase::Polling { .. } | Phase::Woken | Phase::Recalling(_) => {
                if !cpu.turn.shard.reclaim_store() {
                    (cpu.phase, cpu.next_ns) = (Phase::Recalling(now_ns), None);
                    return false;
                }
                uncounted(|| cpu.take_requests(now_ns, || (self.load.pipeline)(&mut self.rng)));
                cpu.turn.receive();
                (Phase::Received, cpu.new_work_ns())
            }
            Phase::Received => {
                cpu.turn.execute();
                let loans = cpu.turn.shard.loans.count() as u64;
                (Phase::Executed, cpu.new_work_ns() + loans * LOAN_NS)
            }
            Phase::Executed => {
                cpu.turn.send();
                (Phase::Sent, cpu.new_work_ns())
            }
            Phase::Sent => {
                let has_work = cpu.turn.has_work();
                let spins = cpu.turn.shard.awaits_other_shards();
                if self.load.lends {
                    cpu.turn.lend_store();
                }
                answered = uncounted(|| cpu.take_replies());
                let duration_ns = POLL_NS + answered.len() as u64 * SOCKET_NS;
                let spins_until_ns = now_ns + duration_ns + u64::from(spins) * SPIN_US_MAX * 1000;
                (Phase::Polling { has_work, spins_until_ns }, duration_ns)
            }
        };
        (cpu.phase, cpu.next_ns) = (phase, Some(now_ns + duration_ns));
        self.continue_clients(id, answered);
        phase != Phase::Woken
    }

    /// Runs the AOF thread. Its wake-ups are not counted, because they cost the shards nothing.
    fn step_aof(&mut self) {
        let aof = self.aof.as_mut().expect("the AOF is on");
        self.now_ns = self.now_ns.max(aof.due_ns());
        for id in aof.step(self.now_ns, self.cpus.len()) {
            let cpu = &mut self.cpus[id];
            cpu.turn.wire.events.push_back(Event::Mailbox);
            if cpu.next_ns.is_none() && matches!(cpu.phase, Phase::Polling { .. }) {
                (cpu.phase, cpu.next_ns) = (Phase::Woken, Some(self.now_ns + WAKE_UP_NS));
            }
        }
    }

    /// Schedules the next pipelines of a shard's clients that have all their replies.
    fn continue_clients(&mut self, id: usize, answered: Vec<ConnId>) {
        for (number, conn) in (1..).zip(answered) {
            let ready_ns = self.now_ns + number * SOCKET_NS;
            self.cpus[id].arrivals.push_back((ready_ns + self.load.pause_ns, conn));
            self.counts.pipelines += 1;
        }
    }

    fn wake_others(&mut self) {
        let now_ns = self.now_ns;
        for (id, cpu) in ShardId::all(self.cpus.len())
            .zip(&mut self.cpus)
            .filter(|(_, cpu)| cpu.next_ns.is_none())
        {
            let spins_until_ns = match cpu.phase {
                Phase::Polling { spins_until_ns, .. } if cpu.turn.endpoint().has_work() => {
                    spins_until_ns
                }
                Phase::Recalling(since_ns) if cpu.turn.shard.loans.is_back(id) => {
                    since_ns + RECLAIM_SPIN_NS_MAX
                }
                _ => continue,
            };
            let sleeps = now_ns > spins_until_ns;
            self.counts.wake_ups += u64::from(sleeps);
            (cpu.phase, cpu.next_ns) =
                (Phase::Woken, Some(now_ns + if sleeps { WAKE_UP_NS } else { 0 }));
        }
    }
}

impl Cpu {
    fn due_ns(&self) -> Option<u64> {
        let wakes_for_input = matches!(self.phase, Phase::Polling { .. });
        self.next_ns.or(self.arrivals.front().filter(|_| wakes_for_input).map(|(at_ns, _)| *at_ns))
    }

    fn is_signalled(&self, now_ns: u64) -> bool {
        self.turn.endpoint().has_work()
            || !self.turn.wire.events.is_empty()
            || self.arrivals.front().is_some_and(|it| it.0 <= now_ns)
    }

    /// Receives the pipelines that have arrived. Each ends with a mark, to recognise its last
    /// reply.
    fn take_requests(&mut self, now_ns: u64, mut pipeline: impl FnMut() -> Vec<String>) {
        while let Some((_, conn)) = self.arrivals.pop_front_if(|(at_ns, _)| *at_ns <= now_ns) {
            let text = pipeline().join("\r\n") + "\r\nPING\r\n";
            let bytes = Chunk::copied(text.as_bytes());
            self.turn.wire.events.push_back(Event::Received { conn, bytes });
        }
    }

    /// Returns the clients that have all their replies now.
    fn take_replies(&mut self) -> Vec<ConnId> {
        let is_answered = |conn: &ConnId| has_last_reply(&self.turn.wire.take(*conn, usize::MAX));
        self.clients.iter().copied().filter(is_answered).collect()
    }

    /// The duration of what the shard has done since the last call.
    fn new_work_ns(&mut self) -> u64 {
        let received = self.turn.endpoint().received;
        let work_ns = uncounted(|| self.turn.shard.env.metrics.calls.sum()) * COMMAND_NS
            + received.batches * BATCH_NS
            + received.requests * FORWARD_NS
            + received.messages * MESSAGE_NS;
        work_ns - std::mem::replace(&mut self.work_ns, work_ns)
    }
}
