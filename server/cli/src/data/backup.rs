//! `cluster backup` and `cluster restore`.
//!
//! A backup is a directory with one RDB file. Users and scripts are auxiliary fields in it, so its checksum covers
//! everything, and Redis's tools can read it.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use velodrome_data::file::{Dialect, RdbRecord, RdbWriter};
use velodrome_process::failure::UNUSABLE;

use super::export::write_file;
use super::import::Source;
use super::keyspace::key_counts;
use super::progress::Progress;
use super::rdb::Rdb;
use super::sink::Sink;
use super::target::Target;
use crate::connection::{Connection, NodeOptions, lossy_string, strings_of};
use crate::table::number;
use crate::{Failure, unusable};

const FILE_NAME: &str = "backup.rdb";
/// A line of ACL LIST.
const USER_FIELD: &[u8] = b"velodrome-user";
/// The source of a script.
const SCRIPT_FIELD: &[u8] = b"velodrome-script";

/// What a backup holds.
#[derive(Default)]
pub(super) struct Contents {
    keys: u64,
    libraries: u64,
    users: Vec<Vec<u8>>,
    scripts: Vec<Vec<u8>>,
}

/// The backup in a directory, if it has one.
pub(super) fn file_in(directory: &Path) -> Option<PathBuf> {
    Some(directory.join(FILE_NAME)).filter(|path| path.exists())
}

pub(crate) fn backup(node: &NodeOptions, directory: &Path) -> Result<String, Failure> {
    if file_in(directory).is_some() {
        let shown = directory.display();
        return Err(format!("{shown} already has a backup: specify a new directory").into());
    }
    let mut connection = node.open()?;
    let mut rdb = RdbWriter::new(Dialect::Redis8);
    for (field, request) in [(USER_FIELD, ["ACL", "LIST"]), (SCRIPT_FIELD, ["SCRIPT", "DUMP"])] {
        connection.call_with(&request, strings_of)?.iter().for_each(|it| rdb.field(field, it));
    }
    fs::create_dir_all(directory).map_err(unusable(directory.display()))?;
    write_file(&mut connection, rdb, &directory.join(FILE_NAME))
}

/// Reads a whole backup, and fails if any of it is missing or damaged.
pub(super) fn verify(path: &Path) -> Result<Contents, Failure> {
    let (mut rdb, mut contents) = (Rdb::open(path, None)?, Contents::default());
    let mut progress = Progress::new(rdb.count());
    while rdb.read_page(|record| {
        contents.add(record);
        Ok(())
    })? {
        progress.report_if_due(contents.keys);
    }
    Ok(contents)
}

/// Unless it `merges`, it requires a target without keys.
pub(crate) fn restore(
    node: &NodeOptions,
    directory: &Path,
    merges: bool,
) -> Result<String, Failure> {
    let path = file_in(directory).ok_or_else(|| {
        let text = format!(
            "{} has no {FILE_NAME}: specify a directory that cluster backup wrote",
            directory.display()
        );
        Failure::new(UNUSABLE, text)
    })?;
    let mut target = Target::new(node.open()?, false)?;
    let present: u64 = key_counts(&mut target.connection)?.iter().map(|(_, keys)| keys).sum();
    if present > 0 && !merges {
        return Err(format!(
            "the target has {} keys: delete them with FLUSHALL, or pass --merge to overwrite only those in the backup",
            number(present)
        )
        .into());
    }
    let contents = verify(&path)?;
    let (mut rdb, mut progress) = (Rdb::open(&path, None)?, Progress::new(contents.keys));
    while rdb.copy_page(&mut target)? {
        if progress.report_if_due(target.handled()) {
            target.check_evictions()?;
        }
    }
    let keys = target.finish(progress.started.elapsed())?;
    for script in &contents.scripts {
        target.connection.call_with(&[&b"SCRIPT"[..], b"LOAD", script], |_| Some(()))?;
    }
    let users = restore_users(&mut target.connection, &contents.users, &node.user)?;
    Ok(format!("{keys}Scripts restored: {}.\n{users}", contents.scripts.len()))
}

/// Restores every user except `own`: its old rules could lock the operator out, or remove the password.
fn restore_users(
    connection: &mut Connection,
    users: &[Vec<u8>],
    own: &str,
) -> Result<String, Failure> {
    let current = connection.call_with(&["ACL", "LIST"], strings_of)?;
    let (mut restored, mut note) = (0, String::new());
    for line in users.iter().filter(|line| !current.contains(line)) {
        let mut words = line.split(|byte| *byte == b' ').skip(1);
        let name = words.next().unwrap_or_default();
        if name == own.as_bytes() {
            note = format!(
                "The user {own}, who runs this command, was not changed. The backup has: {}\n",
                lossy_string(line)
            );
            continue;
        }
        let request: Vec<&[u8]> =
            [b"ACL", &b"SETUSER"[..], name, b"reset"].into_iter().chain(words).collect();
        connection.call_with(&request, |_| Some(())).map_err(|error| {
            let (name, error) = (lossy_string(name), Failure::from(error));
            format!("the keys were restored, but not the user {name}: {error}")
        })?;
        restored += 1;
    }
    Ok(format!("Users restored: {restored}.\n{note}"))
}

impl Contents {
    fn add(&mut self, record: &RdbRecord<'_>) {
        match record {
            RdbRecord::Key { .. } => self.keys += 1,
            RdbRecord::Function(_) => self.libraries += 1,
            RdbRecord::Field { name, value } if name == USER_FIELD => {
                self.users.push(value.clone())
            }
            RdbRecord::Field { name, value } if name == SCRIPT_FIELD => {
                self.scripts.push(value.clone())
            }
            _ => {}
        }
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { keys, libraries, users, scripts } = self;
        let (keys, users, scripts) = (number(*keys), users.len(), scripts.len());
        write!(out, "keys {keys}, users {users}, function libraries {libraries}, scripts {scripts}")
    }
}
