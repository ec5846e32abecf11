//! What others see of a transaction. It is collected while an attempt runs and takes effect at
//! commit, so an attempt that is rolled back leaves no trace.

use smallvec::SmallVec;
use velodrome_metrics::calls::Calls;
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::ArgumentBuffer;
use velodrome_transactions::{Call, CallError, Source};

use crate::limits::{MONITOR_BYTES_MAX, PUBLISHED_BYTES_MAX};
use crate::pubsub::Publication;
use crate::pubsub::events::Event;

/// The side effects of one attempt.
#[derive(Debug, Default)]
pub(crate) struct SideEffects {
    /// Keyspace notifications and published messages, in the order of their commands.
    pub(crate) messages: Vec<Announcement>,
    messages_bytes: usize,
    /// How often each command was called by `EXEC` or by a script.
    calls: SmallVec<[(&'static Spec, u64); 4]>,
    /// How often each error occurred with each code.
    errors: Vec<(Counted, Vec<u8>, u64)>,
    /// The time that each command of `EXEC` and each slow one of a script took, with its arguments if
    /// that was long.
    pub(crate) timings: Vec<(&'static Spec, u64, Option<ArgumentBuffer>)>,
    /// The memory of the timings of scripts.
    script_timings_bytes: usize,
    /// The commands for `MONITOR`, and how many more did not fit.
    pub(crate) monitored: Vec<Monitored>,
    pub(crate) unmonitored: usize,
    monitored_bytes: usize,
}

/// How an error is counted.
#[derive(Clone, Copy, Debug)]
enum Counted {
    Failed(&'static Spec),
    Rejected(Option<&'static Spec>),
    /// It is about to be counted again, as the reply of a script.
    Twice,
}

impl PartialEq for Counted {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Failed(one), Self::Failed(other)) => one.id == other.id,
            (Self::Rejected(one), Self::Rejected(other)) => {
                one.map(|it| it.id) == other.map(|it| it.id)
            }
            (Self::Twice, Self::Twice) => true,
            _ => false,
        }
    }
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
    /// Adds a keyspace notification. Beyond the limit it is dropped, as it would be in transit.
    pub(super) fn notify(&mut self, event: Event) {
        if self.messages_bytes <= PUBLISHED_BYTES_MAX {
            self.messages_bytes += size_of::<Announcement>() + event.key.len();
            self.messages.push(Announcement::Event(event));
        }
    }

    /// Adds a published message. Returns false if the transaction has published too much.
    pub(super) fn publish(&mut self, publication: Publication, bytes_max: usize) -> bool {
        let fits = self.messages_bytes <= bytes_max;
        if fits {
            self.messages_bytes += size_of::<Announcement>() + publication.len();
            self.messages.push(Announcement::Publication(publication));
        }
        fits
    }

    pub(super) fn monitor(&mut self, call: &Call<'_>, db: u8) {
        if self.monitored_bytes > MONITOR_BYTES_MAX {
            self.unmonitored += 1;
            return;
        }
        let (args, is_from_script) = (ArgumentBuffer::of(call.args), call.source == Source::Script);
        self.monitored_bytes += args.len_bytes();
        self.monitored.push(Monitored { spec: call.spec, args, db, is_from_script });
    }

    /// Counts a command that has ended with this reply.
    pub(crate) fn count(&mut self, spec: &'static Spec, reply: &[u8]) {
        match self.calls.iter_mut().find(|(other, _)| other.id == spec.id) {
            Some((_, count)) => *count += 1,
            None => self.calls.push((spec, 1)),
        }
        self.count_error(Counted::Failed(spec), reply);
    }

    pub(crate) fn record_error(&mut self, error: CallError, reply: &[u8]) {
        match error {
            CallError::Rejected(spec) => self.count_error(Counted::Rejected(spec), reply),
            CallError::Invalid(spec) => self.count(spec, reply),
            CallError::PassedOn => self.count_error(Counted::Twice, reply),
        }
    }

    #[inline]
    fn count_error(&mut self, counted: Counted, reply: &[u8]) {
        let Some(error) = reply.strip_prefix(b"-") else { return };
        // With the space that ends it, as the statistics expect.
        let code = error.split_inclusive(u8::is_ascii_whitespace).next().unwrap_or_default();
        match self.errors.iter_mut().find(|it| it.0 == counted && it.1 == code) {
            Some((.., count)) => *count += 1,
            None => self.errors.push((counted, code.to_vec(), 1)),
        }
    }

    /// Adds the commands that were called, and their errors, to the statistics.
    pub(crate) fn add_calls_to(&self, calls: &mut Calls) {
        self.calls.iter().for_each(|(spec, count)| calls.count_many(spec, *count));
        for (counted, code, count) in &self.errors {
            (0..*count).for_each(|_| match *counted {
                Counted::Failed(spec) => calls.failed(spec, code),
                Counted::Rejected(spec) => calls.rejected(spec, &String::from_utf8_lossy(code)),
                Counted::Twice => calls.uncount_error(code),
            });
        }
    }

    pub(super) fn time(&mut self, call: &Call<'_>, took_ns: u64, slow_ns: u64) {
        let args = (took_ns >= slow_ns).then(|| ArgumentBuffer::of(call.args));
        self.timings.push((call.spec, took_ns, args));
    }

    /// Keeps a script's call for the slow log, if it was slow and the script has not made too many of those.
    pub(super) fn time_script_call(&mut self, call: &Call<'_>, took_ns: u64, slow_ns: u64) {
        if took_ns >= slow_ns && self.script_timings_bytes <= MONITOR_BYTES_MAX {
            self.script_timings_bytes += size_of::<ArgumentBuffer>() + call.args.total_len_max();
            self.time(call, took_ns, slow_ns);
        }
    }
}
