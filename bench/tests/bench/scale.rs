//! Runs `scale` end to end. Redis stands in for every server, because this package does not build
//! Velodrome's.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use velodrome_bench::server::Kind;

/// Writes a program that starts Redis with `flags`. Its fourth argument is the port, both among
/// Velodrome's flags and among those of Redis and Valkey.
fn write_stand_in(path: &Path, flags: &str) {
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = --version ] && exec echo stand-in\n\
         exec redis-server --bind 127.0.0.1 --port \"$4\" --save '' {flags}\n"
    );
    fs::write(path, script).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn every_workload_is_measured_skipped_or_failed() {
    if !Kind::Redis.is_installed() {
        return println!("skipped: redis-server is not installed");
    }
    let dir = tempfile::tempdir().unwrap();
    write_stand_in(&dir.path().join("complete"), "");
    write_stand_in(&dir.path().join("no-eval"), "--rename-command EVAL ''");
    write_stand_in(&dir.path().join("denies-sadd"), "--user default on nopass '~*' +@all -sadd");
    let args = "scale --velodrome ./complete --peers redis=./no-eval,valkey=./denies-sadd \
                --cores 1 --pipelines 3 --connections-per-core 2 --keys 200 --rounds 1 \
                --seconds 10ms --json scale.json";
    let mut command = Command::new(env!("CARGO_BIN_EXE_velodrome-bench"));
    let output = command.args(args.split(' ')).current_dir(&dir).output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(errors.contains("[100 %") && errors.contains("1 of the results failed"), "{errors}");
    assert_eq!(output.status.code(), Some(1));

    let read = |name| fs::read_to_string(dir.path().join(name)).unwrap();
    let record: Value = serde_json::from_str(&read("scale.json")).unwrap();
    let workloads = &record["tables"].as_array().unwrap()[2..];
    assert_eq!(workloads.len(), 8);
    for table in workloads {
        let title = table["title"].as_str().unwrap();
        let has_throughput = [0, 1, 2].map(|server| table["rows"][server][3].is_number());
        assert_eq!(has_throughput, [true, !title.ends_with("script"), title != "multi"], "{table}");
    }
    let page = read("scale.html");
    assert!(page.contains("Skipped on redis") && page.contains("NOPERM"), "{page}");
}
