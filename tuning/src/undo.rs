//! Restores the previous settings. Settings that another program has changed since are skipped, and
//! those that cannot be restored stay in the record.

use std::path::Path;

use crate::knob;
use crate::record::{Change, Disposition, Outcome, Record};
use crate::tree::Tree;

/// Reverts the changes recorded in the file `state`, last first, on the host under `root`. Without
/// a record there is nothing to do. A `dry_run` only reports what would be done. An error is one
/// line and means that nothing was changed, or that the record could not be removed.
pub fn undo(root: &Path, state: &Path, dry_run: bool) -> Result<Vec<Outcome>, String> {
    let tree = Tree::new(root);
    let Some(mut record) = Record::load(state)? else { return Ok(Vec::new()) };
    let stale = record.is_stale(&tree);
    let mut outcomes = Vec::new();
    for change in record.changes.iter().rev() {
        // The record is untrusted, so files that are not on the allowlist are not even read.
        if !knob::is_writable(&change.path) {
            let done = Disposition::Failed("not a setting that may be changed".to_owned());
            outcomes.push(Outcome::new(&change.path, None, &change.previous, done));
            continue;
        }
        let found = knob::read(&tree, &change.path);
        let done = match disposition(change, found.as_deref(), stale) {
            Disposition::Restorable if !dry_run => restore(&tree, change),
            done => done,
        };
        outcomes.push(Outcome::new(&change.path, found, &change.previous, done));
    }
    if !dry_run {
        let mut failed = outcomes.iter().rev().map(Outcome::is_failed);
        record.changes.retain(|_| failed.next().unwrap_or(true));
        record.save(state)?;
    }
    Ok(outcomes)
}

/// Decides whether a changed kernel setting can be restored, given its current value `found`.
/// `stale` means that the host has rebooted since the change.
fn disposition(change: &Change, found: Option<&str>, stale: bool) -> Disposition {
    let reason = match found {
        None => "no longer exists on this host",
        Some(found) if found == change.previous => "already has its previous value",
        Some(_) if stale => "the host has rebooted since",
        Some(found) if change.written.iter().any(|it| it == found) => {
            return Disposition::Restorable;
        }
        Some(_) => "changed externally since",
    };
    Disposition::Left(reason.to_owned())
}

fn restore(tree: &Tree, change: &Change) -> Disposition {
    match knob::write(tree, &change.path, &change.previous) {
        Ok(()) => Disposition::Restored,
        Err(error) => Disposition::Failed(error.to_string()),
    }
}
