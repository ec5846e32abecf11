//! Named snapshots.
//!
//! A named snapshot is a hard link to one that the node has written, in a separate directory. Its
//! name therefore cannot collide with the node's files, and it survives when the node replaces its
//! snapshot.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::disk::{AOF, SNAPSHOT, first_frame_of};

/// The directory of named snapshots.
pub fn saved_dir(directory: &Path) -> PathBuf {
    directory.join("saved")
}

/// A snapshot in a data directory.
pub struct SnapshotInfo {
    /// `None` for the latest one, which the node replaces.
    pub name: Option<String>,
    /// The size of the file.
    pub bytes: u64,
    /// When it was written.
    pub at: SystemTime,
}

/// Lists the latest snapshot, if there is one, and then the named ones.
pub fn list(directory: &Path) -> io::Result<Vec<SnapshotInfo>> {
    let info = |name, path: PathBuf| {
        let file = fs::metadata(path)?;
        Ok(SnapshotInfo { name, bytes: file.len(), at: file.modified()? })
    };
    let (latest, saved_dir) = (latest(directory)?, saved_dir(directory));
    let named = names(&saved_dir)?.into_iter().map(|it| info(Some(it.clone()), saved_dir.join(it)));
    latest.map(|path| info(None, path)).into_iter().chain(named).collect()
}

/// When the latest snapshot was written, if there is one, and the size of the append-only log.
pub fn state(directory: &Path) -> io::Result<(Option<SystemTime>, u64)> {
    let saved = latest(directory)?.map(|path| fs::metadata(path)?.modified()).transpose()?;
    let mut aof_bytes = 0;
    for name in names(directory)?.iter().filter(|name| first_frame_of(name, AOF).is_some()) {
        aof_bytes += fs::metadata(directory.join(name))?.len();
    }
    Ok((saved, aof_bytes))
}

/// Saves the latest snapshot under a name, replacing any of that name. Returns its path.
pub fn save_as(directory: &Path, name: &str) -> io::Result<PathBuf> {
    let saved_dir = saved_dir(directory);
    DirBuilder::new().recursive(true).mode(0o700).create(&saved_dir)?;
    let (snapshot, new) =
        (latest(directory)?.ok_or(io::ErrorKind::NotFound)?, saved_dir.join(".new"));
    // A crash may have left it behind, as does renaming a link onto the same file.
    let _ = fs::remove_file(&new);
    fs::hard_link(snapshot, &new)?;
    let path = saved_dir.join(name);
    fs::rename(&new, &path)?;
    let _ = fs::remove_file(&new);
    File::open(saved_dir)?.sync_all()?;
    File::open(directory)?.sync_all()?;
    Ok(path)
}

/// Opens the snapshot of this name, or the latest.
pub fn open(directory: &Path, name: Option<&str>) -> io::Result<File> {
    File::open(match name {
        Some(name) => saved_dir(directory).join(name),
        None => latest(directory)?.ok_or(io::ErrorKind::NotFound)?,
    })
}

fn latest(directory: &Path) -> io::Result<Option<PathBuf>> {
    let snapshots =
        names(directory)?.into_iter().filter(|name| first_frame_of(name, SNAPSHOT).is_some());
    Ok(snapshots.max().map(|name| directory.join(name)))
}

/// The files in a directory, if it exists, except hidden ones, which are unfinished.
fn names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<String>>>()?;
    names.retain(|name| !name.starts_with('.'));
    names.sort_unstable();
    Ok(names)
}
