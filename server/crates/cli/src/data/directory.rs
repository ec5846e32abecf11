//! `data verify`, `dump` and `repair`: offline access to a data directory.

use std::cell::Cell;
use std::fmt::Write;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;

use serde_json::json;
use velodrome_engine::{Change, DatabaseMap, Effect, aof};
use velodrome_process::failure::{DAMAGED, IN_USE, UNUSABLE};
use velodrome_storage::disk::{AOF, DataDir, SNAPSHOT, first_frame_of};
use velodrome_storage::recovery::{Damage, Recovered, clean, recover};

use crate::{Failure, print, unusable};

/// Whether a directory has a snapshot or an append-only log.
pub(super) fn has_data(directory: &Path) -> bool {
    let is_data = |name: &str| [SNAPSHOT, AOF].iter().any(|it| first_frame_of(name, it).is_some());
    let mut entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| is_data(&entry.file_name().to_string_lossy()))
}

/// Checks that nothing is missing, and returns a summary.
pub(super) fn verify(directory: &Path) -> Result<String, Failure> {
    let (recovered, changes) = read(&open_to_read(directory)?, directory, None)?;
    require_intact(&recovered)?;
    summary(directory, &recovered, changes)
}

/// Prints every change as a line of JSON.
pub(super) fn dump(directory: &Path) -> Result<String, Failure> {
    let data_dir = open_to_read(directory)?;
    let databases = last_database_map(&data_dir).map_err(unusable(directory.display()))?;
    let (recovered, _) = read(&data_dir, directory, Some(databases))?;
    require_intact(&recovered).map(|()| String::new())
}

/// Truncates the append-only log at the first lost change.
pub(super) fn repair(directory: &Path) -> Result<String, Failure> {
    // `open` would create the directory if its name is misspelt.
    std::fs::metadata(directory).map_err(unusable(directory.display()))?;
    let data_dir = DataDir::open(directory)?;
    let (recovered, _) = read(&data_dir, directory, None)?;
    clean(&data_dir, &recovered).map_err(unusable(directory.display()))?;
    Ok(match recovered.damage {
        Some(Damage { name, frame, .. }) => format!("cut off at frame {frame} of {name}\n"),
        None => "nothing was lost\n".into(),
    })
}

fn open_to_read(directory: &Path) -> Result<DataDir, Failure> {
    let shown = directory.display();
    DataDir::open_to_read(directory).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => {
            Failure::new(IN_USE, format!("{shown}: in use by a node; stop that node first"))
        }
        _ => unusable(shown)(error),
    })
}

/// Reads and counts all changes, and prints them if their databases are given. Fails on damage that
/// `repair` cannot cure.
fn read(
    data_dir: &DataDir,
    directory: &Path,
    databases: Option<DatabaseMap>,
) -> Result<(Recovered, u64), Failure> {
    let (mut changes, mut unknown) = (0_u64, 0_u64);
    let recovered = recover(data_dir, &mut |chunk, _| {
        let mut lines = String::new();
        for effect in chunk.effects(&|_| {}) {
            changes += 1;
            unknown += u64::from(effect.is_none());
            if let Some((effect, databases)) = effect.zip(databases) {
                let effect = Effect { db: databases.database(effect.db), ..effect };
                let _ = writeln!(lines, "{}", effect_json(&effect));
            }
        }
        print(&lines);
        Ok(())
    });
    let recovered = recovered.map_err(unusable(directory.display()))?;
    let text = match &recovered.damage {
        _ if unknown > 0 => format!(
            "{unknown} changes have a format unknown to this version: use the version that wrote them"
        ),
        Some(Damage { name, frame, is_of_snapshot: true, .. }) => format!(
            "{name} is missing frame {frame}, and only a node can write a new snapshot: \
             restore a backup, or start the node once with --recover truncate to keep the \
             readable data"
        ),
        _ => return Ok((recovered, changes)),
    };
    Err(Failure::new(DAMAGED, text))
}

fn require_intact(recovered: &Recovered) -> Result<(), Failure> {
    let Some(Damage { name, frame, .. }) = &recovered.damage else { return Ok(()) };
    let text = format!(
        "{name} is missing frame {frame}: restore a backup, or run `velodrome data repair` to \
         truncate the append-only log at that frame"
    );
    Err(Failure::new(DAMAGED, text))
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
        Change::Spliced { key, before, tag, splices } => {
            let splice =
                |(range, bytes): (Range<usize>, _)| json!([range.start, range.len(), text(bytes)]);
            json!({
                "change": "spliced", "key": text(key), "type": tag, "before": before.map(|it| it.0),
                "zeros": splices.zeros(), "splices": splices.iter().map(splice).collect::<Vec<_>>(),
            })
        }
        Change::Renamed { key, from_db, from, before } => json!({
            "change": "renamed", "key": text(key), "from": text(from), "fromDb": from_db, "before": before.0,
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
