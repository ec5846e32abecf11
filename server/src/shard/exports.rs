//! Saves the before-images of keys that are about to be written, while a point-in-time export runs.
//!
//! Every path that runs a write calls this first: a step (`request/step.rs`), and an operation of a transaction where
//! it fills its undo log.

use velodrome_commands::{self as commands, ExecContext};
use velodrome_engine::DATABASES_MAX;
use velodrome_protocol::command::{Command, Spec, flags};

use crate::shard::consumers::Engine;
use crate::transaction::job::keys_of;

/// Saves the keys that a command may change. All of them belong to this engine.
#[inline(always)]
pub(crate) fn save_written_keys(
    engine: &mut Engine,
    call: (&Spec, &Command<'_>),
    db: u8,
    ctx: &ExecContext,
) {
    if !engine.effects().exports.is_empty() {
        save_keys_if(engine, call, db, ctx, &|_| true);
    }
}

/// Saves the keys that a command may change, if they are in several engines.
#[cold]
#[inline(never)]
pub(crate) fn save_keys_if(
    engine: &mut Engine,
    (spec, command): (&Spec, &Command<'_>),
    db: u8,
    ctx: &ExecContext,
    is_here: &dyn Fn(&[u8]) -> bool,
) {
    if !spec.flags.contains(flags::WRITE) {
        return;
    }
    let target = match *command {
        Command::Move { db, .. } | Command::Copy { db: Some(db), .. } => u8::try_from(db).ok(),
        _ => None,
    };
    let target = target.filter(|db| usize::from(*db) < DATABASES_MAX);
    let written = commands::written_keys(command);
    for key in keys_of(command).take(written.end).skip(written.start).filter(|key| is_here(key)) {
        std::iter::once(db).chain(target).for_each(|db| save_key(engine, db, key, ctx));
    }
}

/// Saves one key.
#[inline]
pub(crate) fn save_key(engine: &mut Engine, db: u8, key: &[u8], ctx: &ExecContext) {
    if engine.effects().exports.is_empty() {
        return;
    }
    let mut exports = std::mem::take(&mut engine.effects_mut().exports);
    let reader = &*engine;
    exports.save(db, key, |out| {
        commands::dump_item(reader, &commands::hash_key(reader, db, key), ctx, out)
    });
    engine.effects_mut().exports = exports;
}
