//! `data export`: writes the keys of a node or a whole cluster to an RDB file, while it serves.
//!
//! The keys are read with SCAN and [`ItemReader`]. Those that have changed since the beginning are written with the values
//! that [`PointInTime`] fetches instead. Without that, the file is *fuzzy*: each key is from another moment.

use std::io::Write;
use std::path::PathBuf;
use std::time::Instant;

use clap::{Args, ValueEnum};
use hashbrown::{HashMap, HashSet};
use velodrome_commands::file::{Dialect, RdbWriter};

use super::backup::location::{STANDARD_STREAM, require_local, scheme_of};
use super::cutover::CutoverOptions;
use super::destination::{Destination, PartialFile, standard_output};
use super::failover::retrying;
use super::incompatible::Incompatible;
use super::items::{Item, ItemReader, UNREADABLE_PAYLOAD, read_whole};
use super::keyspace::{Fingerprint, Fingerprinter, key_counts, libraries, scan};
use super::live_export;
use super::point_in_time::{Change, PointInTime, Saved};
use super::progress::Progress;
use super::server::Url;
use crate::connection::{Connection, NOPERM_PREFIX, NodeOptions, RequestError};
use crate::table::number;
use crate::{Failure, unusable, usage_error};

/// Enough keys that some belong to another node.
const PROBE_KEYS: usize = 32;
/// An auxiliary field at the end of a file whose keys are all from one moment.
pub(super) const POINT_IN_TIME_FIELD: &[u8] = b"velodrome-point-in-time";
/// The code of the failure of [`Mode::PointInTime`]. It is no exit code: the caller tries again.
pub(super) const ABORTED: u8 = u8::MAX;

const FLUSHED: &str = "a database was flushed or swapped";
const URL_VAR: &str = "VELODROME_EXPORT_URL";

/// Copy the keys and functions of a node or a whole cluster to an RDB file, or to a running Redis or Valkey
#[derive(Args)]
pub(super) struct Export {
    /// The file to write, such as dump.rdb, - for standard output, or redis://[[USER]:PASSWORD@]HOST[:PORT]
    /// [default: the variable VELODROME_EXPORT_URL, which keeps a password off the command line]
    #[arg(value_name = "FILE|URL")]
    to: Option<PathBuf>,
    /// The server that will load the file
    #[arg(long = "for", value_name = "SERVER", default_value = "redis7")]
    reader: Reader,
    /// Leave out what the server cannot hold, such as keys that need a module
    #[arg(long)]
    pub(super) skip_incompatible: bool,
    /// Keep copying changed keys to the running server until interrupted
    #[arg(long)]
    pub(super) follow: bool,
    #[command(flatten)]
    pub(super) cutover: CutoverOptions,
    /// Delete the running server's keys and functions first. Otherwise it must be empty
    #[arg(long)]
    pub(super) replace: bool,
    #[command(flatten)]
    pub(super) node: NodeOptions,
}

#[derive(Clone, Copy, ValueEnum)]
enum Reader {
    /// Redis 7.0 or later, or any Valkey; hash fields lose their TTLs
    Redis7,
    /// Redis 7.4 or later
    Redis8,
    /// Valkey 9 or later
    Valkey,
}

/// Whether the keys of an export must be from one moment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Fuzzy,
    /// Goes on as a fuzzy export if a node aborts the point in time.
    Preferred,
    /// Fails with [`ABORTED`] in that case.
    PointInTime,
}

/// Whether they were.
pub(super) enum Timing {
    PointInTime,
    Fuzzy,
    /// Fuzzy, because the nodes offer nothing else, for this reason.
    Unavailable(String),
    /// Fuzzy, because a node aborted the point in time, for this reason.
    Aborted(String),
}

/// What an export has written.
pub(super) struct Written {
    pub(super) keys: u64,
    pub(super) timing: Timing,
    hashes_made_persistent: u64,
    unportable_streams: u64,
}

pub(super) fn execute(export: &Export) -> Result<String, Failure> {
    let Some(file) = &export.to.clone().or_else(|| std::env::var_os(URL_VAR).map(PathBuf::from))
    else {
        return Err(usage_error(format!("specify a file or a URL, or set {URL_VAR}")));
    };
    let url = file.to_str().and_then(|it| Url::parse(it.trim()));
    if let Some(url) = url.filter(|it| it.is_redis && it.database.is_none()) {
        return live_export::execute(&url, export);
    } else if let Some(scheme) = scheme_of(file) {
        return Err(usage_error(format!(
            "an export cannot be written to {scheme}: specify a file, - for standard output, or \
             redis://HOST:PORT without a database. velodrome cluster backup writes to S3"
        )));
    } else if export.follow || export.replace {
        return Err(usage_error(
            "--follow and --replace need a running server: use redis://HOST:PORT",
        ));
    }
    require_local(file)?;
    let dialect = match export.reader {
        Reader::Redis7 => Dialect::Redis7,
        Reader::Redis8 => Dialect::Redis8,
        Reader::Valkey => Dialect::Valkey,
    };
    let (rdb, mut incompatible) =
        (RdbWriter::new(dialect), Incompatible::new(dialect, export.skip_incompatible));
    let (mut connection, started) = (export.node.open()?, Instant::now());
    require_whole_keyspace(&mut connection)?;
    let is_stream = file.as_os_str() == STANDARD_STREAM;
    let name = if is_stream { "standard output".into() } else { file.display().to_string() };
    let mut out: Box<dyn Destination> = match is_stream {
        true => Box::new(standard_output().map_err(unusable(&name))?),
        false => Box::new(PartialFile::create(file).map_err(unusable(&name))?),
    };
    let named: (&mut dyn Write, &str) = (&mut out, &name);
    let written =
        write(&mut connection, rdb, named, Mode::Preferred, true, Some(&mut incompatible))?;
    out.commit().map_err(unusable(&name))?;
    eprint!("{}", incompatible.warning());
    let text = written.summary(&name, started);
    match written.hashes_made_persistent {
        // Such a file can lack keys that were renamed meanwhile.
        0 if matches!(written.timing, Timing::Aborted(_)) => Err(format!("{text}Export again").into()),
        0 if is_stream => {
            eprint!("{text}");
            Ok(String::new())
        }
        0 => Ok(text),
        hashes => Err(format!(
            "{text}The fields of {} hashes have lost their TTLs: to keep them, pass --for redis8 or --for valkey",
            number(hashes)
        )
        .into()),
    }
}

/// Appends the functions and keys to `rdb`, and writes it to `out`, which errors call `name`.
pub(super) fn write(
    connection: &mut Connection,
    mut rdb: RdbWriter,
    (out, name): (&mut dyn Write, &str),
    mode: Mode,
    shows_progress: bool,
    mut incompatible: Option<&mut Incompatible>,
) -> Result<Written, Failure> {
    for source in retrying(|| libraries(connection))? {
        if incompatible.as_mut().is_none_or(|it| it.admit_library(&source)) {
            rdb.function(&source);
        }
    }
    let mut exporter = Exporter {
        connection,
        mode,
        point_in_time: None,
        timing: Timing::Fuzzy,
        file: KeyWriter::new(rdb, incompatible),
        items: ItemReader::new(),
    };
    let copied = exporter.copy_all((&mut *out, name), shows_progress);
    exporter.end_point_in_time();
    copied?;
    let Exporter { file: KeyWriter { mut rdb, keys, .. }, timing, .. } = exporter;
    if matches!(timing, Timing::PointInTime) {
        rdb.field(POINT_IN_TIME_FIELD, b"yes");
    }
    let RdbWriter { hashes_made_persistent, unportable_streams, .. } = rdb;
    out.write_all(&rdb.finish()).map_err(unusable(name))?;
    Ok(Written { keys, timing, hashes_made_persistent, unportable_streams })
}

impl Written {
    pub(super) fn summary(&self, name: &str, started: Instant) -> String {
        let (keys, seconds) = (number(self.keys), started.elapsed().as_secs_f64());
        let mut text = format!("{keys} keys written to {name} in {seconds:.1} s.\n");
        if let Timing::Unavailable(reason) | Timing::Aborted(reason) = &self.timing {
            text += &format!("They are not from one point in time, because {reason}.\n");
        }
        if self.unportable_streams > 0 {
            text += &format!(
                "{} streams have a field or value of 16,378, 2,097,146 or 268,435,450 bytes, which crashes a \
                 server that expects another format. Redis 8.8 and later need --for redis8, Valkey 9.1 and \
                 later --for valkey, and all earlier releases --for redis7.\n",
                number(self.unportable_streams)
            );
        }
        text
    }
}

/// On the port for cluster-aware clients, SCAN would silently return one node's keys.
pub(super) fn require_whole_keyspace(connection: &mut Connection) -> Result<(), Failure> {
    for key in 0..PROBE_KEYS {
        match retrying(|| connection.call_with(&["EXISTS", &key.to_string()], |it| it.as_count())) {
            Err(RequestError::Rejected(text)) if text.starts_with("MOVED") => {
                let text =
                    "this port serves only one node's keys: connect to the node's --resp-port";
                return Err(usage_error(text));
            }
            reply => reply?,
        };
    }
    Ok(())
}

struct Exporter<'a> {
    connection: &'a mut Connection,
    mode: Mode,
    point_in_time: Option<PointInTime>,
    timing: Timing,
    file: KeyWriter<'a>,
    items: ItemReader,
}

impl Exporter<'_> {
    fn copy_all(
        &mut self,
        (out, name): (&mut dyn Write, &str),
        shows_progress: bool,
    ) -> Result<(), Failure> {
        self.begin_point_in_time()?;
        let databases = retrying(|| key_counts(self.connection))?;
        let mut progress =
            shows_progress.then(|| Progress::new(databases.iter().map(|it| it.1).sum()));
        let mut emit = |file: &mut KeyWriter<'_>| {
            progress.iter_mut().for_each(|progress| _ = progress.report_if_due(file.keys));
            out.write_all(&file.rdb.take()).map_err(unusable(name))
        };
        for (database, keys) in databases {
            self.connection.select(database)?;
            self.file.select(database, keys);
            self.copy_database(database, &mut emit)?;
        }
        // Keys that were deleted before the scan reached them.
        self.copy_changes()
    }

    fn begin_point_in_time(&mut self) -> Result<(), Failure> {
        if self.mode == Mode::Fuzzy {
            return Ok(());
        }
        match PointInTime::begin(self.connection, Saved::Value) {
            Ok(begun) => (self.point_in_time, self.timing) = (Some(begun), Timing::PointInTime),
            Err(RequestError::Rejected(text)) if text.starts_with(NOPERM_PREFIX) => {
                self.timing = Timing::Unavailable("this user may not run EXPORT".into());
            }
            Err(error) => return self.give_up_point_in_time(error),
        }
        Ok(())
    }

    /// Calls `emit` whenever the file has grown by a pipeline of keys.
    fn copy_database(
        &mut self,
        database: u64,
        mut emit: impl FnMut(&mut KeyWriter<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut cursor = "0".to_owned();
        loop {
            let (next, mut names) = retrying(|| scan(self.connection, &cursor, "*"))?;
            loop {
                let items = self.items.read_some(self.connection, &mut names)?;
                // If one of them was changed before it was read, this has its earlier value.
                self.copy_changes()?;
                for (name, item) in items {
                    self.add(database, &name, item)?;
                }
                emit(&mut self.file)?;
                if names.is_empty() {
                    break;
                }
            }
            if next == "0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    /// Writes a key that has been read, unless the file has its earlier value.
    fn add(&mut self, database: u64, name: &[u8], mut item: Option<Item>) -> Result<(), Failure> {
        if item.as_ref().is_some_and(|it| it.is_mixed) && !self.file.has_seen(database, name) {
            item = read_whole(self.connection, name)?;
            self.copy_changes()?;
        }
        if item.is_some() {
            self.file.add(database, name, item.as_ref()).ok_or(UNREADABLE_PAYLOAD)?;
        }
        Ok(())
    }

    /// Writes the keys that have changed so far, as they were at the beginning.
    fn copy_changes(&mut self) -> Result<(), Failure> {
        let Self { connection, point_in_time: Some(point_in_time), file, .. } = self else {
            return Ok(());
        };
        let mut is_flushed = false;
        let fetched = point_in_time.fetch_changes(connection, |change| match change {
            Change::Key { database, name, image } => {
                file.add(database, name, Item::parse(image)?.as_ref())
            }
            Change::Database(_) => {
                is_flushed = true;
                Some(())
            }
        });
        match fetched {
            Ok(()) if is_flushed => {
                self.give_up_point_in_time(RequestError::Rejected(FLUSHED.into()))
            }
            fetched => fetched.or_else(|error| self.give_up_point_in_time(error)),
        }
    }

    fn give_up_point_in_time(&mut self, error: RequestError) -> Result<(), Failure> {
        let is_aborted =
            matches!(&error, RequestError::Rejected(text) if !text.starts_with("NOAUTH"));
        let failure = Failure::from(error);
        if !is_aborted {
            return Err(failure);
        } else if self.mode == Mode::PointInTime {
            return Err(Failure::new(ABORTED, failure.text));
        }
        self.end_point_in_time();
        self.timing = Timing::Aborted(failure.text);
        Ok(())
    }

    fn end_point_in_time(&mut self) {
        if let Some(point_in_time) = self.point_in_time.take() {
            point_in_time.end(self.connection);
        }
    }
}

/// Writes the first version that it gets of each key. Redis refuses a file that repeats one.
struct KeyWriter<'a> {
    incompatible: Option<&'a mut Incompatible>,
    rdb: RdbWriter,
    keys: u64,
    database: Option<u64>,
    fingerprinter: Fingerprinter,
    /// By database: the keys that have been written, or did not exist at the beginning.
    seen: HashMap<u64, HashSet<Fingerprint>>,
}

impl<'a> KeyWriter<'a> {
    fn new(rdb: RdbWriter, incompatible: Option<&'a mut Incompatible>) -> Self {
        let (fingerprinter, seen) = Default::default();
        Self { incompatible, rdb, keys: 0, database: None, fingerprinter, seen }
    }

    /// `keys` is a hint for the reader.
    fn select(&mut self, database: u64, keys: u64) {
        if self.database.replace(database) != Some(database) {
            self.seen.entry(database).or_default().reserve(keys as usize);
            self.rdb.database(database, keys);
        }
    }

    fn has_seen(&self, database: u64, name: &[u8]) -> bool {
        self.seen.get(&database).is_some_and(|it| it.contains(&self.fingerprinter.of(name)))
    }

    /// Returns `None` if the payload is invalid.
    fn add(&mut self, database: u64, name: &[u8], item: Option<&Item>) -> Option<()> {
        let is_first = self.seen.entry(database).or_default().insert(self.fingerprinter.of(name));
        let Some(item) = item.filter(|_| is_first) else { return Some(()) };
        if self.incompatible.as_mut().is_some_and(|it| !it.admit_key(database, name, &item.payload))
        {
            return Some(());
        }
        self.select(database, 0);
        self.keys += 1;
        self.rdb.key(name, &item.payload, item.expires_at_ms, item.client_flags)
    }
}
