//! Protocol bugs that tests inject to prove that the simulation detects them. They are compiled out
//! of other builds.

/// A deliberate protocol bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(test), expect(unreachable_pub))]
pub enum Fault {
    /// Quorum reads complete without a barrier.
    NoBarrier,
    /// Reads join a barrier that was sent before they arrived.
    JoinedBarrier,
    /// Replicas report their position without promising the new epoch.
    NoSeal,
    /// Replicas accept messages from epochs below the promised one.
    NoFence,
    /// A replica counts towards the quorum before it has caught up.
    EarlyAdmission,
    /// A replica acknowledges effects that it has not applied.
    EarlyAck,
    /// Learners count towards the quorum.
    CountedLearner,
    /// The least advanced replica is promoted.
    LeastAdvanced,
    /// A replica keeps writes that the new primary lacks.
    KeptTail,
    /// The replica set changes without a majority in both the old and the new set.
    SingleMajority,
    /// Acknowledgements that a learner sent before it last cleared its store still count.
    StaleLearner,
    /// Acknowledgements that a learner sent before a configuration that the primary skipped still
    /// count.
    SkippedRevision,
    /// Positions compare by the epoch of the last effect instead of the last epoch joined.
    StalePosition,
    /// A replica reports its position before the lease that it granted has expired.
    EarlyReport,
    /// A primary measures a lease from the arrival of the grant instead of from its request.
    LateCount,
    /// A primary uses a lease without a margin for clock drift.
    NoMargin,
    /// A primary uses a lease that was granted after the replica had reported its position.
    OutdatedPromise,
    /// A primary serves lease reads after proposing to end its epoch.
    KeptLease,
    /// A primary serves lease reads of data that a quorum has not acknowledged.
    DirtyRead,
    /// A replica with a mixed store becomes primary although another is as advanced.
    MixedPrimary,
    /// A full resynchronisation begins while no other replica could replace its receiver.
    EagerResync,
    /// The shared log's backlog drops effects that no quorum has.
    DroppedUncommitted,
    /// A new primary serves lease reads before a quorum has what it has inherited.
    UnjoinedLease,
    /// Logs merge once each has a majority at its end, which may be different ones.
    MajorityMerge,
    /// A log splits although writes have resumed, and no majority has the last of them.
    UncommittedSplit,
}

#[cfg(test)]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Fault>> = const { std::cell::Cell::new(None) };
}

/// Injects a fault into everything that this thread runs from now on.
#[cfg(test)]
pub fn plant(fault: Option<Fault>) {
    PLANTED.set(fault);
}

#[cfg(test)]
pub(crate) fn planted(fault: Fault) -> bool {
    PLANTED.get() == Some(fault)
}

#[cfg(not(test))]
pub(crate) const fn planted(_: Fault) -> bool {
    false
}
