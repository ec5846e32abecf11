//! Bugs that the simulation plants, one for each guarantee, to prove that it would find them.

/// A way to break one guarantee of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A transaction takes a further lock although a later command has used the slot.
    LateLock,
    /// A command on the client's shard overtakes those that the client has sent to others.
    Overtaking,
    /// A pipeline goes on behind a script that may restart.
    PipelinedRestart,
    /// A pipeline goes on behind a script that may wait for stores in its home.
    UndrainedScript,
    /// A script borrows stores within its batch, and so overtakes the batches that follow.
    LoanWithinBatch,
    /// A script that has waited for stores runs during a `CLIENT PAUSE`.
    UnpausedScript,
    /// A borrower overtakes the batches that are in transit to the store.
    SkippedBatches,
    /// A borrower overtakes a part of a split command that is in transit to the store.
    OvertakenPart,
    /// A part of a write does not queue for its slots.
    UnqueuedPart,
    /// A pipeline goes on behind a split read, which may be repeated.
    PipelinedParts,
    /// Each part of a split command goes by its own shard's clock.
    SeparateClocks,
    /// Each part of a write is logged by itself.
    LoggedParts,
    /// A part of a read returns what no quorum has yet.
    UnconfirmedPart,
    /// A script that continues with a coordinator does not enter the locks that it has.
    UnlockedContinuation,
    /// Each step reads the clock again.
    RunningClock,
    /// An admitted transaction stops at the memory limit.
    NoOverdraft,
    /// An attempt that is rolled back publishes its side effects.
    LeakedSideEffects,
    /// Blocked clients are served after the pushing command's commit.
    LateServing,
    /// Each shard logs its part of a transaction by itself.
    SeparateLogging,
    /// A shard blocks until the entries before its own are complete.
    #[cfg(test)]
    BlockingAppend,
    /// A snapshot's items wait for the end of the turn, and follow later changes.
    LateChunk,
    /// A store stops recording for a snapshot after its own last item.
    ShortRecording,
    /// The log's sequencer passes the record of a writer that was preempted.
    SkippedWriter,
    /// A round of the log ends while its stores' entries wait behind such a record.
    EarlyRoundEnd,
    /// Writes go on while the log's ring is full.
    IgnoredOverflow,
    /// The log publishes only the offsets that are confirmed, and not those that have failed.
    ForgottenFailure,
    /// Replies wait for an offset that a full disk will not reach.
    IgnoredFullDisk,
    /// A lone writer leaves its entry to the shard that sends the log.
    DelegatedEntry,
    /// A transaction on several groups commits in each by itself.
    SkippedPrepare,
    /// A group that learns of a commit from the others does not apply its changes.
    LostRedo,
    /// A slot serves requests while the outcome of a prepared change to it is unknown.
    ServingInDoubt,
    /// A request overtakes an earlier one of its connection that is being retried.
    OvertakenRetry,
    /// A script is ordered as if it used only the key that it declares.
    OvertakingScript,
    /// A command without locks depends on what two groups may lose.
    TwoDependencies,
    /// A command without locks returns what no quorum has yet.
    UnconfirmedRead,
    /// A store is lent while requests for it wait for a retry.
    LentWithRetries,
    /// Each change is an entry of the shared log by itself.
    SplitEntry,
    /// Entries overtake a reserved one.
    OvertakenEntry,
    /// A borrowed store is given back before its entry has a number.
    LateNumber,
    /// A primary steps down while a transaction is committed on only some shards.
    EarlyDemotion,
    /// A read does not wait for the last entry of its slot.
    UnconfirmedSlot,
    /// A follower acknowledges entries before its stores have them.
    EarlyLogAck,
    /// A command that runs ahead of earlier replies may wait, and then run on the next primary.
    RetriedAhead,
    /// A resynchronisation skips groups in which the follower is ahead.
    SkippedGroup,
    /// A search reads slots that have uncommitted changes.
    UncommittedSearch,
    /// Keys change slots before every shard has closed their database.
    EarlyRelocation,
    /// A database opens although the move of its keys was interrupted.
    EarlyOpening,
    /// A read without locks takes a slot that is locked or unconfirmed.
    VersionUnderLock,
    /// It validates a node's values before the other nodes have answered.
    EarlyValidation,
    /// It reads the keys that it does not validate before the other nodes have answered.
    EarlyOwnRead,
    /// It skips the validation of values that are younger than the read.
    YoungValues,
}

#[cfg(test)]
thread_local! {
    /// The bug in the nodes that this thread simulates.
    pub(crate) static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    #[cfg(test)]
    pub(crate) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    /// Never outside tests.
    #[cfg(not(test))]
    #[inline(always)]
    pub(crate) fn is_planted(self) -> bool {
        false
    }
}
