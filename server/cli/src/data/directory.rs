//! `data verify`, `dump` and `repair`: offline access to a data directory.

use std::cell::Cell;
use std::fmt::{Display, Write};
use std::io::{self, ErrorKind};
use std::path::Path;

use serde_json::json;
use velodrome_engine::{Change, DatabaseMap, Effect, aof};
use velodrome_process::failure::{DAMAGED, IN_USE, UNUSABLE};
use velodrome_storage::disk::DataDir;
use velodrome_storage::recovery::{Damage, Recovered, clean, recover};

use crate::{Failure, print};

/// What to do with the directory.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Action {
    Verify,
    Dump,
    Repair,
}

pub(super) fn execute(action: Action, directory: &Path) -> Result<String, Failure> {
    let failure = |code, reason: &dyn Display| {
        Failure::new(code, format!("{}: {reason}", directory.display()))
    };
    let unusable = |error: io::Error| failure(UNUSABLE, &error);
    let data_dir = match action {
        Action::Repair => {
            // `open` would create the directory if its name is misspelt.
            std::fs::metadata(directory).map_err(unusable)?;
            DataDir::open(directory)?
        }
        Action::Verify | Action::Dump => {
            DataDir::open_to_read(directory).map_err(|error| match error.kind() {
                ErrorKind::WouldBlock => failure(IN_USE, &"in use by a node; stop that node first"),
                _ => unusable(error),
            })?
        }
    };
    let databases = match action {
        Action::Dump => last_database_map(&data_dir).map_err(unusable)?,
        Action::Verify | Action::Repair => DatabaseMap::default(),
    };
    let (mut changes, mut unknown, mut lines) = (0_u64, 0_u64, String::new());
    let recovered = recover(&data_dir, &mut |chunk, _| {
        for effect in chunk.effects(&|_| {}) {
            changes += 1;
            match effect {
                None => unknown += 1,
                Some(effect) if action == Action::Dump => {
                    let effect = Effect { db: databases.database(effect.db), ..effect };
                    let _ = writeln!(lines, "{}", effect_json(&effect));
                }
                Some(_) => {}
            }
        }
        print(&lines);
        lines.clear();
        Ok(())
    });
    let recovered = recovered.map_err(unusable)?;
    if unknown > 0 {
        let text = format!(
            "{unknown} changes have a format unknown to this version: use the version that wrote them"
        );
        return Err(Failure { code: DAMAGED, text });
    }
    if let Some(Damage { name, frame, .. }) =
        recovered.damage.as_ref().filter(|it| it.is_of_snapshot)
    {
        let text = format!(
            "{name} is missing frame {frame}, and only a node can write a new snapshot: \
             restore a backup, or start the node once with --recover truncate to keep the \
             readable data"
        );
        return Err(Failure { code: DAMAGED, text });
    }
    match (action, &recovered.damage) {
        (Action::Repair, damage) => {
            clean(&data_dir, &recovered).map_err(unusable)?;
            Ok(match damage {
                Some(damage) => format!("cut off at frame {} of {}\n", damage.frame, damage.name),
                None => "nothing was lost\n".into(),
            })
        }
        (_, Some(damage)) => Err(Failure {
            code: DAMAGED,
            text: format!(
                "{} is missing frame {}: restore a backup, or run `velodrome data repair` to \
                 truncate the append-only log at that frame",
                damage.name, damage.frame
            ),
        }),
        (Action::Verify, None) => summary(directory, &recovered, changes),
        (Action::Dump, None) => Ok(String::new()),
    }
}

/// The databases that a node would assign to the stores in the files.
fn last_database_map(data_dir: &DataDir) -> io::Result<DatabaseMap> {
    let last = Cell::default();
    let on_metadata = |metadata: &[u8]| last.set(aof::database_map(metadata).unwrap_or(last.get()));
    recover(data_dir, &mut |chunk, _| {
        chunk.effects(&on_metadata).for_each(drop);
        Ok(())
    })?;
    Ok(last.get())
}

fn summary(directory: &Path, recovered: &Recovered, changes: u64) -> Result<String, Failure> {
    let Recovered { next, aof_bytes, snapshot_bytes, torn_bytes, .. } = recovered;
    if snapshot_bytes + aof_bytes == 0 {
        let text =
            format!("{} has no data: no snapshot, append-only log or backup", directory.display());
        return Err(Failure { code: UNUSABLE, text });
    }
    let torn = match torn_bytes {
        0 => String::new(),
        _ => format!(
            "; the last {torn_bytes} bytes are an incomplete write and will be truncated at startup"
        ),
    };
    Ok(format!(
        "nothing is missing: {changes} items and changes up to frame {}, {snapshot_bytes} \
         bytes in the snapshot and {aof_bytes} in the append-only log{torn}\n",
        next - 1
    ))
}

fn effect_json(effect: &Effect<'_>) -> serde_json::Value {
    let Effect { slot, db, version, change } = effect;
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    let mut line = match change {
        Change::Written { key, value, expires_at_ms, client_flags, tag } => json!({
            "change": "written", "key": text(key), "value": text(&value.as_bytes()), "deadlineMs": expires_at_ms,
            "clientFlags": client_flags, "type": tag,
        }),
        Change::Edited { key, before, tag, edits } => json!({
            "change": "edited", "key": text(key), "type": tag, "before": before.0, "edits": text(edits),
        }),
        Change::Patched { key, before, patch } => json!({
            "change": "patched", "key": text(key), "type": patch.tag, "before": before.0, "offset": patch.offset,
            "bytes": text(patch.bytes),
        }),
        Change::ExpirySet { key, expires_at_ms } => {
            json!({ "change": "redated", "key": text(key), "deadlineMs": expires_at_ms })
        }
        Change::Removed { key, cause } => {
            json!({ "change": "removed", "key": text(key), "cause": format!("{cause:?}").to_lowercase() })
        }
        Change::Flushed => json!({ "change": "flushed" }),
        Change::Swapped { with } => json!({ "change": "swapped", "with": with }),
    };
    line["database"] = json!(db);
    line["slot"] = json!(slot);
    line["version"] = json!(version.0);
    line
}
