//! Keys of a file that a Redis or Valkey has left: `dump.rdb`.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use velodrome_data::dumps_of_object;
use velodrome_data::file::{Checksum, Part, START_LEN, STARTS, part};
use velodrome_protocol::glob;

use super::import::{Source, misused};
use super::target::Target;
use crate::Stop;

/// Bytes that are read at once, or more for a longer value.
const READ_BYTES: usize = 4 << 20;
/// Keys between two looks at the time.
const PAGE_KEYS: usize = 500;

pub(super) struct Rdb<'a> {
    /// What messages call it.
    name: String,
    file: Box<dyn Read + 'a>,
    pattern: Option<String>,
    /// What has been read, of which the part before `at` is done.
    buffer: Vec<u8>,
    at: usize,
    /// Bytes before the buffer.
    passed: u64,
    checksum: Checksum,
    /// How many keys the first database has, as the file says.
    keys: u64,
}

impl<'a> Rdb<'a> {
    pub(super) fn open(path: &Path, pattern: Option<String>) -> Result<Self, Stop> {
        let name = path.display().to_string();
        let file = File::open(path).map_err(|error| misused(format!("{name}: {error}")))?;
        Self::of(name, Box::new(file), pattern)
    }

    /// Reads the beginning.
    pub(super) fn of(
        name: String,
        file: Box<dyn Read + 'a>,
        pattern: Option<String>,
    ) -> Result<Self, Stop> {
        let (buffer, checksum) = (Vec::new(), Checksum::default());
        let mut rdb = Self { name, file, pattern, buffer, at: 0, passed: 0, checksum, keys: 0 };
        rdb.read_more()?;
        let is_one = STARTS.iter().any(|start| rdb.buffer.starts_with(start));
        if !is_one || rdb.buffer.len() < START_LEN {
            let text = "is no snapshot of Redis or Valkey, which would begin with REDIS or VALKEY";
            return Err(misused(format!("{} {text}", rdb.name)));
        }
        rdb.at = START_LEN;
        let mut rest = &rdb.buffer[START_LEN..];
        while let Some((part, len)) = part(rest) {
            match part {
                Part::Keys(keys) => rdb.keys = keys,
                Part::Key { .. } | Part::End => break,
                Part::Database(_) | Part::Function(_) | Part::Other => {}
            }
            rest = &rest[len..];
        }
        Ok(rdb)
    }

    /// Reads on. Returns false at the end of the file.
    fn read_more(&mut self) -> Result<bool, Stop> {
        self.checksum.update(&self.buffer[..self.at]);
        self.buffer.drain(..self.at);
        self.passed += std::mem::take(&mut self.at) as u64;
        // If a value is longer than what is there, as much again may end it.
        let wanted = self.buffer.len().max(READ_BYTES) as u64;
        let read = self.file.by_ref().take(wanted).read_to_end(&mut self.buffer);
        let read = read.map_err(|error| misused(format!("{}: {error}", self.name)))?;
        Ok(read > 0)
    }

    /// Copies what is before the damage, and tells where that is.
    fn damaged(&self, target: &mut Target) -> Result<bool, Stop> {
        target.settle()?;
        let (name, at) = (&self.name, self.passed + self.at as u64);
        let text = format!(
            "{name} is damaged at byte {at}, or a newer version has written it. The keys before are copied"
        );
        Err(Stop { code: 4, text })
    }
}

impl Source for Rdb<'_> {
    fn count(&mut self) -> Result<u64, Stop> {
        Ok(self.keys)
    }

    fn copy_page(&mut self, target: &mut Target) -> Result<bool, Stop> {
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let mut keys = 0;
        while keys < PAGE_KEYS {
            let Some((found, len)) = part(&self.buffer[self.at..]) else {
                if self.read_more()? {
                    continue;
                }
                return self.damaged(target);
            };
            match found {
                Part::Database(database) => target.select(database)?,
                Part::Function(text) => target.load_library(&text)?,
                Part::Keys(_) | Part::Other => {}
                Part::Key { name, deadline_ms, kind, object } => {
                    keys += 1;
                    let is_over = deadline_ms.is_some_and(|at_ms| u128::from(at_ms) <= now_ms);
                    let fits = |pattern: &String| glob::matches(pattern.as_bytes(), &name);
                    match object {
                        _ if is_over || !self.pattern.as_ref().is_none_or(fits) => {}
                        Some(object) => {
                            let Some(payloads) = dumps_of_object(kind, object) else {
                                return self.damaged(target);
                            };
                            target.restore(&name, &payloads, deadline_ms)?;
                        }
                        None => target.skip("Velodrome has no types of modules".into()),
                    }
                }
                Part::End => {
                    self.at += len;
                    self.checksum.update(&self.buffer[..self.at]);
                    let told = self.buffer[self.at..].first_chunk();
                    if told.is_some_and(|told| !self.checksum.fits(*told)) {
                        return self.damaged(target);
                    }
                    return Ok(false);
                }
            }
            self.at += len;
        }
        Ok(true)
    }
}
