//! Chooses between the snapshot and the append-only files in Redis's directory.
//!
//! `appendonly` in a redis.conf does not tell which has the newest data: CONFIG SET or a flag may have overridden it.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use velodrome_commands::file::{HEADER_LEN, MAGICS, RdbRecord, RecordParser};
use velodrome_config::RedisFiles;
use velodrome_process::failure::UNUSABLE;

use super::manifest::{files, has_manifest};
use crate::data::rdb::decompressed;
use crate::data::sink::number;
use crate::{Failure, unreadable};

/// The fields of an RDB file's header are within this many bytes.
const HEADER_BYTES_MAX: u64 = 4 << 10;
/// The field `ctime` is rounded down to this unit.
const SECOND: Duration = Duration::from_secs(1);

/// A snapshot, or an append-only file with all its parts.
pub struct DataFile {
    /// The file, or the manifest or directory of the parts.
    pub path: PathBuf,
    /// It has the writes until then.
    until: SystemTime,
    /// When Redis began to write its RDB data. Velodrome's exports do not say.
    began: Option<SystemTime>,
    is_append_only: bool,
    /// It has been copied without its modification time.
    has_lost_time: bool,
}

impl DataFile {
    /// The one with the newest data in `directory`. If the files' times do not tell, `appendonly` chooses the
    /// append-only file, as in Redis.
    ///
    /// # Errors
    /// If a file cannot be read, or the newest is unknown.
    pub fn newest(
        directory: &Path,
        names: &RedisFiles,
        appendonly: bool,
    ) -> Result<Option<Self>, Failure> {
        let inspect = |path: &Path, is_append_only| {
            let is_present = path.is_file() || has_manifest(path);
            is_present.then(|| Self::inspect(path, is_append_only)).transpose()
        };
        let [multi_part, single, snapshot] = names.candidates(directory, true);
        let logs = [inspect(&single, true)?, inspect(&multi_part, true)?].into_iter().flatten();
        let (log, snapshot) = match (logs.max_by_key(|it| it.until), inspect(&snapshot, false)?) {
            (Some(log), Some(snapshot)) => (log, snapshot),
            (log, snapshot) => return Ok(log.or(snapshot)),
        };
        if log.until < snapshot.until {
            return Ok(Some(snapshot));
        }
        if snapshot.has_lost_time && log.began <= snapshot.began && !appendonly {
            let (log, snapshot) = (log.path.display(), snapshot.path.display());
            return Err(Failure::new(
                UNUSABLE,
                format!(
                    "{snapshot} has been copied without its modification time, so it is unknown whether it or {log} has \
                 the newer data. Move the older one out of the directory, or copy both again with cp -a"
                ),
            ));
        }
        Ok(Some(log))
    }

    /// Whether Redis or Valkey has written it after `time`. A later export or copy does not count.
    #[must_use]
    pub fn is_newer_than(&self, time: SystemTime) -> bool {
        match self.began {
            Some(began) if self.has_lost_time => began > time,
            began => (self.is_append_only || began.is_some()) && self.until > time,
        }
    }

    fn inspect(path: &Path, is_append_only: bool) -> Result<Self, Failure> {
        let parts = files(path)?;
        let (mut start, mut modified, mut created) = (Vec::new(), SystemTime::UNIX_EPOCH, None);
        for part in &parts {
            let metadata = fs::metadata(part).map_err(unreadable(part.display()))?;
            modified = modified.max(metadata.modified().map_err(unreadable(part.display()))?);
            created = created.or(metadata.created().ok());
        }
        let read = File::open(&parts[0])
            .and_then(decompressed)
            .and_then(|it| it.take(HEADER_BYTES_MAX).read_to_end(&mut start));
        read.map_err(unreadable(parts[0].display()))?;
        let began = began_at(&start);
        // A snapshot has the data of the moment at which it began, and the append-only file grows while it is written.
        let ends = [created, began.map(|at| at + SECOND)].into_iter().flatten();
        let until = ends.filter(|_| !is_append_only).fold(modified, SystemTime::min);
        let is_copy = began.zip(created).is_some_and(|(began, at)| at > began + 2 * SECOND);
        let has_lost_time = is_copy && created <= Some(modified);
        Ok(Self { path: path.into(), until, began, is_append_only, has_lost_time })
    }
}

/// When the RDB data at the start of a file was begun.
fn began_at(start: &[u8]) -> Option<SystemTime> {
    let mut rest =
        start.get(HEADER_LEN..).filter(|_| MAGICS.iter().any(|it| start.starts_with(it)))?;
    let mut parser = RecordParser::new(start);
    while let Some((RdbRecord::Field { name, value }, len)) = parser.parse(rest) {
        if name == b"ctime" {
            return Some(SystemTime::UNIX_EPOCH + SECOND * number::<u32>(&value, "ctime").ok()?);
        }
        rest = &rest[len..];
    }
    None
}
