//! Packed types: data types whose value is one byte string with a tag.
//!
//! A command is a pure function. It reads the old bytes, writes its reply, and says how the bytes
//! change. Expiry, eviction, snapshots, replication, undo and slot migration therefore need no code
//! for a type. To add one:
//!
//! 1. Add a folder here with `TYPE`, a [`PackedType`], and `run` (see [`run_command`]), and list it below.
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

use velodrome_engine::is_packed_tag;
use velodrome_protocol::resp::Encoder;

pub use self::bloom::BloomDefaults;
pub(crate) use self::interface::{Outcome, Pace, PackedType, Request};
pub use self::json::reader::{JsonPath, JsonValue};
use crate::Failure;

macro_rules! packed_types {
    ($($packed:ident),*) => {
        /// Every packed type.
        pub(crate) const TYPES: &[PackedType] = &[$($packed::TYPE),*];
        const _: () = assert!($(is_packed_tag($packed::TYPE.tag))&&*);

        /// Runs a command of the type with this tag: writes one reply, and returns how the value
        /// changes. If it fails, or the change is refused, the error replaces the reply. It may be
        /// run again, or only as a trial.
        ///
        /// A read of several keys runs for each key, and must then reply with an array of one element.
        async fn run_command(
            tag: u8,
            request: Request<'_>,
            out: &mut Encoder<'_>,
        ) -> Result<Outcome, Failure> {
            $(if tag == $packed::TYPE.tag {
                return $packed::run(request, out).await;
            })*
            unreachable!("{} has the tag of no type", request.name)
        }
    };
}

packed_types![bloom, json];

/// What the commands of packed types need to know about their node.
#[derive(Clone, Copy, Debug, Default)]
pub struct PackedSettings {
    /// The properties of a Bloom filter that is created without any.
    pub bloom: BloomDefaults,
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
