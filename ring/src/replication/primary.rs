//! The primary role: sequences a group's writes, replicates their effects, and completes a request
//! once enough replicas have what it wrote or read.

use std::collections::VecDeque;

use smallvec::SmallVec;

use super::backlog::{Backlog, BacklogPool, Reservation};
use super::fault::{Fault, planted};
use super::{
    APPEND_BYTES_MAX, APPEND_EFFECTS_MAX, Action, BYTES_PER_MS_MIN, Configuration, DRAIN_AGAIN_MS,
    DRAIN_MS_MAX, ISOLATION_MS_MAX, LONG_EFFECT_BYTES, Level, Member, Message, Prefetch, Proposal,
    RESEND_MS, RESYNC_DELAY_MS_MAX, SEAL_MS_MAX, SILENCE_MS_MAX, Version, WAITING_MAX, Weight,
    majority,
};

/// A rejection: why a replica did not accept a request. Nothing was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Another replica is the primary, or there is none at the moment.
    NotPrimary,
    /// A handover is imminent: retry under the next configuration.
    Moving,
    /// Too few replicas are reachable for the requested level.
    NoQuorum,
    /// The primary has had no majority for too long to accept even writes at `Level::One`.
    Isolated,
    /// `WAITING_MAX` requests are already waiting.
    Busy,
}

/// The result of waiting for replicas to acknowledge a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// As many replicas as the level requires have what the request wrote or read.
    Confirmed,
    /// Unknown: a write may or may not survive.
    Uncertain,
}

/// The primary of one log.
#[derive(Debug)]
pub(super) struct Primary<E> {
    me: Member,
    epoch: u32,
    /// The position at the start of the epoch, if replicas can continue from it.
    origin: Option<Version>,
    configuration: Configuration,
    /// The replica set after an admission that was proposed and may have been committed.
    next_replicas: Option<Vec<Member>>,
    peers: Vec<Peer>,
    barrier: u64,
    waiting: VecDeque<Waiter>,
    handover: Handover,
    /// The end of this epoch was proposed, and may be committed at any time until the configuration
    /// changes.
    is_stepping_down: bool,
    /// The store has changes whose effects have not been appended yet.
    pub(super) has_uncommitted: bool,
    /// Writes that were accepted before a pause may still be appended.
    pub(super) has_writers: bool,
    /// See [`super::Replica::with_whole_backlog`].
    pub(super) keeps_backlog: bool,
    /// Count and total size of the effects appended since the last message.
    unsent: (usize, usize),
    pub(super) backlog: Backlog<E>,
    reservation: Reservation,
}

/// The stage of a planned handover.
#[derive(Clone, Copy, Debug)]
enum Handover {
    /// Writes are accepted. An attempt may begin at this time.
    Idle { from_ms: u64 },
    /// Writes are paused until the designated primary has caught up.
    CatchingUp { until_ms: u64 },
    /// Writes stay paused until the end of the epoch is committed, which would leave a write in
    /// flight uncertain.
    Sealing { until_ms: u64, is_proposed: bool },
}

impl Handover {
    /// Until when writes are paused.
    fn until_ms(self) -> Option<u64> {
        match self {
            Self::Idle { .. } => None,
            Self::CatchingUp { until_ms } | Self::Sealing { until_ms, .. } => Some(until_ms),
        }
    }
}

/// The primary's view of one replica or learner.
#[derive(Debug, Default)]
struct Peer {
    to: Member,
    /// False for a learner.
    is_replica: bool,
    /// Acknowledgements from before this configuration revision are ignored: a learner that was
    /// removed from the group earlier may still be about to clear its store.
    revision: u64,
    /// The last effect sent. `None` until the peer has reported its position.
    sent: Option<u64>,
    /// The last effect that the peer received.
    received: u64,
    /// The peer has every effect up to this one. `None` until it is fully synchronised in this
    /// epoch.
    acked: Option<u64>,
    barrier: u64,
    last_seen_ms: Option<u64>,
    /// Unacknowledged effects are retransmitted at this time.
    resend_ms: u64,
    /// Large effects in flight, as sequence number and allowed transfer time. All later effects
    /// queue behind them.
    large: VecDeque<(u64, u64)>,
    /// The peer has requested the range after this cursor.
    range: Option<u64>,
    store: ResyncStage,
}

/// How far a peer's full resynchronisation has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ResyncStage {
    /// It has requested none.
    #[default]
    Intact,
    /// It is still intact, and waits for its first range.
    Requested { since_ms: u64 },
    /// It has been sent a range.
    Mixed,
}

/// A request that waits for acknowledgements.
#[derive(Debug)]
struct Waiter {
    ticket: u64,
    level: Level,
    seq: u64,
    barrier: u64,
    until_ms: u64,
}

impl<E: Clone + Weight> Primary<E> {
    /// Becomes primary for the epoch of `configuration`. `mixed` means that a full
    /// resynchronisation of this store was interrupted, so no replica can continue from its
    /// position.
    pub(super) fn new(
        me: Member,
        configuration: &Configuration,
        mut backlog: Backlog<E>,
        mixed: bool,
        pool: &BacklogPool,
    ) -> Self {
        let epoch = configuration.epoch;
        let origin = (!mixed).then_some(backlog.position());
        if mixed {
            backlog = Backlog::at(backlog.position());
        }
        backlog.join(epoch);
        let mut primary = Self {
            me,
            epoch,
            origin,
            configuration: Configuration::default(),
            next_replicas: None,
            peers: Vec::new(),
            barrier: 0,
            waiting: VecDeque::new(),
            handover: Handover::Idle { from_ms: 0 },
            is_stepping_down: false,
            has_uncommitted: false,
            has_writers: false,
            keeps_backlog: false,
            unsent: (0, 0),
            backlog,
            reservation: Reservation::new(pool),
        };
        primary.configure(configuration);
        primary
    }

    /// Adopts a later configuration of the same epoch. This resolves every admission that was
    /// proposed for an earlier revision.
    pub(super) fn configure(&mut self, configuration: &Configuration) {
        let previous = std::mem::replace(&mut self.configuration, configuration.clone());
        self.next_replicas = None;
        (self.handover, self.is_stepping_down) = (Handover::Idle { from_ms: 0 }, false);
        let learner = configuration.new_member();
        let others =
            || configuration.copies.iter().copied().chain(learner).filter(|&to| to != self.me);
        // The learner may have been removed, and have cleared its store, in a skipped revision.
        let skipped =
            configuration.revision != previous.revision + 1 || previous.new_member() != learner;
        let is_restarted = |to| Some(to) == learner && skipped && !planted(Fault::SkippedRevision);
        self.peers.retain(|peer| others().any(|to| to == peer.to) && !is_restarted(peer.to));
        for to in others() {
            if self.peers.iter().all(|peer| peer.to != to) {
                let revision = if Some(to) == learner { configuration.revision } else { 0 };
                self.peers.push(Peer { to, revision, ..Peer::default() });
            }
        }
        for peer in &mut self.peers {
            peer.is_replica = configuration.copies.contains(&peer.to);
        }
    }

    /// Prefetches the state that it points to.
    #[inline]
    pub(super) fn prefetch<P: Prefetch<E>>(&self) {
        self.peers.iter().for_each(P::state);
        self.waiting.front().into_iter().for_each(P::state);
        self.backlog.front().into_iter().for_each(P::state);
    }

    /// Checks that enough replicas are reachable to accept a write at consistency level `level`,
    /// and returns the version (epoch and sequence number) to apply it with.
    pub(super) fn prepare(&self, now_ms: u64, level: Level) -> Result<Version, Refusal> {
        if self.handover.until_ms().is_some_and(|until_ms| now_ms < until_ms) {
            return Err(Refusal::Moving);
        }
        let seen_within = |ms_max| {
            let alive = move |peer: &Peer| {
                peer.acked.is_some()
                    && peer.last_seen_ms.is_some_and(|it| now_ms <= it + ms_max + peer.slack_ms())
            };
            move |level| self.is_level_met(level, alive)
        };
        match level {
            Level::One if !seen_within(ISOLATION_MS_MAX)(Level::Quorum) => Err(Refusal::Isolated),
            Level::One => Ok(Version::new(self.epoch, self.backlog.last() + 1)),
            _ if !seen_within(SILENCE_MS_MAX)(level) => Err(Refusal::NoQuorum),
            _ if self.waiting.len() == WAITING_MAX => Err(Refusal::Busy),
            _ => Ok(Version::new(self.epoch, self.backlog.last() + 1)),
        }
    }

    /// Appends the effect of a change that was applied in this step. Without peers it is not
    /// retained, because a replica that joins later starts with a full resynchronisation.
    ///
    /// The backlog drops old effects whether or not they were sent. So they are sent as soon as they
    /// fill a message, and before a large one joins them.
    pub(super) fn append(&mut self, now_ms: u64, effect: E, actions: &mut Vec<Action<E>>) {
        let version = Version::new(self.epoch, self.backlog.last() + 1);
        if self.peers.is_empty() {
            self.backlog = Backlog::at(version);
            return;
        }
        let bytes = effect.bytes();
        if self.unsent.0 > 0 && self.unsent.1 + bytes > APPEND_BYTES_MAX {
            self.send(now_ms, false, actions);
        }
        self.unsent = (self.unsent.0 + 1, self.unsent.1 + bytes);
        self.backlog.push(version, effect);
        if self.backlog.is_overfull() {
            self.trim_backlog();
        }
        if self.unsent.0 >= APPEND_EFFECTS_MAX || self.unsent.1 >= APPEND_BYTES_MAX {
            self.send(now_ms, false, actions);
        }
    }

    /// Drops old effects, but for those from which a peer can still continue.
    #[cold]
    fn trim_backlog(&mut self) {
        let positions = self.peers.iter().map(|peer| peer.received);
        let lowest = positions.filter(|seq| seq + 1 >= self.backlog.oldest()).min();
        let seq_max = match self.keeps_backlog && !planted(Fault::DroppedUncommitted) {
            // Until a quorum has joined, any effect may be uncommitted.
            true => self.commit_index().unwrap_or(0),
            false => u64::MAX,
        };
        self.backlog.trim_with(&mut self.reservation, lowest.unwrap_or(u64::MAX), seq_max);
    }

    /// Queues request `ticket` until all effects so far are replicated at `level`. As in Raft's
    /// `ReadIndex`, a read also needs the acknowledgement of a barrier sent after it began, which
    /// proves that no other primary had been elected.
    pub(super) fn wait(
        &mut self,
        ticket: u64,
        level: Level,
        is_read: bool,
        until_ms: u64,
    ) -> Result<(), Refusal> {
        if self.waiting.len() == WAITING_MAX {
            return Err(Refusal::Busy);
        }
        let barrier = match is_read {
            true if planted(Fault::JoinedBarrier) => self.barrier,
            true if !planted(Fault::NoBarrier) => self.barrier + 1,
            _ => 0,
        };
        let seq = self.backlog.last();
        self.waiting.push_back(Waiter { ticket, level, seq, barrier, until_ms });
        Ok(())
    }

    /// Ends the waits of these tickets.
    pub(super) fn cancel(
        &mut self,
        is_cancelled: impl Fn(u64) -> bool,
        actions: &mut Vec<Action<E>>,
    ) {
        let cancelled = self.waiting.iter().map(|it| it.ticket).filter(|it| is_cancelled(*it));
        actions.extend(cancelled.map(|ticket| Action::Answer(ticket, Outcome::Uncertain)));
        self.waiting.retain(|it| !is_cancelled(it.ticket));
    }

    pub(super) fn check(&self, promised: u32) {
        let last = self.backlog.last();
        self.backlog.check();
        assert_eq!(self.epoch, promised, "a promise for a later epoch ends this one");
        assert_eq!(self.epoch, self.backlog.position().epoch());
        assert!(self.waiting.back().is_none_or(|it| it.seq <= last), "nobody awaits the future");
        for peer in &self.peers {
            assert!(peer.to != self.me, "a primary counts once towards its quorum");
            assert!(peer.acked.max(Some(peer.received)) <= Some(last), "no peer is ahead");
        }
    }

    /// Processes a peer's acknowledgement and completes the requests that it satisfies.
    pub(super) fn acknowledged(
        &mut self,
        now_ms: u64,
        from: Member,
        message: Message<E>,
        actions: &mut Vec<Action<E>>,
    ) {
        let Message::Ack { epoch, revision, seq, complete, barrier, range } = message else {
            return;
        };
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.to == from) else { return };
        let is_stale = revision < peer.revision && !planted(Fault::StaleLearner);
        if epoch != self.epoch || is_stale || seq > self.backlog.last() {
            return;
        }
        peer.last_seen_ms = Some(now_ms);
        if peer.received != seq {
            peer.large.retain(|(large, _)| *large > seq);
            (peer.received, peer.resend_ms) = (seq, now_ms + RESEND_MS + peer.slack_ms());
        }
        if peer.sent.is_none() {
            (peer.sent, peer.resend_ms) = (Some(seq), peer.resend_ms.max(now_ms + RESEND_MS));
        }
        peer.barrier = peer.barrier.max(barrier);
        peer.range = range.or(peer.range);
        if complete {
            (peer.acked, peer.store) = (peer.acked.max(Some(seq)), ResyncStage::Intact);
        } else if range.is_some() && peer.store == ResyncStage::Intact {
            peer.store = ResyncStage::Requested { since_ms: now_ms };
        }
        self.complete_waiters(now_ms, actions);
    }

    /// Records that the connection to `from` is alive. This counts only while the peer owes no
    /// acknowledgement: a peer that follows a newer primary sends none, but stays connected.
    pub(super) fn mark_alive(&mut self, now_ms: u64, from: Member) {
        let (last, barrier) = (Some(self.backlog.last()), self.barrier);
        let peer = self.peers.iter_mut().find(|peer| peer.to == from);
        if let Some(peer) = peer.filter(|peer| peer.acked == last && peer.barrier == barrier) {
            peer.last_seen_ms = peer.last_seen_ms.max(Some(now_ms));
        }
    }

    /// Postpones retransmission to `to`, because earlier messages are still in this node's send
    /// queue.
    pub(super) fn is_sending(&mut self, now_ms: u64, to: Member) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.to == to) {
            peer.resend_ms = peer.resend_ms.max(now_ms + RESEND_MS);
        }
    }

    /// Treats all messages in flight to `from` as lost.
    pub(super) fn reconnected(&mut self, from: Member) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.to == from) {
            peer.sent = None;
            peer.large.clear();
        }
    }

    /// Until when no other primary can be elected, given each member's lease expiry from
    /// `promised`. Only members that have followed this primary count, since only they know whose
    /// lease to honour.
    pub(super) fn leased_until_ms(&self, promised: impl Fn(Member) -> u64) -> u64 {
        let has_joined = |peer: &Peer| peer.acked.is_some() || planted(Fault::UnjoinedLease);
        let until_ms = |peer: &Peer| if has_joined(peer) { promised(peer.to) } else { 0 };
        let has_quorum_until =
            |ms: u64| self.is_level_met(Level::Quorum, |peer| until_ms(peer) >= ms);
        match has_quorum_until(u64::MAX) {
            _ if self.is_stepping_down => 0,
            true => u64::MAX,
            false => self
                .peers
                .iter()
                .map(until_ms)
                .filter(|ms| has_quorum_until(*ms))
                .max()
                .unwrap_or(0),
        }
    }

    /// Whether a quorum has every write so far.
    pub(super) fn is_confirmed(&self) -> bool {
        let last = Some(self.backlog.last());
        self.is_level_met(Level::Quorum, |peer| peer.acked == last) || planted(Fault::DirtyRead)
    }

    /// Whether an effect that matches `predicate` could still be lost because no quorum has it.
    pub(super) fn may_lose(&self, predicate: impl Fn(&E) -> bool) -> bool {
        let Some(confirmed) = self.commit_index() else { return true };
        confirmed + 1 < self.backlog.oldest() || self.backlog.has_after(confirmed, predicate)
    }

    /// The last effect that no failover can lose, once a quorum has joined this epoch.
    pub(super) fn commit_index(&self) -> Option<u64> {
        let sets = [Some(&self.configuration.copies), self.next_replicas.as_ref()];
        sets.into_iter().flatten().map(|replicas| self.confirmed(replicas)).min().flatten()
    }

    /// The extra time that requests may wait because large effects are in flight.
    pub(super) fn slack_ms(&self) -> u64 {
        self.peers.iter().map(Peer::slack_ms).max().unwrap_or(0)
    }

    /// Whether all peers are in sync, no request is waiting and no reconfiguration is pending.
    pub(super) fn is_idle(&self) -> bool {
        let (last, barrier) = (Some(self.backlog.last()), self.barrier);
        let is_in_sync =
            |peer: &Peer| (peer.acked, peer.barrier) == (last, barrier) && peer.range.is_none();
        self.waiting.is_empty()
            && self.configuration.learner.is_none()
            && self.configuration.wanted.is_none()
            && self.peers.iter().all(is_in_sync)
    }

    /// Whether a peer has unsent effects or a range request, or a handover is pending.
    pub(super) fn has_to_send(&self) -> bool {
        let last = Some(self.backlog.last());
        self.configuration.wanted.is_some()
            || self.peers.iter().any(|peer| peer.sent != last || peer.range.is_some())
    }

    /// The other replicas with their lag in effects; `None` for one that is not yet fully
    /// synchronised in this epoch.
    pub(super) fn lags(&self) -> impl Iterator<Item = (Member, Option<u64>)> + '_ {
        let replicas = self.peers.iter().filter(|peer| peer.is_replica);
        replicas.map(|peer| (peer.to, peer.acked.map(|acked| self.backlog.last() - acked)))
    }

    /// Whether a peer has requested a full resynchronisation, and has not finished it.
    pub(super) fn resynchronises(&self, member: Member) -> bool {
        self.peers.iter().any(|peer| peer.to == member && peer.store != ResyncStage::Intact)
    }

    /// Completes confirmed and timed-out requests, and sends each peer its new effects.
    pub(super) fn end_turn(&mut self, now_ms: u64, heartbeat: bool, actions: &mut Vec<Action<E>>) {
        self.complete_waiters(now_ms, actions);
        self.propose_move(now_ms, heartbeat, actions);
        if heartbeat {
            self.propose_admission(actions);
        }
        let needs_barrier = self.waiting.iter().any(|waiting| waiting.barrier > self.barrier);
        if needs_barrier || heartbeat {
            self.barrier += 1;
        }
        let last = self.backlog.last();
        for peer in &mut self.peers {
            if heartbeat && now_ms >= peer.resend_ms {
                // An unresponsive peer gets only heartbeats, so that no data queues up for it. A long
                // backlog, too, is sent again only when the peer answers.
                let resends = peer.is_responsive(now_ms) && !self.backlog.is_overfull();
                peer.sent = peer.sent.filter(|_| resends).map(|_| peer.received);
                peer.large.clear();
            }
            if peer.range == Some(0) {
                peer.sent = Some(last);
            }
        }
        self.send(now_ms, needs_barrier || heartbeat, actions);
        for at in 0..self.peers.len() {
            // A range must not include changes beyond the last effect.
            if let Peer { to, sent, range: Some(after), .. } = self.peers[at]
                && sent == Some(last)
                && !self.has_uncommitted
                && !self.must_stay_intact(&self.peers[at], now_ms)
            {
                (self.peers[at].range, self.peers[at].store) = (None, ResyncStage::Mixed);
                actions.push(Action::SendRange { to, epoch: self.epoch, seq: last, after });
            }
        }
    }

    /// Whether a replica's full resynchronisation waits, because a failover would have to promote it
    /// and others can catch up first. The least advanced replica therefore begins.
    fn must_stay_intact(&self, peer: &Peer, now_ms: u64) -> bool {
        let ResyncStage::Requested { since_ms } = peer.store else { return false };
        // A replica that has missed the election may be ahead of all that took part.
        let position = |it: &Peer| {
            let reported = self.configuration.reported(it.to).filter(|_| it.acked.is_none());
            (it.acked, reported.unwrap_or(Version(u64::MAX)))
        };
        let can_replace = |other: &Peer| match other.store {
            ResyncStage::Intact => other.acked.is_some() && other.acked >= peer.acked,
            ResyncStage::Requested { .. } => {
                other.to != peer.to && position(other) >= position(peer)
            }
            ResyncStage::Mixed => false,
        };
        let can_catch_up = |other: &Peer| other.to != peer.to && other.is_responsive(now_ms);
        peer.is_replica
            && now_ms < since_ms + RESYNC_DELAY_MS_MAX
            && !self.is_level_met(Level::Quorum, can_replace)
            && self.is_level_met(Level::Quorum, can_catch_up)
            && !planted(Fault::EagerResync)
    }

    /// Sends each peer its unsent effects. If `all` is set, every peer gets at least one message.
    fn send(&mut self, now_ms: u64, all: bool, actions: &mut Vec<Action<E>>) {
        self.unsent = (0, 0);
        let last = self.backlog.last();
        for peer in &mut self.peers {
            let mut due = all;
            while due || peer.sent.is_some_and(|sent| sent < last) {
                due = false;
                let effects = peer.sent.map(|sent| self.backlog.after(sent)).unwrap_or_default();
                if peer.sent == Some(peer.received) {
                    peer.resend_ms = now_ms + RESEND_MS;
                }
                for (version, effect) in &effects {
                    if effect.bytes() >= LONG_EFFECT_BYTES {
                        let transfer_ms = (effect.bytes() / BYTES_PER_MS_MIN) as u64;
                        peer.large.push_back((version.seq(), transfer_ms));
                        peer.resend_ms += transfer_ms;
                    }
                }
                // A peer that needs effects no longer in the backlog must request a full
                // resynchronisation.
                peer.sent = effects
                    .last()
                    .map(|(version, _)| version.seq())
                    .or(peer.sent.filter(|&sent| sent == last));
                let (epoch, origin, oldest) = (self.epoch, self.origin, self.backlog.oldest());
                let barrier = self.barrier;
                let append = Message::Append { epoch, origin, oldest, effects, barrier };
                actions.push(Action::Send(peer.to, append));
            }
        }
    }

    /// Ends the epoch. The outcome of every waiting request is uncertain.
    pub(super) fn step_down(mut self, actions: &mut Vec<Action<E>>) -> Backlog<E> {
        if !self.keeps_backlog {
            self.backlog.trim_with(&mut self.reservation, u64::MAX, u64::MAX);
        }
        let uncertain = |waiting: Waiter| Action::Answer(waiting.ticket, Outcome::Uncertain);
        actions.extend(self.waiting.into_iter().map(uncertain));
        self.backlog
    }

    /// Completes the requests that are confirmed or have timed out.
    fn complete_waiters(&mut self, now_ms: u64, actions: &mut Vec<Action<E>>) {
        // Effects that every peer has are no longer needed; free them now so that their memory is
        // reused.
        // Otherwise each write would touch cold memory, and a node would retain up to 1 GB of
        // effects.
        if let Some(acked) = self.peers.iter().map(|peer| peer.acked).min().flatten() {
            let unacked = self.backlog.last().saturating_sub(acked) as usize;
            self.backlog.truncate_front(unacked);
        }
        if !self.reservation.is_empty() || self.backlog.is_overfull() {
            self.trim_backlog();
        }
        if self.waiting.is_empty() {
            return;
        }
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain(|&Waiter { ticket, level, seq, barrier, until_ms }| {
            let has_acked = |peer: &Peer| peer.acked >= Some(seq) && peer.barrier >= barrier;
            let outcome = if self.is_level_met(level, has_acked) {
                Outcome::Confirmed
            } else if now_ms >= until_ms {
                Outcome::Uncertain
            } else {
                return true;
            };
            actions.push(Action::Answer(ticket, outcome));
            false
        });
        self.waiting = waiting;
    }

    /// Drives a planned handover, like Redis's FAILOVER: pauses writes, and proposes to end the
    /// epoch once the designated primary has caught up and every write is acknowledged.
    fn propose_move(&mut self, now_ms: u64, heartbeat: bool, actions: &mut Vec<Action<E>>) {
        let Some(acked) = self.acked_by_successors(now_ms) else { return };
        let lag = self.backlog.last() - acked + u64::from(self.has_writers);
        if let Some(until_ms) = self.handover.until_ms().filter(|until_ms| now_ms >= *until_ms) {
            self.handover = Handover::Idle { from_ms: until_ms + DRAIN_AGAIN_MS };
        }
        if matches!(self.handover, Handover::Idle { from_ms } if now_ms >= from_ms)
            && lag <= APPEND_EFFECTS_MAX as u64
        {
            self.handover = Handover::CatchingUp { until_ms: now_ms + DRAIN_MS_MAX };
        }
        if matches!(self.handover, Handover::CatchingUp { .. }) && lag == 0 {
            // If Raft has missed one time limit, it may have no leader for long.
            let pause_ms = if self.is_stepping_down { DRAIN_MS_MAX } else { SEAL_MS_MAX };
            self.handover = Handover::Sealing { until_ms: now_ms + pause_ms, is_proposed: false };
        }
        let Handover::Sealing { is_proposed, .. } = &mut self.handover else { return };
        // Reads can be repeated, and WAIT may never end.
        let is_write = |it: &Waiter| it.barrier == 0 && !matches!(it.level, Level::Copies(_));
        if lag > 0 || *is_proposed && !heartbeat || self.waiting.iter().any(is_write) {
            return;
        }
        *is_proposed = true;
        self.is_stepping_down = !planted(Fault::KeptLease);
        let revision = self.configuration.revision;
        actions.push(Action::Propose(Proposal::Seal { revision }));
    }

    /// What the designated primary has acknowledged. A regrouping needs a quorum, and also waits for
    /// all other healthy replicas, which would otherwise have to resynchronise.
    fn acked_by_successors(&self, now_ms: u64) -> Option<u64> {
        let designated = self.configuration.wanted.filter(|_| !self.has_uncommitted)?;
        if self.configuration.regrouping_primary().is_none() {
            return self.acked(designated);
        }
        let is_healthy = |it: &&Peer| it.store == ResyncStage::Intact && it.is_responsive(now_ms);
        let acked = self.peers.iter().filter(is_healthy).filter_map(|it| it.acked);
        Some(acked.fold(self.commit_index()?, u64::min))
    }

    /// Proposes to admit the learner once a majority of the new replica set has every confirmed
    /// write.
    fn propose_admission(&mut self, actions: &mut Vec<Action<E>>) {
        let revision = self.configuration.revision;
        if self.next_replicas.is_none()
            && let Some(learner) = self.configuration.learner
            && self.acked(learner.member).is_some()
            && let Some(next) = self.configuration.next_copies()
            && self
                .confirmed(&next)
                .is_some_and(|seq| Some(seq) >= self.confirmed(&self.configuration.copies))
        {
            self.next_replicas = Some(next);
        }
        if self.next_replicas.is_some() {
            actions.push(Action::Propose(Proposal::Admit { revision }));
        }
    }

    /// The highest sequence number that `member` has acknowledged, if it is fully synchronised.
    fn acked(&self, member: Member) -> Option<u64> {
        if member == self.me {
            return Some(self.backlog.last());
        }
        self.peers.iter().find(|peer| peer.to == member)?.acked
    }

    /// The commit index: the highest sequence number that a majority of `replicas` has
    /// acknowledged, if a majority is fully synchronised.
    fn confirmed(&self, replicas: &[Member]) -> Option<u64> {
        let mut acked: SmallVec<Option<u64>, 8> =
            replicas.iter().map(|&replica| self.acked(replica)).collect();
        acked.sort_unstable();
        acked[replicas.len() - majority(replicas.len())]
    }

    /// Whether this primary and the peers for which `counts` is true satisfy `level`. While an
    /// admission may have been committed, they must satisfy it in both the old and the new replica
    /// set (joint consensus).
    fn is_level_met(&self, level: Level, counts: impl Fn(&Peer) -> bool) -> bool {
        let is_met_in = |replicas: &[Member], others: usize| match level {
            Level::One => true,
            Level::Quorum => 1 + others >= majority(replicas.len()),
            Level::All => 1 + others >= replicas.len(),
            Level::Copies(count) => others >= count,
        };
        let counted = || self.peers.iter().filter(|peer| counts(peer));
        let any_counts = planted(Fault::CountedLearner);
        let old = counted().filter(|peer| peer.is_replica || any_counts).count();
        let new =
            |next: &[Member]| counted().filter(|it| next.contains(&it.to) || any_counts).count();
        let next = self.next_replicas.as_ref().filter(|_| !planted(Fault::SingleMajority));
        is_met_in(&self.configuration.copies, old)
            && next.is_none_or(|next| is_met_in(next, new(next)))
    }
}

impl Peer {
    fn is_responsive(&self, now_ms: u64) -> bool {
        self.last_seen_ms.is_some_and(|it| now_ms <= it + SILENCE_MS_MAX + self.slack_ms())
    }

    /// The timeout extension for this peer: the transfer time of the large effects in flight to it.
    #[inline]
    fn slack_ms(&self) -> u64 {
        self.large.iter().map(|(_, transfer_ms)| transfer_ms).sum()
    }
}
