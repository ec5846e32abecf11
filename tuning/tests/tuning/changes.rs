//! Tests of `apply` and `undo`, on simulated hosts in a temporary directory.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use crate::fake::Fake;
use crate::fake::hosts::{container, small_vm, untuned_server};
use velodrome_tuning::{
    self as tuning, Disposition, Finding, IoUring, Outcome, STATE_PATH, findings,
};

fn run_checks(fake: &Fake) -> Vec<Finding> {
    findings(fake.root(), IoUring::NotTried)
}

fn state(fake: &Fake) -> PathBuf {
    fake.root().join(STATE_PATH)
}

fn apply(fake: &Fake) -> Vec<Outcome> {
    tuning::apply(fake.root(), &state(fake), &run_checks(fake), false).expect("a record")
}

fn undo(fake: &Fake) -> Vec<Outcome> {
    tuning::undo(fake.root(), &state(fake), false).expect("a record")
}

/// Every setting that may be written and its value.
fn settings(fake: &Fake) -> BTreeMap<String, Option<String>> {
    let settings = run_checks(fake).into_iter().flat_map(|finding| finding.settings);
    settings.filter(|one| one.safe).map(|one| (one.path, one.found)).collect()
}

fn count(outcomes: &[Outcome], done: &Disposition) -> usize {
    outcomes.iter().filter(|one| one.done == *done).count()
}

#[test]
fn undo_reverts_apply() {
    let fake = untuned_server();
    let before = settings(&fake);
    let planned =
        tuning::apply(fake.root(), &state(&fake), &run_checks(&fake), true).expect("a plan");
    assert_eq!(settings(&fake), before, "a dry run changes nothing");
    assert!(!state(&fake).exists());
    let outcomes = apply(&fake);
    assert_eq!(count(&outcomes, &Disposition::Set), outcomes.len());
    assert_eq!(count(&planned, &Disposition::Planned), outcomes.len());
    // 60 governors, 16 queues and 9 more.
    assert_eq!(outcomes.len(), 60 + 16 + 9, "{outcomes:#?}");
    let failing = run_checks(&fake).into_iter().flat_map(|finding| finding.settings);
    assert_eq!(failing.filter(|one| one.safe && one.needs_change()).count(), 0);
    let now = settings(&fake);
    let value = |path: &str| now[path].clone().unwrap_or_default();
    // Node 1 has CPUs 16-31 and their siblings.
    assert_eq!(value("sys/class/net/eth0/queues/rx-7/rps_cpus"), "ffff0000,ffff0000");
    assert_eq!(value("sys/class/net/eth0/queues/tx-1/xps_cpus"), "2020202,02020202");
    assert_eq!(value("proc/sys/net/ipv4/ip_local_port_range"), "16384 60999");
    assert_eq!(apply(&fake), [], "apply is idempotent");
    let dry_run = tuning::undo(fake.root(), &state(&fake), true).expect("a record");
    assert_eq!(count(&dry_run, &Disposition::Restorable), outcomes.len());
    assert_eq!(settings(&fake), now);
    let restored = undo(&fake);
    assert_eq!(count(&restored, &Disposition::Restored), outcomes.len(), "{restored:#?}");
    assert_eq!(settings(&fake), before);
    assert_eq!(undo(&fake), [], "undo is idempotent");
}

#[test]
fn undo_skips_settings_changed_externally() {
    let fake = untuned_server();
    apply(&fake);
    let fake =
        fake.file("proc/sys/vm/swappiness", "30\n").file("proc/sys/net/core/somaxconn", "128\n");
    fs::remove_dir_all(fake.root().join("sys/class/net/eth0")).expect("the device is removed");
    let outcomes = undo(&fake);
    let done = |name: &str| {
        let one = outcomes.iter().find(|one| one.setting.contains(name)).expect(name);
        format!("{:?}", one.done)
    };
    assert!(done("vm.swappiness").contains("changed externally"));
    assert!(done("net.core.somaxconn").contains("already has its previous value"));
    assert!(done("rx-3/rps_cpus").contains("no longer exists"));
    assert_eq!(settings(&fake)["proc/sys/vm/swappiness"].as_deref(), Some("30"));
    assert_eq!(undo(&fake), []);
}

#[test]
fn a_reboot_makes_the_record_stale() {
    let fake = untuned_server();
    apply(&fake);
    // After a reboot the kernel has its own values. One of them equals what `apply` had set.
    let fake = fake
        .file("proc/sys/kernel/random/boot_id", "second\n")
        .file("proc/sys/vm/swappiness", "1\n")
        .file("proc/sys/net/core/somaxconn", "256\n");
    let outcomes = tuning::undo(fake.root(), &state(&fake), true).expect("a record");
    assert_eq!(count(&outcomes, &Disposition::Restorable), 0);
    let set = apply(&fake);
    assert_eq!(set.len(), 1, "{set:?}");
    undo(&fake);
    let now = settings(&fake);
    assert_eq!(now["proc/sys/net/core/somaxconn"].as_deref(), Some("256"), "not 128");
    assert_eq!(now["proc/sys/vm/swappiness"].as_deref(), Some("1"));
}

#[test]
fn a_failed_restore_stays_in_the_record() {
    let fake = untuned_server();
    apply(&fake);
    let path = fake.root().join("proc/sys/vm/swappiness");
    fs::remove_file(&path).expect("written above");
    symlink("/proc/sys/kernel/ngroups_max", &path).expect("a link");
    // As if this value had been written.
    let record = fs::read_to_string(state(&fake)).expect("a record");
    let record = record.replace(
        "\"60\",\n      \"written\": [\n        \"1\"",
        "\"60\",\n      \"written\": [\n        \"65536\"",
    );
    fs::write(state(&fake), record).expect("writable");
    for _ in 0..2 {
        let failed: Vec<_> = undo(&fake).into_iter().filter(Outcome::is_failed).collect();
        assert_eq!(failed.len(), 1, "{failed:?}");
        assert_eq!(failed[0].setting, "vm.swappiness");
    }
    fs::remove_file(&path).expect("the link");
    fs::write(&path, "65536\n").expect("writable");
    assert_eq!(count(&undo(&fake), &Disposition::Restored), 1);
    assert_eq!(settings(&fake)["proc/sys/vm/swappiness"].as_deref(), Some("60"));
    assert!(!state(&fake).exists());
}

#[test]
fn a_forged_or_corrupt_record_changes_nothing() {
    let fake = Fake::empty().file("proc/x", "").file("secret", "kept\n").file(
        STATE_PATH,
        "{\"format\":1,\"boot_id\":null,\"changes\":[{\"path\":\"secret\",\"previous\":\"lost\",\
         \"written\":[\"kept\"]}]}",
    );
    let outcomes = undo(&fake);
    assert!(outcomes[0].is_failed() && outcomes[0].from.is_none(), "{outcomes:?}");
    assert_eq!(fs::read_to_string(fake.root().join("secret")).expect("there"), "kept\n");
    let fake = untuned_server().file(STATE_PATH, "not a record");
    let before = settings(&fake);
    let error = tuning::apply(fake.root(), &state(&fake), &run_checks(&fake), false);
    assert!(error.expect_err("refused").contains("move it away"));
    assert_eq!(settings(&fake), before);
}

#[test]
fn apply_changes_nothing_on_a_tuned_host() {
    for fake in [small_vm(), Fake::empty()] {
        assert_eq!(apply(&fake), []);
        assert_eq!(undo(&fake), []);
        assert!(!state(&fake).exists());
    }
}

#[test]
fn a_failed_write_is_reported() {
    let fake = container();
    let outcomes = apply(&fake);
    assert_eq!(outcomes.len(), 1);
    assert!(outcomes[0].is_failed(), "{outcomes:?}");
    assert!(!state(&fake).exists(), "nothing was changed");
    assert_eq!(undo(&fake), []);
}
