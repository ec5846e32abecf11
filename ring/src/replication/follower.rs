//! The follower role: a replica that follows the primary of its epoch.
//!
//! It compares its position with the primary's and chooses between partial and full
//! resynchronisation:
//!
//! ```text
//!   primary, epoch 5    ──4:1──4:2──4:3──┬─5:4──5:5──     origin 4:3
//!   replica at 5:4      ──4:1──4:2──4:3────5:4            continues
//!   replica at 4:2      ──4:1──4:2                        continues; joins epoch 5 after 4:3
//!   replica at 4:4      ──4:1──4:2──4:3──4:4              full resync: 4:4 was never confirmed
//!   replica at 3:9                                        full resync: it missed an epoch
//! ```
//!
//! A full resynchronisation replaces the store range by range and never empties it. The replica
//! therefore still has every write that it acknowledged, or a later write of the same key, and may
//! report its old position. But its ranges are of different times, so it is the last choice for a
//! primary.

use super::backlog::Backlog;
use super::fault::{Fault, planted};
use super::{Action, Message, RESEND_MS, Version, Weight};

/// How often the timeout for a range request is doubled: up to 6.4 seconds.
const BACKOFF_DOUBLINGS_MAX: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Follower {
    resync: Option<Resync>,
}

/// The progress of a full resynchronisation.
#[derive(Debug)]
struct Resync {
    epoch: u32,
    /// The ranges up to this cursor have arrived; 0 before the first.
    after: u64,
    /// The last effect that was applied to them.
    seq: u64,
    requested_ms: u64,
    /// How often the next range has been requested. The timeout backs off exponentially, because a
    /// range with a large item is slow and must not be sent many times.
    attempts: u32,
    /// Whether a range has arrived, in this epoch or an earlier one.
    mixed: bool,
}

impl Follower {
    /// A follower whose store was recovered after a restart or demotion. `mixed` means that a full
    /// resynchronisation of the store was interrupted.
    pub(super) fn recovered(mixed: bool) -> Self {
        // No primary has epoch 0, so the first message from a primary decides how to continue.
        let resync = Resync { epoch: 0, after: 0, seq: 0, requested_ms: 0, attempts: 0, mixed };
        Self { resync: mixed.then_some(resync) }
    }

    pub(super) fn check(&self) {
        let has_ranges = self.resync.as_ref().is_some_and(|it| it.after > 0);
        assert!(!has_ranges || self.is_mixed(), "part of a resynchronisation mixes the store");
    }

    pub(super) fn is_resynchronising(&self) -> bool {
        self.resync.is_some()
    }

    /// Whether a full resynchronisation has replaced only part of the store, which then mixes old
    /// and new data.
    #[inline]
    pub(super) fn is_mixed(&self) -> bool {
        self.resync.as_ref().is_some_and(|resync| resync.mixed)
    }

    /// Stops following the effects of `epoch` and starts a full resynchronisation.
    pub(super) fn resynchronise(&mut self, epoch: u32) {
        let has_begun = |resync: &Resync| resync.epoch == epoch && resync.after == 0;
        if !self.resync.as_ref().is_some_and(has_begun) {
            let mixed = self.is_mixed();
            self.resync =
                Some(Resync { epoch, after: 0, seq: 0, requested_ms: 0, attempts: 0, mixed });
        }
    }

    /// Handles a message from the primary of the promised epoch, and returns the acknowledgement.
    pub(super) fn receive<E: Clone + Weight>(
        &mut self,
        now_ms: u64,
        revision: u64,
        message: Message<E>,
        backlog: &mut Backlog<E>,
        actions: &mut Vec<Action<E>>,
    ) -> Option<Message<E>> {
        match message {
            Message::Append { epoch, origin, oldest, effects, barrier } => {
                let sent = effects.last().map_or(0, |(version, _)| version.seq());
                self.choose_sync_mode(epoch, origin, oldest, backlog);
                for (version, effect) in effects {
                    self.apply(version, effect, backlog, actions);
                }
                // Effects that all replicas have are no longer needed; free them now so that their
                // memory is reused.
                let retained = (backlog.last() + 1).saturating_sub(oldest) as usize;
                backlog.truncate_front(retained);
                if self.resync.is_none() && origin.is_none_or(|at| at.seq() <= backlog.last()) {
                    backlog.join(epoch);
                }
                Some(self.acknowledge(now_ms, revision, epoch, (barrier, sent), backlog))
            }
            Message::Range { epoch, seq, after, until, items } => {
                let Some(resync) = &mut self.resync else { return None };
                let next = after == resync.after && (after == 0 || seq == resync.seq);
                if resync.epoch != epoch || !next {
                    return None;
                }
                actions.push(Action::Replace { after, until, items });
                (resync.seq, resync.mixed) = (seq, true);
                (resync.requested_ms, resync.attempts) = (0, 0);
                match until {
                    Some(until) => resync.after = until,
                    None => {
                        self.resync = None;
                        *backlog = Backlog::at(Version::new(epoch, seq));
                    }
                }
                Some(self.acknowledge(now_ms, revision, epoch, (0, 0), backlog))
            }
            Message::Ack { .. } => None,
        }
    }

    /// Continues from the current position if it is part of the primary's history and the missing
    /// effects are still in its backlog. Otherwise starts a full resynchronisation.
    fn choose_sync_mode<E: Clone + Weight>(
        &mut self,
        epoch: u32,
        origin: Option<Version>,
        oldest: u64,
        backlog: &Backlog<E>,
    ) {
        let current = |resync: &Resync| {
            resync.epoch == epoch && (resync.after == 0 || resync.seq + 1 >= oldest)
        };
        if self.resync.as_ref().is_some_and(current) {
            return;
        }
        let position = backlog.position();
        let included = position.epoch() == epoch
            || origin.is_some_and(|origin| {
                let confirmed = position.seq() <= origin.seq() || planted(Fault::KeptTail);
                position.epoch() == origin.epoch() && confirmed
            });
        let mixed = self.is_mixed();
        let continues = included && !mixed && position.seq() + 1 >= oldest;
        let full_resync = Resync { epoch, after: 0, seq: 0, requested_ms: 0, attempts: 0, mixed };
        self.resync = (!continues).then_some(full_resync);
    }

    /// Applies the effect if it is next in sequence.
    fn apply<E: Clone + Weight>(
        &mut self,
        version: Version,
        effect: E,
        backlog: &mut Backlog<E>,
        actions: &mut Vec<Action<E>>,
    ) {
        match &mut self.resync {
            None if version.seq() == backlog.last() + 1 => backlog.push(version, effect.clone()),
            Some(resync) if resync.after > 0 && version.seq() == resync.seq + 1 => resync.seq += 1,
            _ => return,
        }
        actions.push(Action::Apply(version, effect));
    }

    /// Builds the acknowledgement for the primary. During a full resynchronisation it also requests
    /// the next range of items, with exponential backoff.
    fn acknowledge<E: Clone + Weight>(
        &mut self,
        now_ms: u64,
        revision: u64,
        epoch: u32,
        (barrier, sent): (u64, u64),
        backlog: &Backlog<E>,
    ) -> Message<E> {
        let mut range = None;
        let mut seq = backlog.last();
        if let Some(resync) = &mut self.resync {
            seq = resync.seq;
            let backoff_ms =
                RESEND_MS << resync.attempts.saturating_sub(1).min(BACKOFF_DOUBLINGS_MAX);
            if resync.requested_ms == 0 || now_ms >= resync.requested_ms + backoff_ms {
                (resync.requested_ms, resync.attempts) = (now_ms, resync.attempts + 1);
                range = Some(resync.after);
            }
        }
        if planted(Fault::EarlyAck) {
            seq = seq.max(sent);
        }
        let complete = self.resync.is_none() && backlog.position().epoch() == epoch;
        let complete = complete || planted(Fault::EarlyAdmission);
        Message::Ack { epoch, revision, seq, complete, barrier, range }
    }
}
