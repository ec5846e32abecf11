//! A shard's event loop. Each turn reads events, runs commands and writes replies.
//!
//! This connects the shard, which has no sockets, to the driver, which has no commands. The thread
//! normally polls the kernel once per turn, and never sleeps while it has work. Tests run the same
//! turns with a simulated [`Wire`].

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use crossbeam_utils::sync::WaitGroup;
use velodrome_control::status::WAITING;
use velodrome_control::{ControlEvent, ControlHandle, ControlRequest, Operation};
use velodrome_engine::trim_spare_mappings;
use velodrome_ids::ShardId;
use velodrome_net::{CloseReason, ConnId, Driver, Event, Wait, mono_ns};
use velodrome_process::clock::Clock;
use velodrome_process::failure::Failure;
use velodrome_process::signals;
use velodrome_protocol::resp::{Proto, SimpleReply};
use velodrome_ring::programs::ProgramEdit;

use crate::admin;
use crate::allocator::lazy_free;
use crate::allocator::survey::ShardHeap;
use crate::durability::positions::LoggedPositions;
use crate::limits::{
    DRAIN_MS_MAX, LAGGING_WAIT_NS_MAX, LINK_HEARTBEAT_MS, LOADING_GRACE_MS, RECLAIM_SPIN_NS_MAX,
    SELF_DELIVERY_ROUNDS_MAX, TICK_MS,
};
use crate::mail::batch::{Message, Scope, Ticket};
use crate::mail::endpoint::Endpoint;
use crate::mail::event::ShardEvent;
use crate::mail::listener_kind::ListenerKind;
use crate::mail::mailbox::Mailboxes;
use crate::node::compression_worker::CompressionWorker;
use crate::node::pacing::{CpuSharing, Spin};
use crate::node::replay::Replay;
use crate::session::Profile;
use crate::session::wire::Wire;
use crate::shard::input::Input;
use crate::shard::store::handover::Alarms;
use crate::shard::worker::clients;
use crate::shard::{Shard, search};

/// How often a shard reads the wall clock, and how long a valid reading may take.
const WALL_CHECK_INTERVAL_NS: u64 = 100_000_000;
const WALL_CHECK_NS_MAX: u64 = 5_000_000;

/// Timer tokens: the periodic tick, and the next expiry or timeout.
const TICK: u64 = 1;
const DUE: u64 = 2;

/// Work that may block, and so runs off the shard's thread.
pub(crate) type BlockingTask = Box<dyn FnOnce() + Send>;

/// One shard with everything that its thread needs.
pub(crate) struct Turn<W> {
    pub(crate) shard: Shard,
    pub(crate) wire: W,
    mailboxes: Arc<Mailboxes>,
    compression: Arc<CompressionWorker>,
    clock: Clock,
    /// When to read the wall clock again.
    wall_due_ns: u64,
    /// The handle to the control thread; `None` on a standalone node.
    pub(crate) control: Option<ControlHandle>,
    /// The queue of the thread for blocking tasks; `None` in a cluster.
    pub(crate) blocking_tasks: Option<Sender<BlockingTask>>,
    inputs: Vec<Input>,
    /// How many connections the last turn has served.
    served_connections: usize,
    endpoint: Endpoint,
    spin: Spin,
    /// `None` in simulations, because defragmentation depends on addresses.
    pub(crate) heap: Option<ShardHeap>,
    /// Connections whose peers have stopped sending. What they have sent still runs.
    half_closed: Vec<(ConnId, CloseReason)>,
    /// Ticks must go on until they are unmapped.
    has_spare_mappings: bool,
    tick_set: bool,
    tick_due: bool,
    due_set_ms: u64,
    has_pending_maintenance: bool,
    /// If this turn admits no writes, because the node is about to stop: the round that it began in.
    quiescence_round: Option<u64>,
    stop_at_ns: Option<u64>,
    /// The node is stopping, and this shard has no more clients.
    is_drained: bool,
}

impl Turn<Driver> {
    /// Replays the shard's data, and waits for the other shards to do so. If that outlasts the grace
    /// period, it also runs turns, so that clients get LOADING errors.
    pub(crate) fn load(
        &mut self,
        replay: &mut Replay,
        replayed: WaitGroup,
    ) -> Result<LoggedPositions, Failure> {
        loop {
            if let Some(positions) =
                replay.step(self.shard.store.engine_mut(), self.clock.now_ms())?
            {
                replayed.wait();
                return Ok(positions);
            }
            if self.loading_grace_left().is_none() {
                self.wire.poll(Wait::Now).map_err(|error| error.to_string())?;
                self.turn();
            }
        }
    }

    /// How much longer clients are kept waiting before they get LOADING errors. `None` once the
    /// node has loaded or the grace period is over.
    fn loading_grace_left(&self) -> Option<Duration> {
        let node_state = &self.shard.env.node_state;
        let left_ms =
            (node_state.started_ms + LOADING_GRACE_MS).checked_sub(self.clock.now_ms())?;
        (node_state.is_replaying() && left_ms > 0).then(|| Duration::from_millis(left_ms))
    }

    /// Runs the shard's event loop until the node stops.
    pub(super) fn run(mut self, sharing: Option<&CpuSharing>) -> io::Result<()> {
        while let Some(timeout) = self.loading_grace_left() {
            // `Machine::release_shards` wakes this thread when all shards have loaded.
            std::thread::park_timeout(timeout);
        }
        self.shard.env.metrics.turn_times.start(self.wire.cpu_ns());
        let has_siblings = self.shard.env.node_state.shard_count() > 1;
        lazy_free::enable();
        while !self.stopped() {
            let has_work = self.has_work();
            let may_spin = self.shard.awaits_other_shards();
            if has_siblings {
                self.lend_store();
            }
            if let Some(sharing) = sharing.filter(|it| it.is_due(self.served_connections)) {
                sharing.take_turns(rustix::thread::sched_getcpu(), mono_ns, std::thread::yield_now);
            }
            if lazy_free::free_step() || has_work {
                self.wire.poll(Wait::Now)?;
            } else if !(may_spin && self.spin_for_work()?) {
                self.sleep(has_siblings)?;
            }
            if has_siblings {
                self.await_store();
            }
            self.turn();
        }
        self.finish();
        Ok(())
    }

    /// Busy-polls for a short time, while the store stays lent. Returns whether work has arrived.
    fn spin_for_work(&mut self) -> io::Result<bool> {
        while self.spin.should_continue(mono_ns()) {
            self.wire.poll(Wait::Now)?;
            if self.wire.has_events() || self.endpoint.has_work() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Waits for an event or a batch.
    #[inline]
    fn sleep(&mut self, has_siblings: bool) -> io::Result<()> {
        let may_sleep = !has_siblings || self.endpoint.announce_sleep();
        let stop_at_ns =
            self.stop_at_ns.map(|it| mono_ns() + it.saturating_sub(self.wire.now_ns()));
        self.wire.poll(if may_sleep { Wait::Until(stop_at_ns) } else { Wait::Now })?;
        self.endpoint.announce_wake_up();
        Ok(())
    }

    /// Takes the store back. A borrower has it for the rest of one turn at most.
    fn await_store(&mut self) {
        if self.shard.reclaim_store() {
            return;
        }
        let parks_ns = mono_ns() + RECLAIM_SPIN_NS_MAX;
        while !self.shard.loans.is_back(self.shard.env.id) && mono_ns() < parks_ns {
            std::hint::spin_loop();
        }
        while !self.shard.reclaim_store() {
            std::thread::park();
        }
    }
}

impl<W: Wire> Turn<W> {
    pub(crate) fn new(
        shard: Shard,
        wire: W,
        compression: Arc<CompressionWorker>,
        clock: Clock,
    ) -> Self {
        let mailboxes = shard.env.mailboxes.clone();
        Self {
            endpoint: Endpoint::new(shard.env.id, mailboxes.clone()),
            shard,
            wire,
            mailboxes,
            compression,
            clock,
            wall_due_ns: 0,
            control: None,
            blocking_tasks: None,
            inputs: Vec::new(),
            served_connections: 0,
            spin: Spin::default(),
            heap: None,
            half_closed: Vec::new(),
            has_spare_mappings: false,
            tick_set: false,
            tick_due: false,
            due_set_ms: u64::MAX,
            has_pending_maintenance: false,
            quiescence_round: None,
            stop_at_ns: None,
            is_drained: false,
        }
    }

    /// Whether the node is stopping and all shards have drained. Until then each keeps running,
    /// because the others may need it for their clients.
    pub(crate) fn stopped(&mut self) -> bool {
        let drain = &self.shard.env.node_state.drain;
        if !self.mailboxes.stopping() {
            if drain.is_closing() {
                self.wire.stop_listening();
            }
            return false;
        }
        if self.stop_at_ns.is_none() {
            let left_ms = drain.time_left().map_or(u64::MAX, |it| it.as_millis() as u64);
            self.stop_at_ns = Some(self.wire.now_ns() + left_ms.min(DRAIN_MS_MAX) * 1_000_000);
            self.wire.stop_listening();
            self.shard.worker.stop(&mut self.wire);
            self.shard.env.streams.end();
            // The next turn tells the other nodes.
            self.has_pending_maintenance = true;
        }
        // Links stay open until the thread exits. A transaction continues even if its client has
        // disconnected, and a script that has gone to its home may yet become one.
        let clients = self.wire.connections() - self.shard.env.links.all.len();
        let is_drained = self.shard.worker.clients().count == 0
            && clients == 0
            && self.shard.awaited() == 0
            && self.shard.worker.transactions().len() == 0
            && self.shard.env.has_flushed_messages()
            && self.endpoint.is_flushed();
        if is_drained && !std::mem::replace(&mut self.is_drained, true) {
            self.mailboxes.drained();
        }
        // The commit of a transaction that has replied may still be in the mailbox.
        self.mailboxes.all_drained() && self.shard.store.participants().is_idle()
            || self.stop_at_ns.is_some_and(|at_ns| self.wire.now_ns() >= at_ns)
    }

    /// Hands over what the last turn has left, once the shard has stopped.
    pub(crate) fn finish(&mut self) {
        self.shard.append_entry();
        self.shard.publish();
    }

    /// Whether work is pending, so that the event loop must not sleep.
    pub(crate) fn has_work(&self) -> bool {
        self.shard.has_work()
            || self.has_pending_maintenance
            || self.endpoint.has_work()
            || self.shard.env.links.has_corked()
    }

    /// Lends the store until the next turn, unless this shard is behind with its work.
    pub(crate) fn lend_store(&mut self) {
        let is_behind = self.has_pending_maintenance
            || self.shard.has_long_work()
            || !self.endpoint.is_flushed()
            || self.shard.env.budget.is_paused()
            || self.stop_at_ns.is_some();
        let alarms = Alarms { due_ms: self.due_set_ms, is_ticking: self.tick_set };
        self.shard.lend_store((!is_behind).then_some(alarms), &mut self.wire);
    }

    #[cfg(test)]
    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Sets whether the batches of the next turns wait for their number until the next send.
    #[cfg(test)]
    pub(crate) fn preempt_sends(&mut self, is_preempted: bool) {
        self.endpoint.is_preempted = is_preempted;
    }

    /// Runs one iteration of the event loop, within its time and output budgets.
    pub(crate) fn turn(&mut self) {
        self.receive();
        self.execute();
        self.send();
    }

    /// The first phase of a turn: takes its events, and runs other shards' requests.
    pub(crate) fn receive(&mut self) {
        self.mailboxes.turns_of(self.shard.env.id).begin();
        let began_ns = self.wire.now_ns();
        if began_ns >= self.wall_due_ns {
            self.shard.env.node_state.pulses.add(self.shard.env.id, 1);
            self.check_wall_clock(began_ns);
        }
        if let Some((to, until_ns)) = self.shard.env.mail.lagging
            && (began_ns >= until_ns || !self.mailboxes.is_lagging(self.shard.env.id, to))
        {
            self.shard.env.mail.lagging = None;
        }
        let snapshots = self.shard.env.node_state.snapshots.as_ref();
        self.quiescence_round = snapshots.and_then(|it| it.quiescence().round());
        self.shard.begin_turn(self.clock.ms_at(began_ns), began_ns, &mut self.wire);
        self.allow_loans();
        self.take_shard_events();
        self.take_driver_events();
        if !self.inputs.is_empty() || self.has_work() || self.shard.needs_horizon() {
            self.receive_batches();
        }
    }

    /// The second phase: runs the requests of this shard's clients.
    pub(crate) fn execute(&mut self) {
        if !self.shard.env.mail.for_stores.is_empty() {
            self.shard.deliver_to_stores();
        }
        self.served_connections = self.shard.serve(&mut self.inputs, &mut self.wire);
        let is_throttled = self.shard.receives_little(&self.wire);
        self.wire.throttle_receives(is_throttled);
    }

    /// The last phase: continues transactions, sends, and does maintenance.
    pub(crate) fn send(&mut self) {
        self.replicate();
        self.settle();
        self.replicate();
        if self.tick_due {
            (self.tick_set, self.tick_due) = (false, false);
            self.shard.tick(&mut self.wire);
            self.has_spare_mappings = self.heap.is_some()
                && trim_spare_mappings(
                    self.shard.env.ctx.now_ms,
                    self.shard.env.client_budget.spare_mappings_bytes_max(),
                );
        }
        self.shard.renew_metrics_if_due();
        self.shard.store.request_memory_if_low(&mut self.shard.env);
        self.send_batches();
        self.close_finished();
        self.end_grace_periods();
        self.run_maintenance();
        self.shard.review_metrics();
        self.answer_quiescence();
        self.end_turn();
    }

    /// Lets the shard borrow stores if it will be able to send its batches, which ends the loans.
    fn allow_loans(&mut self) {
        let may_borrow = self.shard.shares_stores() && self.endpoint.has_room();
        self.shard.loans.allow(may_borrow, self.shard.env.ctx.now_ms);
    }

    /// Detects a step of the wall clock.
    fn check_wall_clock(&mut self, began_ns: u64) {
        let offset_ms = self.wire.wall_ms().wrapping_sub(self.clock.ms_at(began_ns));
        // If the thread was preempted between the two clock reads, the next turn retries.
        if self.wire.now_ns() <= began_ns + WALL_CHECK_NS_MAX {
            self.wall_due_ns = began_ns + WALL_CHECK_INTERVAL_NS;
            self.shard.store.set_wall_offset(&mut self.shard.env, offset_ms.cast_signed());
        }
    }

    /// Processes events from the control thread and other background threads.
    fn take_shard_events(&mut self) {
        while let Some(event) = self.mailboxes.next_event(self.shard.env.id) {
            self.shard.env.metrics.activity += 1;
            match event {
                ShardEvent::Control(ControlEvent::Cluster { cluster, me }) => {
                    if self.shard.loans.has_any() {
                        // They were borrowed under the previous state.
                        self.post_batches();
                    }
                    // Requests that have waited for the cluster must meet its users.
                    self.shard.worker.sync_users(&mut self.shard.env, &mut self.wire);
                    admin::adopt_settings(&mut self.shard, &cluster);
                    self.shard.adopt_cluster(cluster, me);
                    self.shard.follow_colocation();
                    self.shard.worker.announce_topology(&self.shard.env, &mut self.wire);
                    self.shard.store.limit_writes(&self.shard.env);
                }
                ShardEvent::Control(ControlEvent::Contact { at_ns, seals }) => {
                    self.shard.env.record_contact(self.clock.ms_at(at_ns), seals);
                }
                ShardEvent::Control(ControlEvent::Settings { cluster, guard }) => {
                    admin::adopt_settings(&mut self.shard, &cluster);
                    drop(guard);
                }
                ShardEvent::Control(ControlEvent::Link { peer, link, socket, session }) => {
                    let session = session.map(|session| *session);
                    match self.wire.adopt_link(socket, session) {
                        Ok(conn) => self.shard.linked(conn, peer, link),
                        Err(error) => {
                            tracing::warn!(%error, "cannot register a connection to another node");
                            let lost = ControlRequest::LinkLost { peer, link };
                            self.shard.env.control_requests.push(lost);
                        }
                    }
                }
                ShardEvent::MemoryLimits => self.shard.store.limit_writes(&self.shard.env),
                ShardEvent::Accepted(socket, listener) => self.accepted(socket, listener.number()),
                ShardEvent::Client(socket) => self.adopt_from_thread(socket, false),
                ShardEvent::Importer(socket) => self.adopt_from_thread(socket, true),
                ShardEvent::Export { ticket, client, part } => {
                    self.shard.send_export(ticket, client, part, &mut self.wire)
                }
                ShardEvent::NoReply { ticket } => {
                    self.shard.env.answer(self.shard.env.id, ticket, Proto::Resp2, |_| {});
                }
                ShardEvent::Reply { ticket, outcome } => {
                    self.shard.operated(ticket, &outcome);
                    // Idle shards must start to build a new search index, or free a dropped one.
                    if search::has_old_definitions(self.shard.store.engine(), &self.shard.env) {
                        let all = self.shard.env.routes.local_shards().iter().copied().collect();
                        self.shard.nudge(all, &mut self.wire);
                    }
                }
            }
        }
    }

    fn take_driver_events(&mut self) {
        while let Some(event) = self.wire.next_event() {
            match event {
                Event::Received { conn, bytes } if self.shard.env.links.contains(conn) => {
                    self.shard.receive_from_link(conn, &bytes, &mut self.wire);
                }
                Event::Received { conn, bytes } => {
                    self.shard.receive(conn, bytes, &mut self.inputs, &mut self.wire);
                }
                Event::Readable { conn, len } => {
                    self.shard.read_argument(conn, len, &mut self.inputs, &mut self.wire);
                }
                Event::Accepted { listener, socket } => self.accepted(socket, listener),
                Event::AcceptFailed { error, .. } => {
                    tracing::warn!(%error, "a connection could not be accepted; trying again");
                }
                Event::Sent { conn } => self.shard.worker.sent(conn),
                Event::PeerClosed { conn, .. } if self.shard.env.links.contains(conn) => {
                    self.wire.abort(conn)
                }
                Event::PeerClosed { conn, reason } => self.half_closed.push((conn, reason)),
                Event::Closed { conn } if self.shard.env.links.contains(conn) => {
                    // What has arrived over the link still counts.
                    self.receive_batches();
                    self.shard.unlinked(conn, &mut self.wire);
                }
                Event::Closed { conn } => self.closed(conn),
                Event::Timer { token: TICK } => self.tick_due = true,
                Event::Timer { .. } => self.due_set_ms = u64::MAX,
                Event::Mailbox | Event::Connected { .. } | Event::ConnectFailed { .. } => {}
            }
        }
    }

    /// Hands an accepted socket to the shard that will serve it.
    fn accepted(&mut self, socket: OwnedFd, listener: u16) {
        if self.mailboxes.stopping() {
            return;
        }
        let listener_kind = ListenerKind::of_listener(listener);
        let connections = &self.shard.env.node_state.connections;
        let shards = ShardId::all(self.shard.env.node_state.shard_count());
        let open: usize = shards.map(|shard| connections.of(shard)).sum();
        if open >= self.shard.env.config.maxclients {
            self.shard.worker.clients_mut().rejected += 1;
            // The error leaves at once.
            self.shard.env.metrics.activity += 1;
            self.shard.review_metrics();
            return clients::send_max_clients_error(&socket, listener_kind);
        }
        let to = match listener_kind.scope() {
            Scope::Core => self.shard.env.id,
            _ => clients::shard_for(&self.shard.env.node_state, || clients::receiving_cpu(&socket)),
        };
        connections.add(to, 1);
        if to == self.shard.env.id {
            let profile = clients::profile(&socket, listener_kind);
            self.adopt(socket, profile, listener_kind.scope());
        } else {
            self.shard.env.node_state.gauges[to.index()].client_freshness.outdate();
            self.shard.env.send(to, Message::Adopt { socket, listener: listener_kind });
        }
    }

    /// Serves a connection from another thread of this node.
    fn adopt_from_thread(&mut self, socket: OwnedFd, is_importer: bool) {
        self.shard.env.node_state.connections.add(self.shard.env.id, 1);
        self.adopt(socket, Profile { is_importer, ..clients::profile_of_http() }, Scope::Cluster);
    }

    fn adopt(&mut self, socket: OwnedFd, profile: Profile, scope: Scope) {
        if self.stop_at_ns.is_some() {
            // The socket was in transit when the node began to stop.
            return self.count_closed();
        }
        self.shard.env.metrics.activity += 1;
        let accept = || self.shard.env.node_state.certificates.accept().map_err(io::Error::other);
        let session = profile.is_encrypted.then(accept).transpose();
        match session.and_then(|session| self.wire.adopt(socket, session)) {
            Ok(conn) => self.shard.worker.open(&self.shard.env, conn, profile, scope),
            Err(error) => {
                tracing::warn!(%error, "cannot register an accepted connection");
                self.count_closed();
            }
        }
    }

    fn closed(&mut self, conn: ConnId) {
        self.shard.env.metrics.activity += 1;
        self.shard.closed(conn);
        self.half_closed.retain(|(other, _)| *other != conn);
        self.count_closed();
    }

    fn count_closed(&self) {
        self.shard.env.node_state.connections.sub(self.shard.env.id, 1);
    }

    /// Processes message batches from other shards.
    fn receive_batches(&mut self) {
        if self.shard.loans.has_any() {
            // A borrowed store may have batches below the next horizon.
            self.post_batches();
        }
        if self.shard.draw_horizon(&mut self.endpoint) {
            self.spin.record_arrival();
        }
        if self.shard.store.is_replicated() && self.shard.env.has_undelivered() {
            // The process may have been suspended since this turn began, and its leases may have
            // expired.
            self.shard.env.ctx.now_ms = self.clock.ms_at(self.wire.now_ns());
        }
        self.shard.deliver_waiting(&mut self.wire);
        for (socket, listener_kind) in
            std::mem::take(&mut self.shard.worker.clients_mut().pending_sockets)
        {
            let profile = clients::profile(&socket, listener_kind);
            self.adopt(socket, profile, listener_kind.scope());
        }
    }

    fn replicate(&mut self) {
        if self.shard.store.uses_log(&self.shard.env) {
            self.shard.serve_log(&mut self.wire);
        }
        if self.shard.store.is_replicated() {
            self.shard.replicate(&mut self.wire);
        }
    }

    /// Continues transactions, and processes what this shard sends to itself.
    fn settle(&mut self) {
        if self.shard.has_work() {
            if self.shard.loans.has_any() && self.shard.has_transaction_work() {
                // A long transaction should hold up only the stores that it uses.
                self.post_batches();
            }
            self.shard.env.budget.begin_slice(self.wire.now_ns());
        }
        self.shard.settle(&mut self.wire);
        for _ in 0..SELF_DELIVERY_ROUNDS_MAX {
            if !self.shard.env.has_own_batch()
                || self.shard.env.has_undelivered()
                || !self.endpoint.is_flushed()
            {
                return;
            }
            self.post_batches();
            self.receive_batches();
            self.shard.settle(&mut self.wire);
        }
    }

    /// Sends message batches to this node's shards, wakes those that are asleep, and ends all
    /// loans.
    ///
    /// Waking at the end of every turn, rather than when the sender goes idle, lowers the CPU time
    /// of two shards from 1.68 to 1.61 times that of one. A wake-up costs 12 µs in a virtual
    /// machine.
    fn post_batches(&mut self) {
        self.shard.review_metrics();
        // Submit these before any reply is sent, so that the client's next operation is ordered
        // after them.
        for (ticket, operation) in std::mem::take(self.shard.worker.operations_mut()) {
            self.submit_operation(ticket, operation);
        }
        let Self { shard, mailboxes, endpoint, wire, .. } = self;
        shard.replicate_loans();
        shard.append_entry();
        // This thread has usually just written its changes, so their replies leave in this turn.
        // A coordinator takes another turn first: sending them would prolong its locks.
        if shard.env.log.is_aof_due() && !shard.worker.transactions().are_under_way() {
            shard.send_durable_replies(wire);
        }
        let wake = |to| mailboxes.waker(to).into_iter().for_each(|waker| wire.wake(waker));
        if let Some(to) = shard.post(endpoint, wake) {
            shard.env.mail.lagging = Some((to, wire.now_ns() + LAGGING_WAIT_NS_MAX));
        }
        if shard.loans.has_any() {
            shard.loans.give_back(&mut shard.env, None, wire);
        }
        self.allow_loans();
    }

    /// Sends everything that is meant for other shards, nodes and threads.
    fn send_batches(&mut self) {
        self.post_batches();
        let Self { shard, wire, .. } = self;
        if shard.store.uses_log(&shard.env) {
            shard.store.send_log(&mut shard.env);
            shard.wake_for_log(wire);
        }
        shard.send_to_links(self.served_connections, wire);
        if let Some(control) = &self.control {
            // Requests that do not fit are retried, because a lost link must be reported.
            let requests = std::mem::take(&mut shard.env.control_requests).into_iter();
            shard.env.control_requests = requests.filter_map(|it| control.send(it).err()).collect();
        }
    }

    /// Tells the shards that wait for this turn's batches that these have their positions.
    fn end_grace_periods(&mut self) {
        if self.endpoint.is_flushed() {
            self.shard.nudge(self.mailboxes.turns_of(self.shard.env.id).end(), &mut self.wire);
        }
    }

    /// Submits an administrative operation to the control thread or, on a standalone node, as a
    /// blocking task, since it may write to disk.
    fn submit_operation(&self, ticket: Option<Ticket>, operation: Operation) {
        let shard = self.shard.env.id;
        let mailboxes = self.mailboxes.clone();
        let is_flush = matches!(operation, Operation::ChangeScripts(ProgramEdit::FlushScripts, _));
        let flushed = is_flush.then(|| self.shard.env.node_state.clone());
        let on_done = move |outcome| {
            flushed.iter().for_each(|node_state| node_state.scripts.finish_flush());
            if let Some(ticket) = ticket {
                if mailboxes.notify(shard, ShardEvent::Reply { ticket, outcome }).is_err() {
                    tracing::error!(
                        shard = shard.number(),
                        "dropped an admin reply: the event queue is full"
                    );
                }
            } else if let Err(reason) = outcome {
                tracing::info!(reason, "cannot persist scripts");
            }
        };
        if let Some(control) = &self.control {
            return control.submit_operation(operation, Box::new(on_done));
        }
        let node_state = self.shard.env.node_state.clone();
        let task = move || {
            let ok = |()| SimpleReply::Ok;
            on_done(match operation {
                Operation::Users(edit) => node_state.users.edit(&edit),
                Operation::ChangeScripts(change, done) => {
                    node_state.script_store.apply(change).map(|()| done)
                }
                Operation::ChangeIndexes(edit) => node_state.indexes.apply(edit).map(ok),
                Operation::Rewrite { .. } => node_state.rewrite_config(&|_| true).map(ok),
                _ => Err(WAITING.to_owned()),
            })
        };
        match &self.blocking_tasks {
            Some(blocking_tasks) => {
                if let Err(unsent) = blocking_tasks.send(Box::new(task)) {
                    (unsent.0)();
                }
            }
            None => task(),
        }
    }

    /// Closes killed connections, and those whose peers have stopped sending once they are done.
    fn close_finished(&mut self) {
        for conn in std::mem::take(&mut self.shard.worker.clients_mut().to_kill) {
            self.wire.abort(conn);
        }
        let Self { shard, wire, half_closed, .. } = self;
        half_closed.retain(|&(conn, reason)| {
            match reason {
                CloseReason::End if shard.answered_all(conn) => wire.close(conn),
                CloseReason::Failed(_) if shard.ran_all(conn) => wire.abort(conn),
                _ => return true,
            }
            false
        });
    }

    /// Does background work such as expiry and eviction, and sets the timers for more of it.
    fn run_maintenance(&mut self) {
        self.shard.worker.end_pause(&mut self.shard.env);
        let (more, next_due_ms) = self.shard.maintain(&self.wire);
        let more = more | self.survey_heap();
        let snapshot_in_ms = self.shard.store.write_items(&mut self.shard.env, &self.wire);
        let more = more | self.shard.end_snapshot_if_due(&mut self.wire);
        self.has_pending_maintenance =
            more | self.compression.exchange(&mut self.shard) | (snapshot_in_ms == Some(0));
        let now_ms = self.shard.env.ctx.now_ms;
        let snapshot_due_ms = snapshot_in_ms.filter(|in_ms| *in_ms > 0).map(|in_ms| now_ms + in_ms);
        let mut waits_due_ms = self.shard.worker.wait_due_ms(&self.shard.env);
        if let Some(due_ms) = self.shard.review_replies(&mut self.wire) {
            waits_due_ms = Some(waits_due_ms.map_or(due_ms, |other_ms| other_ms.min(due_ms)));
        }
        let next_due_ms = next_due_ms
            .into_iter()
            .chain(snapshot_due_ms)
            .chain(waits_due_ms)
            .chain(self.shard.env.log.due_ms())
            .min();
        if let Some(due_ms) = next_due_ms.filter(|due_ms| *due_ms != self.due_set_ms) {
            self.due_set_ms = due_ms;
            self.wire.set_alarm(due_ms.saturating_sub(now_ms), DUE);
        }
        if !self.tick_set && (self.shard.wants_ticks() || self.has_spare_mappings) {
            self.tick_set = true;
            let in_ms =
                if self.shard.worker.clients().count > 0 { TICK_MS } else { LINK_HEARTBEAT_MS };
            self.wire.set_timer(in_ms, TICK);
        }
        if std::mem::take(&mut self.shard.worker.clients_mut().is_shutdown_requested) {
            tracing::info!("a client sent SHUTDOWN");
            signals::request_stop();
        }
    }

    /// Tells a node that is about to stop that no write is in progress here.
    fn answer_quiescence(&mut self) {
        let Some(round) = self.quiescence_round else { return };
        let id = self.shard.env.id;
        let snapshots = self.shard.env.node_state.snapshots.clone();
        let quiescence = snapshots.as_ref().expect("they have called the round").quiescence();
        if quiescence.is_unanswered(id, round)
            && self.endpoint.is_flushed()
            && !self.shard.env.has_undelivered()
            && self.shard.env.mail.store_queue.is_empty()
            && !self.shard.worker.transactions().has_writer()
            && !self.shard.parts.has_writer()
        {
            self.shard.publish();
            quiescence.answer(id, round);
        }
    }

    /// Takes part in defragmentation, which wakes all shards for each of its stages. Returns
    /// whether this shard has blocks to move.
    fn survey_heap(&mut self) -> bool {
        let Shard { env, store, .. } = &mut self.shard;
        if let Some(heap) = &mut self.heap
            && heap.follow(&env.node_state.heap_survey, store.engine_mut())
        {
            let all = env.routes.local_shards().iter().copied().collect();
            self.shard.nudge(all, &mut self.wire);
        }
        self.shard.store.engine().is_defragmenting()
            && !self.shard.worker.is_pausing(&self.shard.env)
    }

    /// Wakes the shards that have waited for locks, and records the turn's duration. Once per
    /// series of turns it also reads the thread's CPU time for the latency metrics.
    fn end_turn(&mut self) {
        if self.shard.env.node_state.shard_count() > 1 {
            let watchers = self.shard.store.take_lock_watchers();
            self.shard.nudge(watchers, &mut self.wire);
            self.shard.loans.end_turn(self.shard.env.ctx.now_ms);
            let client_bytes = self.shard.client_bytes(&self.wire);
            self.shard.env.client_budget.report_if_changed(client_bytes);
        }
        self.shard.env.metrics.turns += 1;
        let turn_ns = self.shard.env.metrics.poll_times.turn_ended(self.wire.now_ns());
        if self.shard.env.metrics.turn_times.add(turn_ns) {
            self.shard.turns_took(self.wire.cpu_ns());
        }
    }
}
