//! Import source: an RDB file (`dump.rdb`) written by Redis or Valkey.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use velodrome_data::file::{Checksum, HEADER_LEN, MAGICS, RdbRecord, parse_record};
use velodrome_data::restore_payloads_from_rdb;
use velodrome_protocol::glob;

use super::import::{Source, usage_error};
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
    buffer_offset: u64,
    checksum: Checksum,
    /// The size of the first database, according to the file's resize hint.
    keys: u64,
}

impl<'a> Rdb<'a> {
    pub(super) fn open(path: &Path, pattern: Option<String>) -> Result<Self, Failure> {
        let name = path.display().to_string();
        let file = File::open(path).map_err(|error| usage_error(format!("{name}: {error}")))?;
        Self::from_reader(name, Box::new(file), pattern)
    }

    /// Checks the header and reads the key count.
    pub(super) fn from_reader(
        name: String,
        file: Box<dyn Read + 'a>,
        pattern: Option<String>,
    ) -> Result<Self, Failure> {
        let (buffer, checksum) = (Vec::new(), Checksum::default());
        let mut rdb =
            Self { name, file, pattern, buffer, at: 0, buffer_offset: 0, checksum, keys: 0 };
        rdb.read_more()?;
        let has_magic = MAGICS.iter().any(|start| rdb.buffer.starts_with(start));
        if !has_magic || rdb.buffer.len() < HEADER_LEN {
            let text = "is not an RDB file: it does not begin with REDIS or VALKEY";
            return Err(usage_error(format!("{} {text}", rdb.name)));
        }
        rdb.at = HEADER_LEN;
        let mut rest = &rdb.buffer[HEADER_LEN..];
        while let Some((record, len)) = parse_record(rest) {
            match record {
                RdbRecord::Keys(keys) => rdb.keys = keys,
                RdbRecord::Key { .. } | RdbRecord::End => break,
                RdbRecord::Database(_) | RdbRecord::Function(_) | RdbRecord::Other => {}
            }
            rest = &rest[len..];
        }
        Ok(rdb)
    }

    /// Refills the buffer. Returns false at the end of the file.
    fn read_more(&mut self) -> Result<bool, Failure> {
        self.checksum.update(&self.buffer[..self.at]);
        self.buffer.drain(..self.at);
        self.buffer_offset += std::mem::take(&mut self.at) as u64;
        // Double the buffer if a value does not fit in it.
        let read_len = self.buffer.len().max(READ_BYTES) as u64;
        let read = self.file.by_ref().take(read_len).read_to_end(&mut self.buffer);
        let read = read.map_err(|error| usage_error(format!("{}: {error}", self.name)))?;
        Ok(read > 0)
    }

    /// Flushes the keys before the corruption, then fails with its offset.
    fn fail_corrupt(&self, target: &mut Target) -> Result<bool, Failure> {
        target.flush()?;
        let (name, at) = (&self.name, self.buffer_offset + self.at as u64);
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
            let Some((record, len)) = parse_record(&self.buffer[self.at..]) else {
                if self.read_more()? {
                    continue;
                }
                return self.fail_corrupt(target);
            };
            match record {
                RdbRecord::Database(database) => target.select(database)?,
                RdbRecord::Function(text) => target.load_library(&text)?,
                RdbRecord::Keys(_) | RdbRecord::Other => {}
                RdbRecord::Key { name, expires_at_ms, kind, object } => {
                    keys += 1;
                    let is_expired = expires_at_ms.is_some_and(|at_ms| u128::from(at_ms) <= now_ms);
                    let matches = |pattern: &String| glob::matches(pattern.as_bytes(), &name);
                    match object {
                        _ if is_expired || !self.pattern.as_ref().is_none_or(matches) => {}
                        Some(object) => {
                            let Some(payloads) = restore_payloads_from_rdb(kind, object) else {
                                return self.fail_corrupt(target);
                            };
                            target.restore(&name, &payloads, expires_at_ms)?;
                        }
                        None => target.skip("Velodrome does not support module types".into()),
                    }
                }
                RdbRecord::End => {
                    self.at += len;
                    self.checksum.update(&self.buffer[..self.at]);
                    let stored_checksum = self.buffer[self.at..].first_chunk();
                    if stored_checksum
                        .is_some_and(|stored_checksum| !self.checksum.matches(*stored_checksum))
                    {
                        return self.fail_corrupt(target);
                    }
                    return Ok(false);
                }
            }
            self.at += len;
        }
        Ok(true)
    }
}
