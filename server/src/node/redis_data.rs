//! Loads the newest data file of Redis, or a backup, from a data directory that has no data of its own yet.
//!
//! The files are only read. Clients get LOADING errors until the keys are in a snapshot of this node, and a marker
//! file makes the next start begin again if this one does not get that far.

use std::fs::{self, File};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::SystemTime;

use velodrome_cli::{BACKUP_FILE, DataFile};
use velodrome_config::Config;
use velodrome_ids::ShardId;
use velodrome_process::failure::{Failure, STOPPED, UNUSABLE};
use velodrome_storage::disk::{AOF, END, SNAPSHOT, first_frame_of};

use crate::durability::snapshot::Snapshots;
use crate::limits::LOADING_POLL_INTERVAL;
use crate::mail::event::ShardEvent;
use crate::mail::mailbox::Mailboxes;

const MARKER: &str = "import-in-progress";

/// The file to load, if any. `has_own_data` is whether the directory has a snapshot or an append-only log.
pub(super) fn find(config: &Config, has_own_data: bool) -> Result<Option<PathBuf>, Failure> {
    let Some(directory) = config.data_dir.as_deref() else { return Ok(None) };
    let newest = DataFile::newest(directory, &config.redis_files, config.appendonly);
    if !config.is_clustered() && (!has_own_data || directory.join(MARKER).exists()) {
        let backup = Some(directory.join(BACKUP_FILE)).filter(|path| path.is_file());
        return Ok(newest?.map(|it| it.path).or(backup));
    }
    // Files that are not loaded need not be readable.
    let Ok(Some(file)) = newest else { return Ok(None) };
    let shown = file.path.display();
    if config.is_clustered() {
        tracing::warn!(
            "{shown} is not loaded in a cluster: run velodrome data import {shown} once"
        );
    } else if own_data_until(directory).is_some_and(|own| file.is_newer_than(own)) {
        let text = format!(
            "Redis has written {shown} after this node last wrote its own data to that directory. To start with \
             Redis's data, move the numbered *.{SNAPSHOT} and *.{AOF} files and the file {END} out of the directory. \
             To start with the node's, move Redis's files out"
        );
        return Err(Failure::new(UNUSABLE, text));
    } else {
        tracing::info!("{shown} is not loaded, because the directory has this node's own data");
    }
    Ok(None)
}

/// When the node last wrote a snapshot or its append-only log.
fn own_data_until(directory: &Path) -> Option<SystemTime> {
    let is_data = |name: &str| [SNAPSHOT, AOF].iter().any(|it| first_frame_of(name, it).is_some());
    let entries = fs::read_dir(directory).ok()?.flatten();
    let files = entries.filter(|entry| is_data(&entry.file_name().to_string_lossy()));
    files.filter_map(|entry| entry.metadata().ok()?.modified().ok()).max()
}

/// Imports the file at `path` through shard 0, and writes a snapshot.
pub(super) fn load(
    path: &Path,
    directory: &Path,
    mailboxes: &Mailboxes,
    snapshots: &Snapshots,
    is_stopped: &mut dyn FnMut() -> bool,
) -> Result<(), Failure> {
    let marker = directory.join(MARKER);
    let shown = path.display();
    let unusable =
        |error: io::Error| Failure::new(UNUSABLE, format!("cannot load {shown}: {error}"));
    let sync_directory = || File::open(directory)?.sync_all();
    File::create(&marker).and_then(|_| sync_directory()).map_err(unusable)?;
    match path.ends_with(BACKUP_FILE) {
        true => tracing::warn!(
            "loading the keys and functions of the backup {shown}. Its users and scripts need \
             velodrome cluster restore"
        ),
        false => tracing::info!("loading Redis's data from {shown}"),
    }

    let (ours, theirs) = UnixStream::pair().map_err(unusable)?;
    mailboxes
        .notify(ShardId::FIRST, ShardEvent::Importer(theirs.into()))
        .map_err(|_| unusable(io::ErrorKind::ResourceBusy.into()))?;
    let summary = velodrome_cli::import_files(ours, path, is_stopped).map_err(|Failure { code, text }| match code {
        STOPPED => Failure::new(code, text),
        _ => Failure::new(code, format!("{shown} cannot be loaded whole: {}\nTo start without the rest, move it out of the directory", text.trim_end_matches('.'))),
    })?;

    // One that began during the import lacks keys.
    let await_snapshot = || {
        while snapshots.is_running() {
            sleep(LOADING_POLL_INTERVAL)
        }
    };
    while snapshots.request().is_err() {
        await_snapshot();
    }
    await_snapshot();
    if snapshots.has_failed() || snapshots.last.count.load(Ordering::Relaxed) == 0 {
        return Err(unusable(io::Error::other("no snapshot could be written; check the disk")));
    }
    fs::remove_file(&marker).and_then(|()| sync_directory()).map_err(unusable)?;
    tracing::info!(
        "loaded {shown}, which stays untouched and is not read again: {}",
        summary.trim_end().replace('\n', " ")
    );
    Ok(())
}
