//! One member's replica of a group: a follower or the primary, as the configuration dictates.

use super::backlog::{Backlog, BacklogPool};
use super::fault::{Fault, planted};
use super::follower::Follower;
use super::primary::{Primary, Refusal};
use super::{
    Action, BEAT_MS, Configuration, Leases, Level, Member, Message, Prefetch, Proposal,
    QUIET_BEAT_MS, Standing, UNLISTED_MS_MAX, Version, WAIT_MS_MAX, Weight,
};

/// The replica of one group on one node.
///
/// A turn is any number of calls followed by `end_turn`. Calls append to `actions`, which the
/// caller executes in order before the next call.
#[derive(Debug)]
pub struct Replica<E> {
    me: Member,
    /// The lowest epoch whose messages are still accepted.
    promised: u32,
    revision: u64,
    /// The last epoch whose primary a configuration has named.
    served_epoch: u32,
    unlisted: Option<UnlistedPrimary>,
    /// The time of the last heartbeat. `None` if the next is due immediately.
    heartbeat_ms: Option<u64>,
    /// The last primary that this replica has followed.
    followed: Option<Member>,
    /// Proposed repeatedly while the group is sealed, or while this replica declines its election.
    report: Option<Proposal>,
    /// The report is withheld until this time, when the previous primary's lease expires.
    report_from_ms: u64,
    /// The report matters only if too few replicas survive, so it is repeated at the idle rate.
    is_backup_report: bool,
    /// It is sealed for a regrouping, so a later epoch may be that of another log.
    is_regrouping: bool,
    keeps_backlog: bool,
    role: Role<E>,
    pool: BacklogPool,
}

/// A primary whose messages have arrived before its configuration.
///
/// If Raft loses that configuration in a forced quorum, this replica has promised an epoch that the group
/// has not reached, and takes no part in it. It therefore seals the group until that is past the epoch.
/// If its configuration is merely outdated, the proposal has no effect.
#[derive(Debug)]
struct UnlistedPrimary {
    member: Member,
    epoch: u32,
    since_ms: u64,
}

impl UnlistedPrimary {
    /// Whether a configuration names this primary, or is past its epoch.
    fn is_covered_by(&self, configuration: &Configuration) -> bool {
        configuration.epoch > self.epoch
            || configuration.epoch == self.epoch && configuration.primary == Some(self.member)
    }
}

#[derive(Debug)]
enum Role<E> {
    Follower(Follower, Backlog<E>),
    Primary(Box<Primary<E>>),
}

impl<E: Clone + Weight> Replica<E> {
    /// An empty replica.
    #[must_use]
    pub fn new(me: Member) -> Self {
        Self::returned(me, Standing::default())
    }

    /// A replica recovered from an earlier incarnation of its node. Its first configuration must be
    /// newer than any that the earlier incarnation saw, so that it keeps that incarnation's
    /// promises.
    #[must_use]
    pub fn returned(me: Member, Standing { position, is_mixed }: Standing) -> Self {
        let role = Role::Follower(Follower::recovered(is_mixed), Backlog::at(position));
        Self {
            me,
            promised: 0,
            revision: 0,
            served_epoch: 0,
            unlisted: None,
            heartbeat_ms: None,
            followed: None,
            report: None,
            report_from_ms: 0,
            is_backup_report: false,
            is_regrouping: false,
            keeps_backlog: false,
            role,
            pool: BacklogPool::default(),
        }
    }

    /// Lets its backlog grow into a pool whenever it becomes the primary.
    #[must_use]
    pub fn with_pool(self, pool: &BacklogPool) -> Self {
        Self { pool: pool.clone(), ..self }
    }

    /// Makes it retain all that its primary does, and as the primary all that no quorum has, which
    /// the caller must limit. The replicas that a failover needs then catch up without a full
    /// resynchronisation, also after a promotion.
    #[must_use]
    pub fn with_whole_backlog(self) -> Self {
        Self { keeps_backlog: true, ..self }
    }

    /// Prefetches what a write or a message uses in these replicas. Each pass follows one more
    /// pointer, so that the cache misses of all replicas overlap.
    #[inline]
    pub fn prefetch<P: Prefetch<E>>(replicas: &[&Self]) {
        for replica in replicas {
            match &replica.role {
                Role::Follower(_, backlog) => backlog.front().into_iter().for_each(P::state),
                Role::Primary(primary) => P::state(&**primary),
            }
        }
        for replica in replicas {
            match &replica.role {
                Role::Follower(_, backlog) => backlog.front().into_iter().for_each(P::effect),
                Role::Primary(primary) => primary.prefetch::<P>(),
            }
        }
        for replica in replicas {
            if let Role::Primary(primary) = &replica.role {
                primary.backlog.front().into_iter().for_each(P::effect);
            }
        }
    }

    /// The replication position to persist, so that the replica can resume from it after a restart.
    #[must_use]
    pub fn standing(&self) -> Standing {
        let is_mixed = matches!(&self.role, Role::Follower(follower, _) if follower.is_mixed());
        Standing { position: self.position(), is_mixed }
    }

    /// The replication position: the last epoch in which the replica was fully synchronised, and
    /// the sequence number of its last effect (replicated change).
    #[must_use]
    pub fn position(&self) -> Version {
        match &self.role {
            Role::Follower(_, backlog) => backlog.position(),
            Role::Primary(primary) => primary.backlog.position(),
        }
    }

    /// Whether this replica is the primary.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        matches!(self.role, Role::Primary(_))
    }

    /// The other replicas with their lag in effects; `None` for one that is not fully synchronised.
    /// Empty unless this is the primary.
    pub fn lags(&self) -> impl Iterator<Item = (Member, Option<u64>)> + '_ {
        let primary = match &self.role {
            Role::Primary(primary) => Some(primary),
            Role::Follower(..) => None,
        };
        primary.into_iter().flat_map(|primary| primary.lags())
    }

    /// Whether this is a primary from which another member is copying its data.
    #[must_use]
    pub fn resynchronises(&self, member: Member) -> bool {
        matches!(&self.role, Role::Primary(primary) if primary.resynchronises(member))
    }

    /// The number of other replicas that have every write so far.
    #[must_use]
    pub fn copies_in_step(&self) -> usize {
        self.copies_at(self.position())
    }

    /// The number of other replicas that have every write up to an earlier `position` of this
    /// primary, as `WAIT` reports them. It is 0 once that epoch has ended.
    #[must_use]
    pub fn copies_at(&self, position: Version) -> usize {
        self.have_reached(position).filter(|(_, has_reached)| *has_reached).count()
    }

    /// Whether each of them has. Empty once that epoch has ended.
    pub fn have_reached(&self, position: Version) -> impl Iterator<Item = (Member, bool)> + '_ {
        let latest = self.position();
        let lags = self.lags().filter(move |_| latest.epoch() == position.epoch());
        lags.map(move |(it, lag)| (it, lag.is_some_and(|lag| position.seq() + lag <= latest.seq())))
    }

    /// Adopts a configuration, unless it is outdated. `leases` are those of this shard.
    pub fn configure(
        &mut self,
        configuration: &Configuration,
        leases: &Leases,
        actions: &mut Vec<Action<E>>,
    ) {
        if configuration.revision <= self.revision {
            return;
        }
        self.revision = configuration.revision;
        self.report = None;
        let sealed = configuration.primary.is_none();
        if !sealed {
            self.served_epoch = configuration.epoch;
        }
        self.unlisted.take_if(|primary| primary.is_covered_by(configuration));
        self.is_regrouping = sealed && configuration.regrouping_primary().is_some();
        if !(sealed && planted(Fault::NoSeal)) {
            self.promise(configuration.epoch, actions);
        }
        let is_replica = configuration.copies.contains(&self.me);
        let is_learner = configuration.learner.is_some_and(|learner| learner.member == self.me);
        // A later incarnation does not count towards the quorum, but may have data that all others
        // have lost.
        let was_replica = configuration.copies.iter().any(|&follower| self.me.follows(follower));
        // The admission of its previous incarnation may be in flight.
        let was_learner = configuration.learner.is_some_and(|it| self.me.follows(it.member));
        if !is_replica && !is_learner && !was_replica && !was_learner {
            self.role = Role::Follower(Follower::default(), Backlog::at(Version::default()));
            actions.push(Action::Clear);
        } else if sealed && (is_replica || was_replica) {
            let position = match &self.role {
                Role::Follower(_, backlog) => backlog.reported(),
                Role::Primary(primary) => primary.backlog.reported(),
            };
            let lease_holder = self.followed.filter(|_| configuration.wanted.is_none());
            let kept_until_ms = lease_holder.map_or(0, |primary| leases.kept_until_ms(primary));
            self.report_from_ms = self.report_from_ms.max(kept_until_ms);
            let (epoch, follower) = (configuration.epoch, self.me);
            self.report = Some(Proposal::Report { epoch, copy: follower, position });
            self.is_backup_report = !is_replica;
            self.heartbeat_ms = None;
        } else if configuration.primary == Some(self.me) && configuration.epoch == self.promised {
            match &mut self.role {
                Role::Primary(primary) => primary.configure(configuration),
                Role::Follower(follower, _)
                    if follower.is_mixed()
                        && !planted(Fault::MixedPrimary)
                        && let Some(proposal) = configuration.yield_to_equal() =>
                {
                    (self.report, self.is_backup_report) = (Some(proposal), false);
                }
                Role::Follower(follower, backlog) => {
                    let backlog = std::mem::replace(backlog, Backlog::at(Version::default()));
                    let mixed = follower.is_mixed();
                    let mut primary =
                        Primary::new(self.me, configuration, backlog, mixed, &self.pool);
                    primary.keeps_backlog = self.keeps_backlog;
                    self.role = Role::Primary(Box::new(primary));
                }
            }
            self.heartbeat_ms = None;
        }
    }

    /// Handles a message from another member.
    pub fn receive(
        &mut self,
        now_ms: u64,
        from: Member,
        message: Message<E>,
        actions: &mut Vec<Action<E>>,
    ) {
        if message.epoch() < self.promised && !planted(Fault::NoFence) || self.is_regrouping {
            return;
        }
        if !matches!(message, Message::Ack { .. }) {
            self.promise(message.epoch(), actions);
            (self.followed, self.report_from_ms) = (Some(from), 0);
            if self.promised > self.served_epoch {
                let since_ms = self.unlisted.as_ref().map_or(now_ms, |it| it.since_ms);
                self.unlisted =
                    Some(UnlistedPrimary { member: from, epoch: self.promised, since_ms });
            }
        }
        match &mut self.role {
            Role::Follower(follower, backlog) => {
                let ack = follower.receive(now_ms, self.revision, message, backlog, actions);
                actions.extend(ack.map(|ack| Action::Send(from, ack)));
                if !self.keeps_backlog {
                    backlog.trim();
                }
            }
            Role::Primary(primary) => primary.acknowledged(now_ms, from, message, actions),
        }
        self.check();
    }

    /// Whether a message has overtaken effects that this replica has yet to receive. If they are still
    /// in transit, delaying it saves a retransmission, or even a full resynchronisation.
    #[must_use]
    pub fn is_early(&self, message: &Message<E>) -> bool {
        if self.is_regrouping {
            return message.epoch() >= self.promised;
        }
        let (Role::Follower(follower, backlog), Message::Append { epoch, oldest, effects, .. }) =
            (&self.role, message)
        else {
            return false;
        };
        let first = effects.first().map_or(*oldest, |(version, _)| version.seq());
        first > backlog.last() + 1
            && [backlog.position().epoch(), self.promised] == [*epoch; 2]
            && !follower.is_resynchronising()
    }

    /// Rejects a replication message whose changes the store has no memory for. They are not
    /// acknowledged. Later effects might free that memory but cannot overtake them, so the replica
    /// resynchronises.
    pub fn decline(
        &mut self,
        now_ms: u64,
        from: Member,
        mut message: Message<E>,
        actions: &mut Vec<Action<E>>,
    ) {
        // A dropped range is requested again after its timeout.
        let Message::Append { epoch, effects, .. } = &mut message else { return };
        effects.clear();
        if *epoch >= self.promised
            && let Role::Follower(follower, _) = &mut self.role
        {
            follower.resynchronise(*epoch);
        }
        self.receive(now_ms, from, message, actions);
    }

    /// Rolls the replication position back. Call when the store failed to execute an action and is
    /// only known to have all writes up to `position`. The caller drops the remaining actions,
    /// including the acknowledgement. The replica resynchronises.
    pub fn rewind(&mut self, position: Version) {
        if matches!(self.role, Role::Follower(..)) {
            self.role = Role::Follower(Follower::recovered(true), Backlog::at(position));
        }
    }

    /// The read lease's expiry time: until then this replica may serve reads without contacting the
    /// others, because no other primary can be elected. `promised` returns the expiry of the lease
    /// from a member.
    #[must_use]
    pub fn leased_until_ms(&self, promised: impl Fn(Member) -> u64) -> u64 {
        let Role::Primary(primary) = &self.role else { return 0 };
        primary.leased_until_ms(promised)
    }

    /// Whether a quorum has every write so far. If not, the reply to a read may have to be
    /// deferred, because the value read could still be lost.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        let Role::Primary(primary) = &self.role else { return false };
        primary.is_confirmed()
    }

    /// The sequence number of the last effect that no failover can lose. `None` unless this is a
    /// primary whose epoch a quorum has joined.
    #[must_use]
    pub fn commit_index(&self) -> Option<u64> {
        let Role::Primary(primary) = &self.role else { return None };
        primary.commit_index()
    }

    /// Whether an effect that matches `predicate` could still be lost because no quorum has it.
    pub fn may_lose(&self, predicate: impl Fn(&E) -> bool) -> bool {
        let Role::Primary(primary) = &self.role else { return true };
        primary.may_lose(predicate)
    }

    /// Checks a write before it is applied, and returns the version to apply it with.
    pub fn prepare(&self, now_ms: u64, level: Level) -> Result<Version, Refusal> {
        let Role::Primary(primary) = &self.role else { return Err(Refusal::NotPrimary) };
        primary.prepare(now_ms, level)
    }

    /// Replicates an effect without waiting for acknowledgements; use `confirm` to wait. Does
    /// nothing unless this is the primary.
    pub fn append(&mut self, now_ms: u64, effect: E, actions: &mut Vec<Action<E>>) {
        if let Role::Primary(primary) = &mut self.role {
            primary.append(now_ms, effect, actions);
        }
    }

    /// Pauses full resynchronisations and handovers while the store has uncommitted changes of a
    /// transaction, whose effects will be passed to [`Replica::follow`] later.
    pub fn hold_back(&mut self, has_uncommitted: bool) {
        if let Role::Primary(primary) = &mut self.role {
            primary.has_uncommitted = has_uncommitted;
        }
    }

    /// Keeps a handover from ending the epoch while writes that [`Replica::prepare`] has accepted
    /// are not appended yet. Unlike with [`Replica::hold_back`], it pauses new ones meanwhile.
    pub fn await_writers(&mut self, has_writers: bool) {
        if let Role::Primary(primary) = &mut self.role {
            primary.has_writers = has_writers;
        }
    }

    /// Waits for acknowledgements: request `ticket` completes once every write so far is replicated
    /// at consistency level `level`.
    pub fn confirm(&mut self, now_ms: u64, ticket: u64, level: Level) -> Result<(), Refusal> {
        let Role::Primary(primary) = &mut self.role else { return Err(Refusal::NotPrimary) };
        let until_ms = now_ms + WAIT_MS_MAX + primary.slack_ms();
        primary.wait(ticket, level, false, until_ms)
    }

    /// Issues a read barrier, like Raft's `ReadIndex`. Confirms what the caller has just read: a
    /// value, a miss, or the failure of a conditional write. Not needed at `Level::One`, where any
    /// replica's data is acceptable.
    pub fn read(&mut self, now_ms: u64, ticket: u64, level: Level) -> Result<(), Refusal> {
        let Role::Primary(primary) = &mut self.role else { return Err(Refusal::NotPrimary) };
        let until_ms = now_ms + WAIT_MS_MAX + primary.slack_ms();
        primary.wait(ticket, level, true, until_ms)
    }

    /// Implements `WAIT`: completes `ticket` once `count` other replicas have every write so far.
    /// At `until_ms` the outcome is `Uncertain`.
    pub fn wait_for_copies(
        &mut self,
        ticket: u64,
        count: usize,
        until_ms: u64,
    ) -> Result<(), Refusal> {
        let Role::Primary(primary) = &mut self.role else { return Err(Refusal::NotPrimary) };
        primary.wait(ticket, Level::Copies(count), false, until_ms)
    }

    /// Completes the waiting requests for whose ticket `is_cancelled` holds, as `Uncertain`.
    pub fn cancel(&mut self, is_cancelled: impl Fn(u64) -> bool, actions: &mut Vec<Action<E>>) {
        if let Role::Primary(primary) = &mut self.role {
            primary.cancel(is_cancelled, actions);
        }
    }

    /// Records that the connection to `from` is alive, which an idle replica rarely observes
    /// itself. Call before each turn in which a heartbeat is due, and when a request is rejected
    /// for lack of a quorum.
    pub fn heard(&mut self, now_ms: u64, from: Member) {
        if let Role::Primary(primary) = &mut self.role {
            primary.mark_alive(now_ms, from);
        }
    }

    /// Postpones retransmission. Records that messages to `to` are still in this node's send queue.
    /// Call at least every `RESEND_MS / 2` while they are.
    pub fn is_sending(&mut self, now_ms: u64, to: Member) {
        if let Role::Primary(primary) = &mut self.role {
            primary.is_sending(now_ms, to);
        }
    }

    /// Records a new connection to `from`. Messages in flight on the old one are lost.
    pub fn reconnected(&mut self, from: Member) {
        self.heartbeat_ms = None;
        if let Role::Primary(primary) = &mut self.role {
            primary.reconnected(from);
        }
    }

    /// Whether the replica is idle, in which case `end_turn` has no work for `QUIET_BEAT_MS`.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        match &self.role {
            Role::Follower(..) => {
                self.report.is_none() || self.is_backup_report && self.heartbeat_ms.is_some()
            }
            Role::Primary(primary) => self.heartbeat_ms.is_some() && primary.is_idle(),
        }
    }

    /// Whether received messages have left output pending, which `end_turn` sends.
    #[must_use]
    pub fn has_to_send(&self) -> bool {
        match &self.role {
            Role::Follower(..) => self.report.is_some(),
            Role::Primary(primary) => primary.has_to_send(),
        }
    }

    /// Whether the next `end_turn` will send a heartbeat.
    #[must_use]
    pub fn is_beat_due(&self, now_ms: u64) -> bool {
        let interval_ms = if self.is_quiet() { QUIET_BEAT_MS } else { BEAT_MS };
        self.heartbeat_ms.is_none_or(|heartbeat_ms| now_ms >= heartbeat_ms + interval_ms)
    }

    /// Sends the turn's output and retransmits what may have been lost. Call promptly after any
    /// event; after a received message, only if the replica `has_to_send`. Also call at least every
    /// `BEAT_MS` while the replica is active, and every `QUIET_BEAT_MS` while it is idle.
    pub fn end_turn(&mut self, now_ms: u64, actions: &mut Vec<Action<E>>) {
        let heartbeat = self.is_beat_due(now_ms);
        if heartbeat {
            self.heartbeat_ms = Some(now_ms);
            if self.unlisted.as_ref().is_some_and(|it| now_ms >= it.since_ms + UNLISTED_MS_MAX) {
                actions.push(Action::Propose(Proposal::Seal { revision: self.revision }));
            }
            let may_report = now_ms >= self.report_from_ms || planted(Fault::EarlyReport);
            let report = self.report.clone().filter(|_| may_report);
            actions.extend(report.map(Action::Propose));
        }
        if let Role::Primary(primary) = &mut self.role {
            primary.end_turn(now_ms, heartbeat, actions);
        }
        self.check();
    }

    /// Asserts the invariants that one replica can see, in builds for tests and simulations.
    #[inline]
    fn check(&self) {
        match &self.role {
            _ if !cfg!(debug_assertions) => {}
            Role::Follower(follower, backlog) => {
                follower.check();
                backlog.check();
            }
            Role::Primary(primary) => primary.check(self.promised),
        }
    }

    /// Fences off all epochs below `epoch`, stepping down if this replica is the primary of one.
    fn promise(&mut self, epoch: u32, actions: &mut Vec<Action<E>>) {
        if epoch <= self.promised {
            return;
        }
        self.promised = epoch;
        if matches!(self.role, Role::Primary(_)) {
            let blank = Role::Follower(Follower::default(), Backlog::at(Version::default()));
            if let Role::Primary(primary) = std::mem::replace(&mut self.role, blank) {
                // No other replica has the uncommitted changes, so they force a resynchronisation.
                let follower = Follower::recovered(primary.has_uncommitted);
                self.role = Role::Follower(follower, primary.step_down(actions));
            }
        }
    }
}
