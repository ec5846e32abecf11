//! Import source: an RDB file (`dump.rdb`) written by Redis or Valkey.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use velodrome_data::dumps_of_object;
use velodrome_data::file::{Checksum, Part, START_LEN, STARTS, part};
use velodrome_protocol::glob;

use super::import::{Source, misused};
use super::target::Target;
use crate::Failure;

/// Minimum read size in bytes. Reads grow for larger values.
const READ_BYTES: usize = 4 << 20;
/// Keys between progress and rate-limit checks.
const PAGE_KEYS: usize = 500;

pub(super) struct Rdb<'a> {
    /// The name used in error messages.
    name: String,
    file: Box<dyn Read + 'a>,
    pattern: Option<String>,
    /// Buffered input. The bytes before `at` have been consumed.
    buffer: Vec<u8>,
    at: usize,
    /// The file offset of the start of the buffer.
    passed: u64,
    checksum: Checksum,
    /// The size of the first database, according to the file's resize hint.
    keys: u64,
}

impl<'a> Rdb<'a> {
    pub(super) fn open(path: &Path, pattern: Option<String>) -> Result<Self, Failure> {
        let name = path.display().to_string();
        let file = File::open(path).map_err(|error| misused(format!("{name}: {error}")))?;
        Self::of(name, Box::new(file), pattern)
    }

    /// Checks the header and reads the key count.
    pub(super) fn of(
        name: String,
        file: Box<dyn Read + 'a>,
        pattern: Option<String>,
    ) -> Result<Self, Failure> {
        let (buffer, checksum) = (Vec::new(), Checksum::default());
        let mut rdb = Self { name, file, pattern, buffer, at: 0, passed: 0, checksum, keys: 0 };
        rdb.read_more()?;
        let is_one = STARTS.iter().any(|start| rdb.buffer.starts_with(start));
        if !is_one || rdb.buffer.len() < START_LEN {
            let text = "is not an RDB file: it does not begin with REDIS or VALKEY";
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

    /// Refills the buffer. Returns false at the end of the file.
    fn read_more(&mut self) -> Result<bool, Failure> {
        self.checksum.update(&self.buffer[..self.at]);
        self.buffer.drain(..self.at);
        self.passed += std::mem::take(&mut self.at) as u64;
        // Double the buffer if a value does not fit in it.
        let wanted = self.buffer.len().max(READ_BYTES) as u64;
        let read = self.file.by_ref().take(wanted).read_to_end(&mut self.buffer);
        let read = read.map_err(|error| misused(format!("{}: {error}", self.name)))?;
        Ok(read > 0)
    }

    /// Flushes the keys before the corruption, then fails with its offset.
    fn damaged(&self, target: &mut Target) -> Result<bool, Failure> {
        target.settle()?;
        let (name, at) = (&self.name, self.passed + self.at as u64);
        let text = format!(
            "{name} is corrupt at byte {at}, or was written by a newer version. The keys \
             before that offset were imported"
        );
        Err(Failure { code: 4, text })
    }
}

impl Source for Rdb<'_> {
    fn count(&mut self) -> Result<u64, Failure> {
        Ok(self.keys)
    }

    fn copy_page(&mut self, target: &mut Target) -> Result<bool, Failure> {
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
                        None => target.skip("Velodrome does not support module types".into()),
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
