//! Changes the settings that are safe to change. The previous values are on disk before the first
//! change, so everything can be restored even after a crash between two writes.

use std::io;
use std::path::Path;

use crate::finding::{Finding, Setting, Verdict};
use crate::knob;
use crate::record::{Disposition, Outcome, Record};
use crate::tree::Tree;

/// Changes every safe setting that `findings` report as wrong, on the host under `root`. The
/// previous values are saved in the file `state`. A `dry_run` only reports what would be done. An
/// error is one line and means that nothing was changed. A write that the kernel rejects is
/// reported as an outcome, not as an error.
pub fn apply(
    root: &Path,
    state: &Path,
    findings: &[Finding],
    dry_run: bool,
) -> Result<Vec<Outcome>, String> {
    let tree = Tree::new(root);
    let settings: Vec<&Setting> = settings_to_change(findings).collect();
    if dry_run {
        let planned = settings.into_iter().map(|setting| outcome(setting, Disposition::Planned));
        return Ok(planned.collect());
    }
    set(&tree, state, &settings, &mut |setting| knob::write(&tree, &setting.path, &setting.wanted))
}

/// The safe settings that `findings` report as wrong.
pub(crate) fn settings_to_change(findings: &[Finding]) -> impl Iterator<Item = &Setting> {
    let failing = findings.iter().filter(|finding| finding.verdict >= Verdict::Advice);
    failing
        .flat_map(|finding| &finding.settings)
        .filter(|setting| setting.safe && setting.needs_change())
}

fn outcome(setting: &Setting, done: Disposition) -> Outcome {
    Outcome::new(&setting.path, setting.found.clone(), &setting.wanted, done)
}

/// Saves the previous values to the undo record at `state`, then changes each setting with `write`.
fn set(
    tree: &Tree,
    state: &Path,
    settings: &[&Setting],
    write: &mut dyn FnMut(&Setting) -> io::Result<()>,
) -> Result<Vec<Outcome>, String> {
    if settings.is_empty() {
        return Ok(Vec::new());
    }
    let existing = Record::load(state)?.filter(|record| !record.is_stale(tree));
    let mut record = existing.unwrap_or_else(|| Record::empty(tree));
    for setting in settings {
        let current = setting.found.as_deref().unwrap_or_default();
        record.add_change(&setting.path, current, &setting.wanted)?;
    }
    record.save(state)?;
    let mut outcomes = Vec::new();
    for setting in settings {
        outcomes.push(match write(setting) {
            Ok(()) => outcome(setting, Disposition::Set),
            Err(error) => {
                record_failed_write(tree, &mut record, setting);
                outcome(setting, Disposition::Failed(error.to_string()))
            }
        });
    }
    if outcomes.iter().any(Outcome::is_failed) {
        // If this fails, the first record stays. It lists too many settings, not too few.
        let _ = record.save(state);
    }
    Ok(outcomes)
}

/// After a failed write, removes the setting from the record if it still has its previous value. If
/// it now has a third value, records that too.
fn record_failed_write(tree: &Tree, record: &mut Record, setting: &Setting) {
    let now = knob::read(tree, &setting.path);
    let is_same_path = |path: &str| path == setting.path;
    record
        .changes
        .retain(|change| !is_same_path(&change.path) || now.as_ref() != Some(&change.previous));
    let change = record.changes.iter_mut().find(|change| is_same_path(&change.path));
    if let (Some(change), Some(now)) = (change, now) {
        change.written.push(now);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::undo::undo;

    const SETTINGS: [(&str, &str, &str); 4] = [
        ("proc/sys/net/core/somaxconn", "128", "4096"),
        ("proc/sys/vm/swappiness", "60", "1"),
        ("sys/kernel/mm/transparent_hugepage/enabled", "always", "madvise"),
        ("sys/devices/system/cpu/cpu0/cpufreq/scaling_governor", "powersave", "performance"),
    ];

    /// A temporary root with fake `/proc` and `/sys` files for `SETTINGS`.
    fn fake() -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a temporary directory");
        for (path, found, _) in SETTINGS {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent directory")).expect("writable");
            fs::write(path, found).expect("writable");
        }
        root
    }

    fn values(root: &Path) -> BTreeMap<&'static str, Option<String>> {
        SETTINGS.map(|(path, ..)| (path, knob::read(&Tree::new(root), path))).into()
    }

    /// Applies the settings, and simulates a crash after `writes` of them.
    fn crash(root: &Path, state: &Path, writes: usize) {
        let tree = Tree::new(root);
        let settings =
            SETTINGS.map(|(path, _, recommended)| Setting::new(&tree, path, recommended));
        let recommended: Vec<&Setting> =
            settings.iter().filter(|setting| setting.needs_change()).collect();
        let mut left = writes;
        let crashed = catch_unwind(AssertUnwindSafe(|| {
            set(&tree, state, &recommended, &mut |setting| {
                left = left.checked_sub(1).expect("simulated crash");
                knob::write(&tree, &setting.path, &setting.wanted)
            })
        }));
        assert_eq!(crashed.is_err(), writes < recommended.len());
    }

    #[test]
    fn a_crash_between_any_two_writes_is_undone() {
        for writes in 0..=SETTINGS.len() {
            for more in 0..=SETTINGS.len() {
                let root = fake();
                let state = root.path().join("tune.json");
                let before = values(root.path());
                crash(root.path(), &state, writes);
                crash(root.path(), &state, more);
                let outcomes = undo(root.path(), &state, false).expect("a record");
                assert!(outcomes.iter().all(|one| !one.is_failed()), "{outcomes:?}");
                assert_eq!(values(root.path()), before, "{writes} then {more}");
                assert!(!state.exists());
            }
        }
    }

    #[test]
    fn a_rejected_write_is_removed_from_the_record() {
        let root = fake();
        let state = root.path().join("tune.json");
        let tree = Tree::new(root.path());
        let settings =
            SETTINGS.map(|(path, _, recommended)| Setting::new(&tree, path, recommended));
        let recommended: Vec<&Setting> = settings.iter().collect();
        let outcomes =
            set(&tree, &state, &recommended, &mut |setting| match setting.path.as_str() {
                "proc/sys/vm/swappiness" => Err(io::Error::from(io::ErrorKind::ReadOnlyFilesystem)),
                path => knob::write(&tree, path, &setting.wanted),
            });
        let failed = outcomes.expect("a record").iter().filter(|one| one.is_failed()).count();
        let record = Record::load(&state).expect("a record").expect("a record");
        assert_eq!((failed, record.changes.len()), (1, 3));
        assert!(record.changes.iter().all(|change| !change.path.contains("swappiness")));
    }
}
