//! What a backup holds.

use std::fmt;

use velodrome_data::file::RdbRecord;

use super::location::Stored;
use crate::Failure;
use crate::data::export::POINT_IN_TIME_FIELD;
use crate::data::import::Source;
use crate::data::progress::Progress;
use crate::table::number;

/// A line of ACL LIST.
pub(super) const USER_FIELD: &[u8] = b"velodrome-user";
/// The source of a script.
pub(super) const SCRIPT_FIELD: &[u8] = b"velodrome-script";

/// All of a backup except its keys, which are only counted.
#[derive(Default)]
pub(in crate::data) struct Contents {
    pub(super) keys: u64,
    pub(super) libraries: Vec<Vec<u8>>,
    pub(super) users: Vec<Vec<u8>>,
    pub(super) scripts: Vec<Vec<u8>>,
    is_point_in_time: bool,
}

impl Contents {
    /// Reads a whole backup, and fails if any of it is missing or damaged.
    pub(in crate::data) fn verify(backup: &Stored) -> Result<Self, Failure> {
        let (mut rdb, mut contents) = (backup.open()?, Self::default());
        let mut progress = Progress::new(rdb.count());
        while rdb.read_page(|record| {
            contents.add(record);
            Ok(())
        })? {
            progress.report_if_due(contents.keys);
        }
        Ok(contents)
    }

    fn add(&mut self, record: &RdbRecord<'_>) {
        match record {
            RdbRecord::Key { .. } => self.keys += 1,
            RdbRecord::Function(source) => self.libraries.push(source.clone()),
            RdbRecord::Field { name, value } => match name.as_slice() {
                USER_FIELD => self.users.push(value.clone()),
                SCRIPT_FIELD => self.scripts.push(value.clone()),
                POINT_IN_TIME_FIELD => self.is_point_in_time = true,
                _ => {}
            },
            _ => {}
        }
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (keys, users) = (number(self.keys), self.users.len());
        let (libraries, scripts) = (self.libraries.len(), self.scripts.len());
        let kind = if self.is_point_in_time { "point in time" } else { "fuzzy" };
        write!(
            out,
            "keys {keys}, users {users}, function libraries {libraries}, scripts {scripts} ({kind})"
        )
    }
}
