//! Packed types: data types whose value is one byte string with a tag.
//!
//! A command is a pure function. It reads the old bytes, writes its reply, and says how the bytes
//! change. Expiry, eviction, snapshots, replication, undo and slot migration therefore need no code
//! for a type. To add one:
//!
//! 1. Implement [`PackedType`] in a folder here, and add it to the list below.
//! 2. Add its rows to the command table with `packed!`, and its ACL category to `CATEGORIES`.
//! 3. Add a sample to `tests.rs`, which checks what must hold for every type.

mod bloom;
mod interface;
mod json;
pub(crate) mod keys;
pub(crate) mod long;
pub(crate) mod run;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use velodrome_engine::is_packed_tag;
use velodrome_protocol::command::Packed;
use velodrome_protocol::resp::{Args, Encoder};

pub use self::bloom::BloomDefaults;
pub(crate) use self::interface::{Outcome, Pace, PackedType, Request};
pub use self::json::reader::{JsonPath, JsonValue};
pub use self::json::string::plain_len;
use crate::Failure;
use crate::dump::module::{ModuleReader, ModuleWriter};
use crate::dump::read::RestoreError;

macro_rules! packed_types {
    ($($packed:ty),*) => {
        /// Every packed type.
        pub(crate) const TYPES: &[Description] = &[$(Description::of::<$packed>()),*];

        /// Runs a command of the type with this tag.
        async fn run_command(
            tag: u8,
            request: Request<'_>,
            out: &mut Encoder<'_>,
        ) -> Result<Outcome, Failure> {
            $(if tag == <$packed>::TAG {
                return <$packed>::run(request, out).await;
            })*
            unreachable!("{} has the tag of no type", request.name)
        }
    };
}

packed_types![bloom::Bloom, json::Json];

/// What the commands of packed types need to know about their node.
#[derive(Clone, Copy, Debug, Default)]
pub struct PackedSettings {
    /// The properties of a Bloom filter that is created without any.
    pub bloom: BloomDefaults,
}

/// A [`PackedType`] as a value, for code that meets it by its tag or its name.
#[derive(Debug)]
pub(crate) struct Description {
    pub(crate) tag: u8,
    pub(crate) name: &'static str,
    module: (&'static str, i64),
    pub(crate) rdb_versions: RangeInclusive<u16>,
    pub(crate) rdb_version: u16,
    pub(crate) client_flags: Option<u32>,
    work_len: fn(&str, Args<'_>, usize) -> usize,
    on_wrong_type: fn(&str) -> Result<(), Failure>,
    events: fn(&str) -> &'static [&'static str],
    pub(crate) from_rdb: fn(u16, &mut ModuleReader<'_>) -> Result<Vec<u8>, RestoreError>,
    pub(crate) to_rdb: fn(&[u8], &mut ModuleWriter<'_>),
}

impl Description {
    const fn of<T: PackedType>() -> Self {
        assert!(is_packed_tag(T::TAG));
        Self {
            tag: T::TAG,
            name: T::NAME,
            module: T::MODULE,
            rdb_versions: T::RDB_VERSIONS,
            rdb_version: T::RDB_VERSION,
            client_flags: T::CLIENT_FLAGS,
            work_len: T::work_len,
            on_wrong_type: T::on_wrong_type,
            events: T::events,
            from_rdb: T::from_rdb,
            to_rdb: T::to_rdb,
        }
    }

    /// The type of an item with this tag, if it is a packed one that this release knows.
    pub(crate) fn of_tag(tag: u8) -> Option<&'static Self> {
        TYPES.iter().find(|it| it.tag == tag)
    }

    fn of_command(command: &Packed<'_>) -> &'static Self {
        Self::of_tag(command.tag).expect("every row has the tag of a type")
    }
}

/// Whether a reply to `TYPE` names a packed type.
#[must_use]
pub fn is_packed_type(name: &str) -> bool {
    TYPES.iter().any(|it| it.name == name)
}

/// The name of each packed type, with that of the Redis module that has it.
pub fn module_types() -> impl ExactSizeIterator<Item = (&'static str, &'static str)> {
    TYPES.iter().map(|it| (it.name, it.module.0))
}

/// The names and versions of the Redis modules whose commands are built in.
pub fn modules() -> impl ExactSizeIterator<Item = (&'static str, i64)> {
    TYPES.iter().map(|it| it.module)
}
