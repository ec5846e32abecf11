//! `cluster backup`: takes backups, deletes old ones, and reports the outcome to the node.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use jiff::Timestamp;
use signal_hook::consts::{SIGINT, SIGTERM};
use velodrome_commands::file::{Dialect, RdbWriter};
use velodrome_config::human::duration;
use velodrome_config::size::parse_ms;
use velodrome_monitoring::names::printable;
use velodrome_process::failure::DAMAGED;
use velodrome_protocol::resp::encode_command;

use super::BACKUP_FILE;
use super::capacity::Capacity;
use super::cluster::Cluster;
use super::contents::{INDEX_FIELD, MEMORY_FIELD, SCRIPT_FIELD, SETTINGS_FIELD, USER_FIELD};
use super::endpoint::S3Options;
use super::location::{Folder, Location, require_local};
use super::series::{Member, Retention, SHRINKAGE_MAX, State};
use super::settings::Settings;
use crate::connection::{Connection, NodeOptions, strings_of};
use crate::data::destination::{Destination, TAKEN, standard_output};
use crate::data::export::{self, ABORTED, Mode, Timing, Written, require_whole_keyspace};
use crate::data::failover::retrying;
use crate::data::indexes::Index;
use crate::{EXIT_USAGE, Failure, unusable, usage_error};

/// The last one is completed as a fuzzy backup if need be.
const ATTEMPTS_MAX: u32 = 3;
/// Lets a migration or a series of flushes end before the next attempt.
const ATTEMPT_DELAY: Duration = Duration::from_secs(1);
/// How soon a schedule repeats a backup that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(60);
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
const STANDARD_OUTPUT: &str = "standard output";

#[derive(Args)]
pub(crate) struct Backup {
    /// A directory, s3://BUCKET/PREFIX, or - for standard output
    location: PathBuf,
    /// Write to a subdirectory named after the time, then delete all but the newest N good backups, and the
    /// last one before a loss of data
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Run until stopped, and write to a subdirectory named after the time at this interval, such as 6h
    #[arg(long, value_name = "DURATION", value_parser = parse_interval)]
    every: Option<Duration>,
    /// Make the nodes alert once the last backup is older than this; 0 for never [default: twice
    /// --every, else unchanged]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    max_age: Option<Duration>,
    /// Read each key at another moment instead of all at one point in time, which costs writes nothing
    #[arg(long)]
    fuzzy: bool,
    #[command(flatten)]
    s3: S3Options,
}

/// One run of the command.
struct Job<'a> {
    options: &'a Backup,
    cluster: Cluster<'a>,
    location: Location,
    is_stopped: Arc<AtomicBool>,
}

/// A backup that has been stored.
struct Completed {
    summary: String,
    /// Why the command fails nevertheless.
    flaw: Option<Failure>,
}

impl Backup {
    /// Passes the summary of each backup to `announce`, unless standard output has the backup itself.
    pub(crate) fn run(&self, node: &NodeOptions, announce: &dyn Fn(String)) -> Result<(), Failure> {
        let location = Location::parse(&self.location)?;
        if let Location::Path(path) = &location {
            require_local(path)?;
        }
        let job = Job {
            options: self,
            cluster: Cluster::new(node),
            location,
            is_stopped: Arc::default(),
        };
        if matches!(job.location, Location::Stream) {
            if self.is_series() {
                return Err(usage_error(
                    "--keep and --every need a directory or s3://BUCKET/PREFIX",
                ));
            }
            return job.conclude(job.store(), &|summary| eprint!("{summary}"));
        }
        job.catch_signals().map_err(|error| format!("cannot handle signals: {error}"))?;
        match self.every {
            Some(interval) => job.run_schedule(interval, announce),
            None => job.conclude(job.store(), announce),
        }
    }

    fn is_series(&self) -> bool {
        self.keep.is_some() || self.every.is_some()
    }
}

impl Job<'_> {
    /// The first signal discards the unfinished backup, and the second ends the process at once.
    fn catch_signals(&self) -> io::Result<()> {
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register_conditional_shutdown(signal, 1, self.is_stopped.clone())?;
            signal_hook::flag::register(signal, self.is_stopped.clone())?;
        }
        Ok(())
    }

    /// The series itself says when the next backup is due, so a restart neither skips nor repeats one.
    fn run_schedule(&self, interval: Duration, announce: &dyn Fn(String)) -> Result<(), Failure> {
        let folder = self.location.folder(&self.options.s3);
        let folder = folder.inspect_err(|failure| self.report(false, Some(failure)))?;
        // Learns the other nodes now, because the given one may be gone when the first backup is due.
        drop(self.cluster.open());
        // If the series cannot be listed, the backup reports that.
        let age_ms = folder.and_then(|it| it.series().ok()?.age_ms(Timestamp::now()));
        let mut delay =
            age_ms.map_or(Duration::ZERO, |ms| interval.saturating_sub(Duration::from_millis(ms)));
        loop {
            if !delay.is_zero() {
                eprintln!("The next backup starts in {}.", duration(delay.as_millis() as u64));
            }
            if !self.sleep(delay) {
                return Ok(());
            }
            let (started, outcome) = (Instant::now(), self.store());
            delay = match outcome {
                Ok(_) => interval.saturating_sub(started.elapsed()),
                Err(_) if self.is_stopped.load(Ordering::Relaxed) => return Ok(()),
                Err(_) => interval.min(RETRY_DELAY),
            };
            if let Err(failure) = self.conclude(outcome, announce) {
                eprintln!("velodrome cluster: {failure}");
            }
        }
    }

    /// Returns false if a signal has come.
    fn sleep(&self, delay: Duration) -> bool {
        let started = Instant::now();
        while !self.is_stopped.load(Ordering::Relaxed) {
            let Some(left) = delay.checked_sub(started.elapsed()) else { return true };
            thread::sleep(left.min(SIGNAL_POLL_INTERVAL));
        }
        false
    }

    fn conclude(
        &self,
        outcome: Result<Completed, Failure>,
        announce: &dyn Fn(String),
    ) -> Result<(), Failure> {
        let Completed { summary, flaw } =
            outcome.inspect_err(|failure| self.report(false, Some(failure)))?;
        self.report(true, flaw.as_ref());
        announce(summary);
        flaw.map_or(Ok(()), Err)
    }

    /// Stores one backup, and applies the retention.
    fn store(&self) -> Result<Completed, Failure> {
        // The settings are read anew, because credentials rotate.
        let Some(folder) = self.location.folder(&self.options.s3)? else {
            return self.write(None);
        };
        let has_backup = folder.backup().map_err(unusable(&folder))?.is_some();
        let series = folder.series().map_err(unusable(&folder))?;
        if has_backup {
            return Err(format!("{folder} already has a backup: specify a new location").into());
        } else if !self.options.is_series() && series.current().is_some() {
            return Err(format!("{folder} has a series of backups: add to it with --keep N").into());
        } else if !self.options.is_series() {
            return self.write(Some(&folder));
        }
        if let Some(Member { name, .. }) = series.in_future(Timestamp::now()) {
            eprintln!(
                "{folder}/{name} is dated in the future, so new backups get later names still. Check \
                 this machine's clock, or move such backups away."
            );
        }
        let name = series.next_name(Timestamp::now());
        let member = folder.join(&name);
        let mut completed = self.write(Some(&member)).inspect_err(|_| member.delete_if_empty())?;
        if let Some(flaw) = &completed.flaw
            && !self.mark_failed(&member, flaw)
        {
            return Ok(completed);
        }
        if let Some(keep) = self.options.keep
            && let Err(error) =
                delete_expired(&folder, &name, keep as usize, &mut completed.summary)
        {
            let failure = unusable(format!("cannot delete old backups in {folder}"))(error);
            completed.flaw.get_or_insert(failure);
        }
        Ok(completed)
    }

    /// Keeps the backup of a failed run from displacing good ones in a series. Returns whether that has worked.
    fn mark_failed(&self, member: &Folder, failure: &Failure) -> bool {
        let marked = member.mark_failed(&failure.text);
        marked
            .inspect_err(|error| eprintln!("{member} cannot be marked as failed: {error}"))
            .is_ok()
    }

    /// Writes a backup to a folder, or else to standard output, which cannot be begun again.
    fn write(&self, folder: Option<&Folder>) -> Result<Completed, Failure> {
        let name = folder.map_or(STANDARD_OUTPUT.into(), |it| format!("{it}/{BACKUP_FILE}"));
        let (mut connection, started) = (self.cluster.open()?, Instant::now());
        require_whole_keyspace(&mut connection)?;
        let mut attempts_left = if folder.is_some() { ATTEMPTS_MAX } else { 1 };
        let written = loop {
            attempts_left -= 1;
            let mode = match attempts_left {
                _ if self.options.fuzzy => Mode::Fuzzy,
                0 => Mode::Preferred,
                _ => Mode::PointInTime,
            };
            match self.attempt(&mut connection, (folder, &name), mode) {
                Err(Failure { code: ABORTED, text }) => {
                    eprintln!("Starting again, because {text}.");
                    self.sleep(ATTEMPT_DELAY);
                }
                // The node has restarted, or has not answered in time.
                Err(Failure { code: EXIT_USAGE, .. }) if attempts_left > 0 => {
                    eprintln!("Starting again, because the connection to the node was lost.");
                    self.sleep(ATTEMPT_DELAY);
                    connection = self.cluster.open()?;
                }
                written => break written?,
            }
        };
        let flaw = match &written.timing {
            Timing::Aborted(reason) => Some(Failure::from(format!(
                "the backup is complete but fuzzy, because {reason}. Repeat it, or accept that with --fuzzy"
            ))),
            _ => None,
        };
        Ok(Completed { summary: written.summary(&name, started), flaw })
    }

    fn attempt(
        &self,
        connection: &mut Connection,
        (folder, name): (Option<&Folder>, &str),
        mode: Mode,
    ) -> Result<Written, Failure> {
        let mut rdb = RdbWriter::new(Dialect::Redis8);
        for (field, request) in [(USER_FIELD, ["ACL", "LIST"]), (SCRIPT_FIELD, ["SCRIPT", "DUMP"])]
        {
            let values = retrying(|| connection.call_with(&request, strings_of))?;
            values.iter().for_each(|value| rdb.field(field, value));
        }
        for Index { name, definition } in retrying(|| Index::read_all(connection))? {
            match definition {
                Ok(words) => {
                    let (words, mut value) = ([&name].into_iter().chain(&words), Vec::new());
                    encode_command(&mut value, &words.map(Vec::as_slice).collect::<Vec<_>>());
                    rdb.field(INDEX_FIELD, &value);
                }
                Err(reason) => {
                    eprintln!("Search index '{}' is left out: {reason}.", printable(&name));
                }
            }
        }
        match Settings::read(connection)? {
            Some(settings) => rdb.field(SETTINGS_FIELD, &serde_json::to_vec(&settings.chosen())?),
            None => eprintln!("The node refuses CLUSTER SETTINGS, so the settings are left out."),
        }
        let memory_bytes = Capacity::read(connection)?.and_then(|it| it.data_bytes());
        if let Some(bytes) = memory_bytes {
            rdb.field(MEMORY_FIELD, bytes.to_string().as_bytes());
        }
        let destination: Box<dyn Destination> = match folder {
            Some(folder) => folder.create(BACKUP_FILE, memory_bytes).map_err(unusable(name))?,
            None => Box::new(standard_output().map_err(unusable(name))?),
        };
        let mut out = Transfer::new(destination, &self.is_stopped);
        let written = export::write(connection, rdb, (&mut out, name), mode, true, None)?;
        out.destination.commit().map_err(unusable(name))?;
        if let Some(folder) = folder {
            self.read_back(folder, name, out.digest)?;
        }
        Ok(written)
    }

    /// Deletes a damaged backup, which a restore would otherwise choose as the newest.
    fn read_back(&self, folder: &Folder, name: &str, written: Digest) -> Result<(), Failure> {
        let read = || -> io::Result<_> {
            let mut read = Transfer::new(io::sink(), &self.is_stopped);
            let stored = folder.backup()?.ok_or(io::ErrorKind::NotFound)?;
            io::copy(&mut stored.bytes()?, &mut read)?;
            Ok((stored, read.digest))
        };
        let unverified = |error| {
            let failure = unusable(format!("{name} was written, but cannot be verified"))(error);
            if self.options.is_series() {
                self.mark_failed(folder, &failure);
            }
            failure
        };
        let (stored, digest) = read().map_err(unverified)?;
        if digest == written {
            return Ok(());
        }
        // It may be the backup of another run, which looks damaged too if it has replaced this one during a read.
        if stored.is_intact().map_err(unverified)? || read().map_err(unverified)?.1 != digest {
            return Err(unusable(name)(io::Error::other(TAKEN)));
        }
        let outcome = match folder.delete() {
            Ok(()) => "has been deleted".into(),
            Err(error) => format!("cannot be deleted: {error}"),
        };
        Err(Failure::new(DAMAGED, format!("{name} was damaged in storage, and {outcome}")))
    }

    /// Uses a new connection, because that of the backup may have broken.
    fn report(&self, is_complete: bool, failure: Option<&Failure>) {
        let max_age = self.options.max_age.or(self.options.every.map(|interval| 2 * interval));
        let max_age_s = max_age.map(|it| it.as_millis().div_ceil(1000).to_string());
        let mut request = vec!["EXPORT", "REPORT"];
        request.extend(is_complete.then_some("COMPLETE"));
        request.extend(failure.iter().flat_map(|it| ["ERROR", it.text.as_str()]));
        request.extend(max_age_s.iter().flat_map(|seconds| ["MAXAGE", seconds.as_str()]));
        let reported = self.cluster.open().and_then(|mut it| Ok(retrying(|| it.call(&request))?));
        // A failed backup has probably named the same cause.
        if is_complete && let Err(failure) = reported {
            eprintln!("The node's metrics will not show this backup: {}", failure.text);
        }
    }
}

/// Applies `--keep` to a series that has gained the member `own`, and adds what it does to the summary.
fn delete_expired(folder: &Folder, own: &str, keep: usize, summary: &mut String) -> io::Result<()> {
    let series = folder.series()?;
    let Retention { expired, spared } = series.retention(own, keep, &|it| folder.key_bytes(it));
    for member in spared.iter().map(|it| folder.join(&it.name)) {
        *summary += &format!(
            "Kept {member}, which has over {SHRINKAGE_MAX} times the data of any later backup. If the keys \
             were removed on purpose, delete it.\n"
        );
    }
    for Member { name, state, .. } in expired.into_iter().rev() {
        let member = folder.join(name);
        // A slower run may still be writing it, or may have finished since the listing.
        if *state == State::Unfinished && (member.is_in_progress() || member.backup()?.is_some()) {
            continue;
        }
        member.delete()?;
        *summary += &format!("Deleted {member}.\n");
    }
    Ok(())
}

/// Checksums what it passes on, and fails after a signal.
struct Transfer<'a, W> {
    destination: W,
    digest: Digest,
    is_stopped: &'a AtomicBool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Digest {
    len: u64,
    crc: u32,
}

impl<'a, W> Transfer<'a, W> {
    fn new(destination: W, is_stopped: &'a AtomicBool) -> Self {
        Self { destination, digest: Digest::default(), is_stopped }
    }
}

impl<W: Write> Write for Transfer<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_stopped.load(Ordering::Relaxed) {
            return Err(io::Error::other("stopped by a signal"));
        }
        let len = self.destination.write(bytes)?;
        self.digest.len += len as u64;
        self.digest.crc = crc32c::crc32c_append(self.digest.crc, &bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.destination.flush()
    }
}

/// A bare number is in seconds.
fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_ms(text, 1000).map(Duration::from_millis)
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = parse_duration(text).ok().filter(|it| it.as_secs() > 0);
    interval.ok_or_else(|| {
        "expected at least 1s, such as 30m, 6h or 1d. For fixed times, run the command from cron with --keep".into()
    })
}
