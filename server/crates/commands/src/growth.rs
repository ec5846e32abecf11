//! Writes that can take far more memory than their arguments.

use velodrome_engine::Engine;
use velodrome_protocol::command::{Command, Route, Spec, flags, traits};

use crate::bitfield::required_len;
use crate::transfer::hash_key;
use crate::{CommandEffects, written_keys};

/// Whether a command may be refused for lack of memory. `MOVE` needs none, but a kept database must
/// have room for its key.
#[inline]
#[must_use]
pub fn may_need_memory(spec: &Spec) -> bool {
    spec.flags.contains(flags::DENYOOM) || spec.has(traits::MOVES_KEY)
}

/// Whether the limit of the kept databases may refuse a command. Workers take a job by moving it to
/// another list, so that must work at the limit.
#[must_use]
pub fn may_grow_database(spec: &Spec) -> bool {
    may_need_memory(spec) && !spec.has(traits::MOVES_ELEMENT)
}

/// The database to which a command writes if it is sent while `selected` is.
#[inline]
#[must_use]
pub fn written_database(command: &Command<'_>, selected: u8) -> u8 {
    match *command {
        Command::Move { db, .. } | Command::Copy { db: Some(db), .. } => {
            u8::try_from(db).unwrap_or(selected)
        }
        _ => selected,
    }
}

/// Whether a command can store much more than its arguments.
#[inline]
#[must_use]
pub fn may_amplify(command: &Command<'_>) -> bool {
    match command {
        Command::Append { .. }
        | Command::SetRange { .. }
        | Command::SetBit { .. }
        | Command::BitField { .. }
        | Command::Restore { .. }
        | Command::Copy { .. }
        | Command::Move { .. }
        | Command::BitOp { .. }
        | Command::RangeStore { .. }
        | Command::GeoSearchStore { .. } => true,
        Command::Packed { command, .. } | Command::PackedKeys { command, .. } => command.writes,
        Command::Merge(_) | Command::Sort { .. } => !written_keys(command).is_empty(),
        _ => false,
    }
}

/// The most memory that a command for which [`may_amplify`] holds takes beyond its arguments.
/// `None` if only running it would tell.
pub fn growth_bytes_max(
    engine: &Engine<impl CommandEffects>,
    command: &Command<'_>,
    db: u8,
    now_ms: u64,
) -> Option<u64> {
    let offset = match command {
        Command::Append { .. } => 0,
        Command::SetRange { offset, .. } => *offset,
        Command::SetBit { offset, .. } => offset / 8,
        Command::BitField { fields, .. } => required_len(fields) as u64,
        _ => return None,
    };
    let Route::Key(key) = command.route() else { return None };
    let len = engine.peek(&hash_key(engine, db, key), now_ms).map_or(0, |item| item.value.len());
    // The string may be copied or decompressed, and gets spare capacity.
    offset.max(len as u64).checked_mul(2)
}
