//! What a backup holds.

use std::fmt;

use velodrome_commands::file::RdbRecord;
use velodrome_process::failure::DAMAGED;
use velodrome_protocol::resp::ReplyParser;
use velodrome_ring::settings::Values;

use super::capacity::Footprint;
use super::location::Stored;
use crate::Failure;
use crate::connection::strings_of;
use crate::data::export::POINT_IN_TIME_FIELD;
use crate::data::import::Source;
use crate::data::indexes::Index;
use crate::data::progress::Progress;
use crate::data::sink;
use crate::table::number;

/// A line of ACL LIST.
pub(super) const USER_FIELD: &[u8] = b"velodrome-user";
/// The source of a script.
pub(super) const SCRIPT_FIELD: &[u8] = b"velodrome-script";
/// The arguments of FT.CREATE, as a RESP array.
pub(super) const INDEX_FIELD: &[u8] = b"velodrome-index";
/// The cluster-wide settings that have been chosen, as a JSON object.
pub(super) const SETTINGS_FIELD: &[u8] = b"velodrome-settings";
/// The memory that one replica of all keys and search indexes took.
pub(super) const MEMORY_FIELD: &[u8] = b"velodrome-memory-bytes";

/// All of a backup except its keys, which are only counted.
#[derive(Default)]
pub(in crate::data) struct Contents {
    pub(super) keys: u64,
    pub(super) libraries: Vec<Vec<u8>>,
    pub(super) users: Vec<Vec<u8>>,
    pub(super) scripts: Vec<Vec<u8>>,
    pub(super) indexes: Vec<Index>,
    /// `None` if the backup does not record them.
    pub(super) settings: Option<Values>,
    pub(super) footprint: Footprint,
    is_point_in_time: bool,
}

impl Contents {
    /// Reads a whole backup, and fails if any of it is missing or damaged.
    pub(in crate::data) fn verify(backup: &Stored) -> Result<Self, Failure> {
        let (mut rdb, mut contents) = (backup.open()?, Self::default());
        let mut progress = Progress::new(rdb.count());
        while rdb.read_page(|record| contents.add(record))? {
            progress.report_if_due(contents.keys);
        }
        Ok(contents)
    }

    fn add(&mut self, record: &RdbRecord<'_>) -> Result<(), Failure> {
        self.footprint.add(record);
        match record {
            RdbRecord::Key { .. } => self.keys += 1,
            RdbRecord::Function(source) => self.libraries.push(source.clone()),
            RdbRecord::Field { name, value } => match name.as_slice() {
                USER_FIELD => self.users.push(value.clone()),
                SCRIPT_FIELD => self.scripts.push(value.clone()),
                INDEX_FIELD => self
                    .indexes
                    .push(parse_index(value).ok_or("the backup has an invalid search index")?),
                SETTINGS_FIELD => {
                    let settings = serde_json::from_slice(value);
                    self.settings = Some(settings.map_err(|_| damaged("settings"))?);
                }
                MEMORY_FIELD => {
                    let bytes = sink::number(value, "memory usage");
                    self.footprint.measured_bytes =
                        Some(bytes.map_err(|_| damaged("memory usage"))?);
                }
                POINT_IN_TIME_FIELD => self.is_point_in_time = true,
                _ => {}
            },
            _ => {}
        }
        Ok(())
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (keys, users) = (number(self.keys), self.users.len());
        let (libraries, scripts) = (self.libraries.len(), self.scripts.len());
        let kind = if self.is_point_in_time { "point in time" } else { "fuzzy" };
        write!(
            out,
            "keys {keys}, users {users}, function libraries {libraries}, scripts {scripts}"
        )?;
        if !self.indexes.is_empty() {
            write!(out, ", search indexes {}", self.indexes.len())?;
        }
        write!(out, " ({kind})")
    }
}

fn damaged(what: &str) -> Failure {
    Failure::new(DAMAGED, format!("the backup has invalid {what}"))
}

fn parse_index(field: &[u8]) -> Option<Index> {
    let words = strings_of(&ReplyParser::new().next(field).ok()??.1)?;
    let (name, definition) = words.split_first()?;
    Some(Index { name: name.clone(), definition: Ok(definition.to_vec()) })
}
