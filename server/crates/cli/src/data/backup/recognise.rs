//! Tells a backup from a data directory, so that nothing treats one as an empty instance of the other.

use std::path::{Path, PathBuf};

use velodrome_process::failure::UNUSABLE;
use velodrome_storage::disk::LOCK;

use super::BACKUP_FILE;
use super::location::{Folder, Stored, scheme_of};
use crate::Failure;
use crate::data::destination::partial_path;
use crate::data::directory::has_data;

/// The file of the backup at a local path, or of the newest in its series. A path that is a file is returned.
pub(in crate::data) fn backup_at(path: &Path) -> Option<PathBuf> {
    match Folder::Directory(path.into()).find() {
        Ok(Some(Stored::File(file))) => Some(file),
        _ => None,
    }
}

/// Checks a node's `--data-dir` before anything is written there. A standalone node loads a single backup.
///
/// # Errors
/// If the node would start empty on something that is meant to give it data.
pub fn check_data_dir(directory: &Path, is_clustered: bool) -> Result<(), Failure> {
    let is_single = directory.join(BACKUP_FILE).is_file();
    let is_used = directory.join(LOCK).exists() || has_data(directory);
    if scheme_of(directory).is_none() && (is_used || is_single && !is_clustered) {
        return Ok(());
    }
    require_no_backup(directory).map_err(|failure| {
        let text = format!("--data-dir: {failure}. Start the node on an empty directory first");
        Failure::new(failure.code, text)
    })
}

/// Fails if what should be a data directory is a backup, a series of them, or a URL.
pub(in crate::data) fn require_no_backup(path: &Path) -> Result<(), Failure> {
    let shown = path.display();
    let text = if let Some(scheme) = scheme_of(path) {
        format!(
            "a data directory must be local, not at {scheme}:. velodrome cluster restore loads a backup from S3"
        )
    } else if has_data(path) {
        return Ok(());
    } else if let Some(file) =
        backup_at(path).filter(|file| file.extension().is_some_and(|it| it == "rdb"))
    {
        format!(
            "{} is a backup, not a data directory: check it with velodrome data verify, or load it \
             into a running node with velodrome cluster restore {shown}",
            file.display()
        )
    } else if partial_path(&path.join(BACKUP_FILE)).exists() {
        format!("{shown} has an unfinished {BACKUP_FILE}, which cannot be loaded")
    } else {
        return Ok(());
    };
    Err(Failure::new(UNUSABLE, text))
}
