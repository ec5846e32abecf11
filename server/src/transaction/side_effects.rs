//! What others see of a transaction. It is collected while an attempt runs and takes effect at
//! commit, so an attempt that is rolled back leaves no trace.

use smallvec::SmallVec;
use velodrome_metrics::calls::Calls;
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::ArgumentBuffer;
use velodrome_transactions::{Call, Source};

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
    /// How often each command failed with each error code.
    errors: Vec<(&'static Spec, Vec<u8>, u64)>,
    /// The time that each command of `EXEC` took, with its arguments if that was long.
    pub(crate) timings: Vec<(&'static Spec, u64, Option<ArgumentBuffer>)>,
    /// The commands for `MONITOR`, and how many more did not fit.
    pub(crate) monitored: Vec<Monitored>,
    pub(crate) unmonitored: usize,
    monitored_bytes: usize,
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
        let Some(error) = reply.strip_prefix(b"-") else { return };
        // With the space that ends it, as the statistics expect.
        let code = error.split_inclusive(u8::is_ascii_whitespace).next().unwrap_or_default();
        match self.errors.iter_mut().find(|it| it.0.id == spec.id && it.1 == code) {
            Some((.., count)) => *count += 1,
            None => self.errors.push((spec, code.to_vec(), 1)),
        }
    }

    /// Adds the commands that were called, and their errors, to the statistics.
    pub(crate) fn add_calls_to(&self, calls: &mut Calls) {
        self.calls.iter().for_each(|(spec, count)| calls.count_many(spec, *count));
        for (spec, code, count) in &self.errors {
            (0..*count).for_each(|_| calls.failed(spec, code));
        }
    }

    pub(super) fn time(&mut self, call: &Call<'_>, took_ns: u64, slow_ns: u64) {
        let args = (took_ns >= slow_ns).then(|| ArgumentBuffer::of(call.args));
        self.timings.push((call.spec, took_ns, args));
    }
}
