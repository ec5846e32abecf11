//! The RDB file format of Redis and Valkey (`dump.rdb`).

use crc::{Digest, Table};

use super::CHECKSUM;
use super::packed::little;
use super::read::{Object, Reader};
use crate::Budget;

/// The magic strings of an RDB file. A version of four or three digits follows.
pub const STARTS: [&[u8]; 2] = [b"REDIS", b"VALKEY"];
/// Combined length of the magic string and the version.
pub const START_LEN: usize = 9;

const MODULE: u8 = 7;
const SLOTS: u8 = 0xf4;
pub(super) const FUNCTION: u8 = 0xf5;
const OF_MODULE: u8 = 0xf7;
const IDLE: u8 = 0xf8;
const FREQUENCY: u8 = 0xf9;
const ABOUT: u8 = 0xfa;
const SIZES: u8 = 0xfb;
const DEADLINE_MS: u8 = 0xfc;
const DEADLINE_S: u8 = 0xfd;
const DATABASE: u8 = 0xfe;
const END: u8 = 0xff;

/// Maximum decompressed length of a key or a function library.
const TEXT_LEN_MAX: u32 = 1 << 29;

/// The running checksum of the bytes read so far.
pub struct Checksum(Digest<'static, u64, Table<16>>);

impl Default for Checksum {
    fn default() -> Self {
        Self(CHECKSUM.digest())
    }
}

impl Checksum {
    /// Adds bytes to the checksum.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Whether the file's trailing checksum matches. All zeros means that the file has none.
    #[must_use]
    pub fn fits(&self, told: [u8; 8]) -> bool {
        told == [0; 8] || self.0.clone().finalize().to_le_bytes() == told
    }
}

/// A top-level record of the file.
#[derive(Debug)]
pub enum Part<'a> {
    /// The following keys belong to this database.
    Database(u64),
    /// A hint of the number of keys in the database.
    Keys(u64),
    /// A key.
    Key {
        /// Its name.
        name: Vec<u8>,
        /// Its expiry time, as Unix time in milliseconds.
        deadline_ms: Option<u64>,
        /// The type of its value.
        kind: u8,
        /// The value; `None` if it belongs to a module.
        object: Option<&'a [u8]>,
    },
    /// The source of a function library.
    Function(Vec<u8>),
    /// A record that is ignored.
    Other,
    /// End of file. The checksum follows, or eight zero bytes.
    End,
}

/// Parses the first record of `bytes`, and returns it with its length. `None` if it is incomplete
/// or corrupt.
#[must_use]
pub fn part(bytes: &[u8]) -> Option<(Part<'_>, usize)> {
    let (mut from, mut deadline_ms) = (Reader(bytes), None);
    let record = loop {
        let kind = from.take(1)?[0];
        break match kind {
            DEADLINE_MS => {
                deadline_ms = Some(from.little()?.max(0) as u64);
                continue;
            }
            DEADLINE_S => {
                deadline_ms = Some(little(from.take(4)?).max(0) as u64 * 1000);
                continue;
            }
            IDLE => {
                from.number()?;
                continue;
            }
            FREQUENCY => {
                from.take(1)?;
                continue;
            }
            DATABASE => Part::Database(from.number()?),
            SIZES => {
                let keys = from.number()?;
                from.number()?;
                Part::Keys(keys)
            }
            ABOUT => {
                from.text()?;
                from.text()?;
                Part::Other
            }
            FUNCTION => Part::Function(text(&mut from)?),
            SLOTS => {
                for _ in 0..3 {
                    from.number()?;
                }
                Part::Other
            }
            OF_MODULE => {
                pass_module(&mut from)?;
                Part::Other
            }
            END => Part::End,
            kind => {
                let name = text(&mut from)?;
                let start = from.0;
                let object = if kind == MODULE {
                    pass_module(&mut from)?;
                    None
                } else {
                    Object::find(kind, &mut from)?;
                    Some(&start[..start.len() - from.0.len()])
                };
                Part::Key { name, deadline_ms, kind, object }
            }
        };
    };
    Some((record, bytes.len() - from.0.len()))
}

fn text(from: &mut Reader<'_>) -> Option<Vec<u8>> {
    Some(from.text()?.read(&mut Budget::new(TEXT_LEN_MAX)).ok()?.into_owned())
}

/// Skips a module's data.
fn pass_module(from: &mut Reader<'_>) -> Option<()> {
    from.number()?;
    loop {
        match from.number()? {
            0 => return Some(()),
            1 | 2 => drop(from.number()?),
            3 => drop(from.take(4)?),
            4 => drop(from.take(8)?),
            5 => drop(from.text()?),
            _ => return None,
        }
    }
}
