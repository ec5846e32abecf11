//! Reads an RDB file: a `dump.rdb` of Redis or Valkey, the snapshot for a replica, or a backup.

use std::fs::File;
use std::io::{self, Cursor, ErrorKind, Read};
use std::path::{Path, PathBuf};

use velodrome_commands::file::{
    Checksum, HEADER_LEN, MAGICS, RdbRecord, RecordParser, later_version,
};
use velodrome_process::failure::DAMAGED;
use velodrome_protocol::glob;

use super::import::Source;
use super::sink::{RecordLoader, Sink};
use super::survey::Survey;
use crate::{Failure, unreadable, usage_error};

/// Minimum read size in bytes. Reads grow for larger values.
const READ_BYTES: usize = 4 << 20;
/// Keys between progress and rate-limit checks.
const PAGE_KEYS: usize = 500;
/// The start of a file that Valkey 9.2 has compressed as a whole.
pub(super) const COMPRESSED_MAGIC: &[u8] = b"VCS";
/// That magic, the version, the codec, a zero, and the kind of content.
const LZ4_HEADER: &[u8] = b"VCS\x01\x01\x00\x01";
const ZSTD_HEADER: &[u8] = b"VCS\x01\x02\x00\x01";
/// Files of earlier versions end without a checksum.
const FIRST_HEADER_WITH_CHECKSUM: &[u8] = b"REDIS0005";

pub(super) struct Rdb<'a> {
    /// The name used in error messages.
    name: String,
    file: Box<dyn Read + 'a>,
    /// Where it can be read again.
    path: Option<PathBuf>,
    parser: RecordParser,
    pattern: Option<String>,
    /// Buffered input. The bytes before `at` have been consumed.
    buffer: Vec<u8>,
    at: usize,
    /// The file offset of the start of the buffer.
    buffer_offset: u64,
    checksum: Checksum,
    has_checksum: bool,
    /// The version of the file, if it may have records that this release does not know.
    later_version: Option<u16>,
    /// The size of the first database, according to the file's resize hint.
    keys: u64,
    loader: RecordLoader,
}

impl<'a> Rdb<'a> {
    pub(super) fn open(path: &Path, pattern: Option<String>) -> Result<Self, Failure> {
        let file = File::open(path).map_err(unreadable(path.display()))?;
        let rdb = Self::from_reader(path.display().to_string(), Box::new(file), pattern)?;
        Ok(Self { path: Some(path.into()), ..rdb })
    }

    /// Checks the header and reads the key count.
    pub(super) fn from_reader(
        name: String,
        file: Box<dyn Read + 'a>,
        pattern: Option<String>,
    ) -> Result<Self, Failure> {
        let mut rdb = Self {
            file: decompressed(file).map_err(unreadable(&name))?,
            name,
            path: None,
            parser: RecordParser::new(&[]),
            pattern,
            buffer: Vec::new(),
            at: 0,
            buffer_offset: 0,
            checksum: Checksum::default(),
            has_checksum: true,
            later_version: None,
            keys: 0,
            loader: RecordLoader::default(),
        };
        rdb.read_more()?;
        let has_magic = MAGICS.iter().any(|start| rdb.buffer.starts_with(start));
        if !has_magic || rdb.buffer.len() < HEADER_LEN {
            let text = match rdb.buffer.starts_with(COMPRESSED_MAGIC) {
                true => {
                    "is compressed in a way that this release cannot read: import from the running \
                         server, or save the file again after CONFIG SET rdbcompression yes"
                }
                false => "is neither an RDB file nor an append-only file",
            };
            return Err(usage_error(format!("{} {text}", rdb.name)));
        }
        rdb.at = HEADER_LEN;
        rdb.later_version = later_version(&rdb.buffer[..HEADER_LEN]);
        rdb.has_checksum = rdb.buffer[..HEADER_LEN] >= *FIRST_HEADER_WITH_CHECKSUM;
        rdb.parser = RecordParser::new(&rdb.buffer);
        let mut rest = &rdb.buffer[HEADER_LEN..];
        while let Some((record, len)) = rdb.parser.parse(rest) {
            match record {
                RdbRecord::Keys(keys) => rdb.keys = keys,
                RdbRecord::Key { .. } | RdbRecord::End => break,
                _ => {}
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
        match read {
            // From a decompressor.
            Err(error)
                if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) =>
            {
                Err(self.damaged("is cut off or corrupt"))
            }
            read => Ok(read.map_err(unreadable(&self.name))? > 0),
        }
    }

    /// Passes the next records to `visit`. Returns whether more remain.
    pub(super) fn read_page(
        &mut self,
        mut visit: impl FnMut(&RdbRecord<'_>) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        let mut keys = 0;
        while keys < PAGE_KEYS {
            let Some((record, len)) = self.parser.parse(&self.buffer[self.at..]) else {
                if self.read_more()? {
                    continue;
                }
                return Err(match self.later_version {
                    Some(version) => usage_error(format!(
                        "{} has RDB version {version}, which is too new for this release: import from the \
                         running server, without --follow",
                        self.name
                    )),
                    None => self.damaged("is cut off or corrupt"),
                });
            };
            self.at += len;
            if matches!(record, RdbRecord::End) {
                return self.check_end().map(|()| false);
            }
            keys += usize::from(matches!(record, RdbRecord::Key { .. }));
            visit(&record)?;
        }
        Ok(true)
    }

    fn check_end(&mut self) -> Result<(), Failure> {
        self.read_more()?;
        if self.has_checksum {
            if !self.buffer.first_chunk().is_some_and(|stored| self.checksum.matches(*stored)) {
                return Err(self.damaged("has a wrong checksum"));
            }
            self.at = size_of::<u64>();
        }
        Ok(())
    }

    /// After the last page: the rest of the input, which is the commands of an append-only file.
    pub(super) fn into_rest(mut self) -> impl Read + 'a {
        Cursor::new(self.buffer.split_off(self.at)).chain(self.file)
    }

    fn damaged(&self, what: &str) -> Failure {
        let at = self.buffer_offset + self.at as u64;
        Failure::new(DAMAGED, format!("{} {what} at byte {at}", self.name))
    }
}

impl Source for Rdb<'_> {
    fn count(&self) -> u64 {
        self.keys
    }

    fn survey(&mut self, survey: &mut Survey) -> Result<(), Failure> {
        let Some(path) = &self.path else { return Ok(()) };
        let mut again = Rdb::open(path, self.pattern.clone())?;
        // The import reports any damage, after it has saved the keys before that.
        while again.copy_page(survey).unwrap_or(false) {}
        Ok(())
    }

    fn copy_page(&mut self, target: &mut dyn Sink) -> Result<bool, Failure> {
        let pattern = self.pattern.clone();
        let is_wanted =
            |name: &[u8]| pattern.as_ref().is_none_or(|it| glob::matches(it.as_bytes(), name));
        let mut loader = std::mem::take(&mut self.loader);
        let page = self.read_page(|record| match record {
            RdbRecord::Key { name, .. } if !is_wanted(name) => {
                loader.load(&RdbRecord::Other, target)
            }
            record => loader.load(record, target),
        });
        self.loader = loader;
        target.flush()?;
        page.map_err(|Failure { code, text }| match code {
            DAMAGED => Failure::new(code, text + ". The keys before that offset were imported"),
            _ => Failure::new(code, text),
        })
    }
}

/// The contents of a file, which Valkey may have compressed as a whole.
pub(super) fn decompressed<'a>(mut file: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut header = Vec::new();
    file.by_ref().take(LZ4_HEADER.len() as u64).read_to_end(&mut header)?;
    Ok(match header.as_slice() {
        LZ4_HEADER => Box::new(lz4_flex::frame::FrameDecoder::new(file)),
        ZSTD_HEADER => Box::new(zstd::Decoder::new(file)?),
        _ => Box::new(Cursor::new(header).chain(file)),
    })
}
