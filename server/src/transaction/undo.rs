//! Takes back what scripts and transactions have changed if they cannot go on.

use std::collections::BTreeMap;

use hashbrown::HashMap;
use velodrome_data::{CommandEffects, ExecContext, ItemTransfer};
use velodrome_engine::{Engine, Key};
use velodrome_protocol::command::{Command, Route};

/// Longest value that is kept to be put back.
const KEPT_LEN_MAX: usize = 16 << 10;

/// What a script or a transaction has found before it changed it. Whatever must not remain half done puts it back.
#[derive(Debug, Default)]
pub(crate) struct Undo {
    /// By database and key.
    before: BTreeMap<u8, HashMap<Vec<u8>, Option<ItemTransfer>>>,
}

impl Undo {
    /// Keeps what a command may change. Returns false if that is too much.
    pub(crate) fn keep(
        &mut self,
        engine: &Engine<impl CommandEffects>,
        command: &Command<'_>,
        db: u8,
        moment: &ExecContext,
    ) -> bool {
        if let Command::Move { .. } | Command::Copy { db: Some(_), .. } = command {
            return false;
        }
        match command.route() {
            Route::Key(key) => self.keep_key(engine, db, key, moment),
            Route::Keys(keys) => keys.iter().all(|(key, _)| self.keep_key(engine, db, key, moment)),
            _ => false,
        }
    }

    pub(crate) fn keep_key(
        &mut self,
        engine: &Engine<impl CommandEffects>,
        db: u8,
        bytes: &[u8],
        moment: &ExecContext,
    ) -> bool {
        let before = self.before.entry(db).or_default();
        if before.contains_key(bytes) {
            return true;
        }
        let key = key_of(engine, db, bytes);
        let item = engine.peek(&key, moment.now_ms);
        if item.as_ref().is_some_and(|item| item.value.len() > KEPT_LEN_MAX) {
            return false;
        }
        before.insert(bytes.to_vec(), item.map(ItemTransfer::from_item));
        true
    }

    /// Puts back what was in these slots. That was there before, so no limit refuses it. Returns false if the
    /// system had no memory for something.
    pub(crate) fn put_back(
        &mut self,
        engine: &mut Engine<impl CommandEffects>,
        is_wanted: impl Fn(u16) -> bool,
        now_ms: u64,
    ) -> bool {
        let mut all = true;
        for (db, before) in &mut self.before {
            for (bytes, item) in
                before.extract_if(|bytes, _| is_wanted(velodrome_ring::slot(bytes)))
            {
                let key = key_of(engine, *db, &bytes);
                match item {
                    Some(item) => {
                        all &= engine.without_limits(|it| item.put(it, &key, now_ms)).is_ok()
                    }
                    None => drop(engine.delete(&key, now_ms)),
                }
            }
        }
        all
    }
}

fn key_of<'a>(engine: &Engine<impl CommandEffects>, db: u8, bytes: &'a [u8]) -> Key<'a> {
    engine.hasher().key(db, velodrome_ring::slot(bytes), bytes)
}
