//! What others see of a transaction. It is collected while an attempt runs and takes effect at
//! commit, so an attempt that is rolled back leaves no trace.

use std::sync::Arc;

use smallvec::SmallVec;
use velodrome_acl::audit::OBJECT_BYTES_MAX;
use velodrome_acl::permission::{Context, Denial};
use velodrome_metrics::slow_log::{Measured, Thresholds};
use velodrome_protocol::command::{Command, Spec};
use velodrome_protocol::resp::{ArgumentBuffer, Encoded};
use velodrome_transactions::{Call, CallError, Source};

use crate::limits::{
    AUDITED_RESTORES_MAX, DENIALS_PER_TRANSACTION_MAX, MESSAGES_QUEUED_BYTES_MAX, MONITOR_BYTES_MAX,
};
use crate::mail::client::Client;
use crate::mail::records::{Counted, Name, Timing};
use crate::pubsub::Publication;
use crate::pubsub::events::Event;

/// The side effects of one attempt. `request/record.rs` applies them.
#[derive(Debug, Default)]
pub(crate) struct SideEffects {
    /// How often each command was called by `EXEC` or by a script.
    pub(crate) calls: SmallVec<(&'static Spec, u64), 4>,
    /// The calls that were timed.
    pub(crate) timings: SmallVec<(&'static Spec, Timing), 2>,
    /// `None` while there are none, as in most transactions.
    pub(crate) rare: Option<Box<RareEffects>>,
    /// A coordinator has written, and used keys of several groups.
    pub(crate) is_cross_group_write: bool,
}

#[derive(Debug, Default)]
pub(crate) struct RareEffects {
    /// Keyspace notifications and published messages, in the order of their commands.
    pub(crate) messages: Vec<Announcement>,
    messages_bytes: usize,
    pub(crate) has_lost_events: bool,
    pub(crate) errors: Vec<ErrorCount>,
    pub(crate) denials: Vec<Denial>,
    /// For the audit log. Other audited commands cannot be undone, so they do not wait for a commit.
    pub(crate) restores: Vec<(&'static Spec, Source)>,
    /// The calls that may belong in a command log.
    pub(crate) notable: Vec<Notable>,
    /// The client, if `EXEC` has changed its name or its user.
    pub(crate) changed_client: Option<Arc<Client>>,
    notable_bytes: usize,
    /// The commands for `MONITOR`, and how many more did not fit.
    pub(crate) monitored: Vec<Monitored>,
    pub(crate) unmonitored: usize,
    monitored_bytes: usize,
}

/// How often errors with one code occurred.
#[derive(Debug)]
pub(crate) struct ErrorCount {
    pub(crate) counted: Counted,
    pub(crate) code: Vec<u8>,
    pub(crate) count: u64,
}

#[derive(Debug)]
pub(crate) struct Notable {
    pub(crate) spec: &'static Spec,
    pub(crate) measured: Measured,
    pub(crate) args: ArgumentBuffer,
    /// [`RareEffects::changed_client`] at the time.
    pub(crate) client: Option<Arc<Client>>,
}

/// A message for subscribers.
#[derive(Debug)]
pub(crate) enum Announcement {
    Event(Event),
    Publication(Publication),
}

/// A command as `MONITOR` shows it.
#[derive(Debug)]
pub(crate) struct Monitored {
    pub(crate) spec: &'static Spec,
    pub(crate) args: ArgumentBuffer,
    pub(crate) db: u8,
    pub(crate) is_from_script: bool,
}

impl SideEffects {
    /// Adds a keyspace notification. Beyond the limit it is lost, as it would be in transit.
    pub(crate) fn notify(&mut self, event: Event) {
        let rare = self.rare.get_or_insert_default();
        rare.has_lost_events |= rare.messages_bytes > MESSAGES_QUEUED_BYTES_MAX;
        if !rare.has_lost_events {
            rare.messages_bytes += size_of::<Announcement>() + event.key.len();
            rare.messages.push(Announcement::Event(event));
        }
    }

    /// Adds a published message. Returns false if the transaction has published too much.
    pub(crate) fn publish(&mut self, publication: Publication) -> bool {
        let rare = self.rare.get_or_insert_default();
        let fits = rare.messages_bytes <= MESSAGES_QUEUED_BYTES_MAX;
        if fits {
            rare.messages_bytes += size_of::<Announcement>() + publication.len();
            rare.messages.push(Announcement::Publication(publication));
        }
        fits
    }

    pub(crate) fn has_messages(&self) -> bool {
        self.rare.as_ref().is_some_and(|it| !it.messages.is_empty())
    }

    /// Shows a command to monitors, unless they have seen it arrive.
    pub(crate) fn monitor(&mut self, call: &Call<'_>, db: u8) {
        if !(matches!(call.source, Source::Multi | Source::Script) || call.is_script()) {
            return;
        }
        let rare = self.rare.get_or_insert_default();
        if rare.monitored_bytes > MONITOR_BYTES_MAX {
            rare.unmonitored += 1;
            return;
        }
        let args = ArgumentBuffer::of(call.args);
        let is_from_script = call.source == Source::Script;
        rare.monitored_bytes += args.len_bytes();
        rare.monitored.push(Monitored { spec: call.spec, args, db, is_from_script });
    }

    /// Records a command of `EXEC` or of a script that has ended with this reply. It was timed unless
    /// its sampling weight is 0.
    #[inline(always)]
    pub(crate) fn end_call(
        &mut self,
        call: &Call<'_>,
        reply: &[u8],
        (measured, weight): (Measured, u32),
        thresholds: &Thresholds,
    ) {
        let is_logged = match call.source {
            Source::Client | Source::Blocked => return,
            Source::Multi => {
                if weight > 0 {
                    let timing = Timing { queued_ns: 0, took_ns: measured.took_ns, weight };
                    self.timings.push((call.spec, timing));
                }
                true
            }
            Source::Script => thresholds.logs_script_calls,
        };
        self.count(call.spec, reply);
        if let Command::Restore { .. } = call.command {
            self.keep_restore(call);
        }
        if is_logged && thresholds.are_reached(measured, call.args) {
            self.keep_notable(call, measured);
        }
    }

    #[cold]
    fn keep_restore(&mut self, call: &Call<'_>) {
        let restores = &mut self.rare.get_or_insert_default().restores;
        if restores.len() < AUDITED_RESTORES_MAX {
            restores.push((call.spec, call.source));
        }
    }

    #[cold]
    fn keep_notable(&mut self, call: &Call<'_>, measured: Measured) {
        let rare = self.rare.get_or_insert_default();
        // The queue of MULTI has a limit of its own, but a script may call without end.
        if call.source == Source::Multi || rare.notable_bytes <= MONITOR_BYTES_MAX {
            rare.notable_bytes += size_of::<ArgumentBuffer>() + call.args.total_len_max();
            let args = ArgumentBuffer::of(call.args);
            let client = rare.changed_client.clone();
            rare.notable.push(Notable { spec: call.spec, measured, args, client });
        }
    }

    #[inline]
    fn count(&mut self, spec: &'static Spec, reply: &[u8]) {
        match self.calls.iter_mut().find(|(other, _)| other.id == spec.id) {
            Some((_, count)) => *count += 1,
            None => self.calls.push((spec, 1)),
        }
        if Encoded(reply).is_error() {
            self.count_error(Counted::Failed(Name(Some(spec))), reply);
        }
    }

    pub(crate) fn record_error(&mut self, error: CallError, reply: &[u8]) {
        match error {
            CallError::Rejected(spec) => self.count_error(Counted::Rejected(Name(spec)), reply),
            CallError::Denied(spec, denial) => {
                // Redis counts only the error for a queued command.
                let rejected = (denial.context == Context::Script).then_some(spec);
                self.count_error(Counted::Rejected(Name(rejected)), reply);
                self.record_denial(*denial);
            }
            CallError::Invalid(spec) => self.count(spec, reply),
            CallError::PassedOn => self.count_error(Counted::Twice, reply),
        }
    }

    /// Records a denial for the ACL log and the audit log.
    pub(super) fn record_denial(&mut self, mut denial: Denial) {
        denial.object = denial.object.iter().copied().take(OBJECT_BYTES_MAX).collect();
        let denials = &mut self.rare.get_or_insert_default().denials;
        denials.extend((denials.len() < DENIALS_PER_TRANSACTION_MAX).then_some(denial));
    }

    #[cold]
    fn count_error(&mut self, counted: Counted, reply: &[u8]) {
        let Some(error) = Encoded(reply).error() else { return };
        // With the space that ends it, as the statistics expect.
        let code = error.split_inclusive(u8::is_ascii_whitespace).next().unwrap_or_default();
        let errors = &mut self.rare.get_or_insert_default().errors;
        match errors.iter_mut().find(|it| it.counted == counted && it.code == code) {
            Some(known) => known.count += 1,
            None => errors.push(ErrorCount { counted, code: code.to_vec(), count: 1 }),
        }
    }
}
