//! Tests `velodrome tune`: arguments, exit codes, and applying and undoing settings on a fake host
//! in a temporary directory.

use std::fs;
use std::path::Path;
use std::process::Output;

const SWAPPINESS: &str = "proc/sys/vm/swappiness";
const SOMAXCONN: &str = "proc/sys/net/core/somaxconn";

fn velodrome(args: &[&str]) -> Output {
    let mut command = velodrome_launcher::binary();
    command.args(args).env_clear().output().expect("the binary runs")
}

/// Runs the binary and returns its standard output followed by its standard error.
fn run_expecting(args: &[&str], code: i32) -> String {
    let output = velodrome(args);
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8(text).expect("valid UTF-8");
    assert_eq!(output.status.code(), Some(code), "{args:?}: {text}");
    assert!(!text.contains("panicked"), "{text}");
    text
}

/// A fake host with two wrong settings, one of them serious.
fn fake_host() -> tempfile::TempDir {
    let root = tempfile::tempdir().expect("a temporary directory");
    let swaps = "Filename Type Size Used Priority\n/dev/sda2 partition 2097148 0 -2\n";
    for (path, text) in [(SWAPPINESS, "60\n"), (SOMAXCONN, "128\n"), ("proc/swaps", swaps)] {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().expect("a directory")).expect("writable");
        fs::write(path, text).expect("writable");
    }
    root
}

fn value(root: &Path, path: &str) -> String {
    fs::read_to_string(root.join(path)).expect("a setting").trim().to_owned()
}

#[test]
fn check_apply_and_undo_on_a_fake_host() {
    let dir = fake_host();
    let root = dir.path().to_str().expect("valid UTF-8");
    let state = dir.path().join("kept/tune.json");
    let change = |task: &str, more: &[&str], code: i32| {
        let state = state.to_str().expect("valid UTF-8");
        let args = [&["tune", task, "--root", root, "--state", state], more].concat();
        run_expecting(&args, code)
    };
    let report = run_expecting(&["tune", "check", "--root", root], 1);
    assert!(report.contains("-> sysctl -w net.core.somaxconn=4096\n"), "{report}");
    assert!(!report.contains('\x1b'), "colours only on a terminal");
    assert!(change("apply", &["--dry-run"], 0).contains("128 -> 4096  would be set"));
    assert_eq!(value(dir.path(), SOMAXCONN), "128");
    assert!(!state.exists());
    let set = change("apply", &["--json"], 0);
    let set: serde_json::Value = serde_json::from_str(&set).expect("JSON");
    assert_eq!(set.as_array().map(Vec::len), Some(2), "{set}");
    assert_eq!((set[0]["done"].as_str(), set[0]["from"].as_str()), (Some("set"), Some("60")));
    assert_eq!(value(dir.path(), SOMAXCONN), "4096");
    assert_eq!(value(dir.path(), SWAPPINESS), "1");
    run_expecting(&["tune", "check", "--root", root], 0);
    assert!(change("apply", &[], 0).starts_with("nothing to set"));
    assert!(change("undo", &["--dry-run"], 0).contains("4096 -> 128  would be restored"));
    assert!(change("undo", &[], 0).contains("4096 -> 128  restored"));
    assert_eq!(value(dir.path(), SOMAXCONN), "128");
    assert_eq!(value(dir.path(), SWAPPINESS), "60");
    assert_eq!(change("undo", &[], 0), "nothing to undo\n");
}

#[test]
fn check_probes_the_real_host() {
    let output = velodrome(&["tune", "check", "--json"]);
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let important = report["important"].as_u64().expect("a number");
    assert_eq!(output.status.code(), Some(i32::from(important > 0)), "{report}");
    let checks = report["checks"].as_array().expect("a list");
    let probe = checks.iter().find(|check| check["check"] == "io_uring").expect("the probe");
    assert_ne!(probe["verdict"], "unknown", "the probe must have run: {probe}");
}

#[test]
fn files_are_printed_and_written() {
    let dir = fake_host();
    let root = dir.path().to_str().expect("valid UTF-8");
    let printed = run_expecting(&["tune", "systemd", "--root", root], 0);
    assert!(printed.contains("# --- velodrome.service\n") && printed.contains("[Install]"));
    let sysctl = run_expecting(&["tune", "sysctl", "--root", root], 0);
    assert!(sysctl.contains("-net.core.somaxconn = 4096\n"), "{sysctl}");
    let output = dir.path().join("etc/new");
    let output = output.to_str().expect("valid UTF-8");
    let written = run_expecting(&["tune", "systemd", "--root", root, "--output", output], 0);
    assert_eq!(written.lines().count(), 4, "{written}");
    for path in written.lines() {
        let text = fs::read_to_string(path).expect("written");
        assert!(printed.contains(&text), "{path} is not as printed");
    }
    assert!(
        run_expecting(&["tune", "systemd", "--root", root, "--output", "/proc/none"], 1)
            .contains("/proc")
    );
}

#[test]
fn invalid_arguments_are_rejected() {
    for (args, part) in [
        (&["tune", "--bogus"][..], "--bogus"),
        (&["tune", "chek"][..], "'check'"),
        (&["tune", "check", "--jsn"][..], "'--json'"),
        (&["tune", "check", "--dry-run"][..], "--dry-run"),
        (&["tune", "apply", "--state"][..], "--state"),
        (&["tune", "undo", "now"][..], "now"),
        (&["tune"][..], "Usage: velodrome tune"),
    ] {
        assert!(run_expecting(args, 2).contains(part), "{args:?}");
        assert!(velodrome(args).stdout.is_empty(), "{args:?}");
    }
    assert!(run_expecting(&["tune", "check", "--root", "/nowhere"], 1).contains("/nowhere"));
    let dir = fake_host();
    let root = dir.path().to_str().expect("valid UTF-8");
    let broken = dir.path().join("broken");
    fs::write(&broken, "?").expect("writable");
    let args = ["tune", "undo", "--root", root, "--state", broken.to_str().expect("valid UTF-8")];
    assert!(run_expecting(&args, 1).contains("is not a record of changes"));
    for args in [&["tune", "--help"][..], &["tune", "apply", "--help"][..]] {
        let help = run_expecting(args, 0);
        assert!(help.contains("Usage: velodrome tune"), "{help}");
        assert!(help.lines().all(|line| line.chars().count() <= 100), "{help}");
    }
}
