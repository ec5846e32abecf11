//! What this node knows of the last backup.
//!
//! One node gets the report. It reaches the others with the metrics that all nodes exchange each second, and each
//! keeps it in its data directory, so that a restart does not hide an overdue backup.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde::Deserialize;
use velodrome_monitoring::backup::BackupStatus;
use velodrome_protocol::command::BackupReport;

const FILE: &str = "last-backup.json";

/// The state of the backups, shared by all threads.
#[derive(Debug, Default)]
pub(crate) struct LastBackup {
    status: Mutex<BackupStatus>,
    file: Option<PathBuf>,
    /// A thread is about to write the file, and has not read the status yet.
    is_save_pending: AtomicBool,
    writer: Mutex<()>,
}

impl LastBackup {
    /// Reads the file in the data directory, if there is one.
    pub(crate) fn load(directory: Option<&Path>) -> Self {
        let file = directory.map(|directory| directory.join(FILE));
        let status = match file.as_deref().filter(|file| file.exists()).map(read) {
            Some(Ok(status)) => status,
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot read {FILE}: the age of the last backup is unknown");
                BackupStatus::default()
            }
            None => BackupStatus::default(),
        };
        Self { status: Mutex::new(status), file, ..Self::default() }
    }

    pub(crate) fn status(&self) -> BackupStatus {
        self.status.lock().clone()
    }

    /// EXPORT REPORT.
    pub(crate) fn report(self: &Arc<Self>, report: &BackupReport<'_>, wall_ms: u64) {
        let mut status = self.status.lock();
        *status = status.after(report, wall_ms);
        self.save_in_background();
    }

    /// Adopts the state in another node's metrics, if that is later.
    pub(crate) fn merge(self: &Arc<Self>, metrics: &[u8]) {
        #[derive(Deserialize)]
        struct Metrics {
            backup: BackupStatus,
        }
        let Ok(Metrics { backup }) = serde_json::from_slice(metrics) else { return };
        let mut status = self.status.lock();
        if backup.reported_ms > status.reported_ms {
            *status = backup;
            self.save_in_background();
        }
    }

    fn save_in_background(self: &Arc<Self>) {
        let Some(file) = self.file.clone() else { return };
        if self.is_save_pending.swap(true, Ordering::SeqCst) {
            return;
        }
        let warn = |error: io::Error| tracing::warn!(%error, "cannot write {FILE}");
        let shared = Arc::clone(self);
        let save = move || {
            let _writer = shared.writer.lock();
            shared.is_save_pending.store(false, Ordering::SeqCst);
            write(&file, &shared.status()).unwrap_or_else(warn);
        };
        if let Err(error) = std::thread::Builder::new().name("last-backup".into()).spawn(save) {
            self.is_save_pending.store(false, Ordering::SeqCst);
            warn(error);
        }
    }
}

fn read(path: &Path) -> io::Result<BackupStatus> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

/// Replaces the file atomically.
fn write(path: &Path, status: &BackupStatus) -> io::Result<()> {
    let next = path.with_extension("new");
    let mut file = File::create(&next)?;
    file.write_all(&serde_json::to_vec(status)?)?;
    file.sync_all()?;
    fs::rename(next, path)
}
