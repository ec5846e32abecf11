//! `data export`: writes the keys of a node or a whole cluster to an RDB file, while it serves.
//!
//! Each key is read atomically, but not all at the same time. The file gets its name when it is complete.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::{Args, ValueEnum};
use velodrome_data::file::{Dialect, RdbWriter};
use velodrome_protocol::resp::{Value, encode_command};

use super::failover::retrying;
use super::keyspace::{Fingerprinter, key_counts, libraries, scan};
use super::progress::Progress;
use crate::connection::{Connection, NodeOptions, RequestError};
use crate::table::number;
use crate::{Failure, unusable, usage_error};

/// Requests in one pipeline: at most this many, and fewer if their replies might exceed the size.
const PIPELINE_KEYS_MAX: usize = 256;
const PIPELINE_BYTES: usize = 16 << 20;
/// Enough keys that some belong to another node.
const PROBE_KEYS: usize = 32;

/// Write the keys and functions of a node or a whole cluster to an RDB file
#[derive(Args)]
pub(super) struct Export {
    /// The file to write, such as dump.rdb
    file: PathBuf,
    /// The server that will load the file
    #[arg(long = "for", value_name = "SERVER", default_value = "redis7")]
    reader: Reader,
    #[command(flatten)]
    node: NodeOptions,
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

pub(super) fn execute(export: &Export) -> Result<String, Failure> {
    let rdb = RdbWriter::new(match export.reader {
        Reader::Redis7 => Dialect::Redis7,
        Reader::Redis8 => Dialect::Redis8,
        Reader::Valkey => Dialect::Valkey,
    });
    write_file(&mut export.node.open()?, rdb, &export.file)
}

/// Appends the functions and keys to `rdb`, stores it at `path`, and returns a summary.
pub(super) fn write_file(
    connection: &mut Connection,
    rdb: RdbWriter,
    path: &Path,
) -> Result<String, Failure> {
    require_whole_keyspace(connection)?;
    let partial = path.with_added_extension("partial");
    let name = path.display().to_string();
    // Only the owner may read the data.
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&partial);
    let (mut file, started) = (file.map_err(unusable(&name))?, Instant::now());
    let stored = write(connection, rdb, (&mut file, &name), true).and_then(|written| {
        commit(&file, &partial, path).map(|()| written).map_err(unusable(&name))
    });
    let Written { keys, hashes_made_persistent, unportable_streams } =
        stored.inspect_err(|_| _ = fs::remove_file(&partial))?;

    let seconds = started.elapsed().as_secs_f64();
    let mut text = format!("{} keys written to {name} in {seconds:.1} s.\n", number(keys));
    if unportable_streams > 0 {
        text += &format!(
            "{} streams have a field or value of 16,378, 2,097,146 or 268,435,450 bytes, which crashes a \
             server that expects another format. Redis 8.8 and later need --for redis8, Valkey 9.1 and \
             later --for valkey, and all earlier releases --for redis7.\n",
            number(unportable_streams)
        );
    }
    match hashes_made_persistent {
        0 => Ok(text),
        hashes => Err(format!(
            "{text}The fields of {} hashes have lost their TTLs: to keep them, pass --for redis8 or --for valkey",
            number(hashes)
        )
        .into()),
    }
}

/// What an export has written.
pub(super) struct Written {
    pub(super) keys: u64,
    hashes_made_persistent: u64,
    unportable_streams: u64,
}

/// Appends the functions and keys to `rdb`, and writes it to `out`, which errors call `name`.
pub(super) fn write(
    connection: &mut Connection,
    mut rdb: RdbWriter,
    (out, name): (&mut dyn Write, &str),
    shows_progress: bool,
) -> Result<Written, Failure> {
    let databases = retrying(|| key_counts(connection))?;
    let mut progress = shows_progress.then(|| Progress::new(databases.iter().map(|it| it.1).sum()));
    libraries(connection)?.iter().for_each(|source| rdb.function(source));
    let mut exporter = Exporter { connection, rdb, keys: 0, largest_bytes: PIPELINE_BYTES / 16 };
    for (database, keys) in databases {
        exporter.connection.select(database)?;
        exporter.rdb.database(database, keys);
        exporter.copy_database(|bytes, keys| {
            progress.iter_mut().for_each(|progress| _ = progress.report_if_due(keys));
            out.write_all(bytes).map_err(unusable(name))
        })?;
    }
    let Exporter { rdb, keys, .. } = exporter;
    let RdbWriter { hashes_made_persistent, unportable_streams, .. } = rdb;
    out.write_all(&rdb.finish()).map_err(unusable(name))?;
    Ok(Written { keys, hashes_made_persistent, unportable_streams })
}

/// Gives the file its final name, durably.
fn commit(file: &File, partial: &Path, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    fs::rename(partial, path)?;
    File::open(std::path::absolute(path)?.parent().unwrap_or(Path::new("/")))?.sync_all()
}

/// On the port for cluster-aware clients, SCAN would silently return one node's keys.
fn require_whole_keyspace(connection: &mut Connection) -> Result<(), Failure> {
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
    rdb: RdbWriter,
    keys: u64,
    /// The size of recent large values.
    largest_bytes: usize,
}

impl Exporter<'_> {
    /// Passes each next part of the file to `emit`, with the number of keys so far.
    fn copy_database(
        &mut self,
        mut emit: impl FnMut(&[u8], u64) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        // SCAN may repeat a key, and Redis refuses a file that does.
        let (fingerprinter, mut seen) = (Fingerprinter::default(), HashSet::new());
        let mut cursor = "0".to_owned();
        loop {
            let (next, mut names) = retrying(|| scan(self.connection, &cursor, "*"))?;
            names.retain(|name| seen.insert(fingerprinter.of(name)));
            while !names.is_empty() {
                let count =
                    (PIPELINE_BYTES / self.largest_bytes.max(1)).clamp(1, PIPELINE_KEYS_MAX);
                self.copy_keys(&names.split_off(names.len().saturating_sub(count)))?;
                emit(&self.rdb.take(), self.keys)?;
            }
            if next == "0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    fn copy_keys(&mut self, names: &[Vec<u8>]) -> Result<(), Failure> {
        self.largest_bytes /= 2;
        let mut failed = Vec::new();
        self.request(names)?;
        for name in names {
            match self.receive(name) {
                Err(RequestError::Rejected(_)) => failed.push(name),
                received => received?,
            }
        }
        for name in failed {
            let copied = retrying(|| {
                self.request(std::slice::from_ref(name)).and_then(|()| self.receive(name))
            });
            copied.map_err(|error| {
                let Failure { code, text } = error.into();
                Failure::new(code, format!("cannot read the key {}: {text}", name.escape_ascii()))
            })?;
        }
        Ok(())
    }

    fn request(&mut self, names: &[Vec<u8>]) -> Result<(), RequestError> {
        let mut requests = Vec::new();
        names.iter().for_each(|name| encode_command(&mut requests, &[b"DUMPITEM", name]));
        self.connection.send(&requests)
    }

    fn receive(&mut self, name: &[u8]) -> Result<(), RequestError> {
        self.connection.receive(|reply| match reply.items() {
            [Value::Bulk(payload), expiry, client_flags] => {
                self.keys += 1;
                self.largest_bytes = self.largest_bytes.max(payload.len());
                let client_flags = u32::try_from(client_flags.as_count()?).ok()?;
                self.rdb.key(name, payload, expiry.as_count(), client_flags)
            }
            // The key was deleted after the scan.
            _ => (*reply == Value::Null).then_some(()),
        })
    }
}
