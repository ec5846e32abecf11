//! The import and the export as a node runs them on itself, over a socket pair to one of its shards.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Instant;

use velodrome_commands::file::RdbWriter;
use velodrome_process::failure::STOPPED;

use super::export::Mode;
use super::sink::Sink;
use super::target::Target;
use super::{export, files};
use crate::Failure;
use crate::connection::Connection;

/// Imports Redis's data files at `path`, and returns the summary.
///
/// # Errors
/// Unless every key has arrived.
pub fn import_files(
    socket: UnixStream,
    path: &Path,
    is_stopped: &mut dyn FnMut() -> bool,
) -> Result<String, Failure> {
    let started = Instant::now();
    let (mut source, mut target) =
        (files::open(path, None)?, Target::new(Connection::in_process(socket), false)?);
    while source.copy_page(&mut target)? {
        if is_stopped() {
            return Err(Failure::new(STOPPED, "stopped while loading".into()));
        }
    }
    target.finish(started.elapsed())
}

/// Writes all keys and functions as an RDB file, and returns the number of keys.
///
/// # Errors
/// If a key cannot be read, or `out` fails.
pub fn export_rdb(socket: UnixStream, out: &mut dyn io::Write) -> Result<u64, Failure> {
    let rdb = RdbWriter::for_unknown_reader();
    let mut connection = Connection::in_process(socket);
    Ok(export::write(&mut connection, rdb, (out, "the client"), Mode::Preferred, false, None)?.keys)
}
