//! Tests the command line: help, version, the configuration check, and errors.
//!
//! Errors that prevent startup go to standard error with their source location, and the exit code
//! is 1.

use std::path::Path;
use std::process::Output;

fn velodrome(args: &[&str], env: &[(&str, &str)]) -> Output {
    let mut command = velodrome_launcher::binary();
    command.args(args).env_clear().envs(env.iter().copied());
    command.output().expect("the binary runs")
}

/// Runs the binary, expects success, and returns its standard output.
fn stdout_of(args: &[&str], env: &[(&str, &str)]) -> String {
    let output = velodrome(args, env);
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{args:?}: {:?} {errors}", output.status);
    assert_eq!(errors, "", "{args:?}");
    String::from_utf8(output.stdout).expect("valid UTF-8")
}

fn assert_rejected(args: &[&str], env: &[(&str, &str)], parts: &[&str]) {
    let output = velodrome(args, env);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{args:?}: {errors}");
    assert!(output.stdout.is_empty(), "{args:?} prints to standard output too");
    for part in parts {
        assert!(errors.contains(part), "{part} is not in {errors}");
    }
    assert!(!errors.contains("panicked"), "{errors}");
}

fn write_file(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    std::fs::write(&path, text).expect("a temporary file");
    path.to_string_lossy().into_owned()
}

#[test]
fn help_and_version() {
    let help = stdout_of(&["--help"], &[]);
    for part in ["Usage: velodrome", "--max-memory", "Examples:", "VELODROME_MAX_MEMORY"] {
        assert!(help.contains(part), "{part} is not in\n{help}");
    }
    let version = stdout_of(&["--version"], &[]);
    let commit = version.strip_prefix(concat!("velodrome ", env!("CARGO_PKG_VERSION"), " ("));
    let commit = commit.and_then(|rest| rest.strip_suffix(")\n")).expect(&version);
    // The suite `upgrade` requires a commit; these tests also run in a plain copy of the source.
    assert!(commit == "unknown" || u32::from_str_radix(commit, 16).is_ok(), "{version}");
}

#[test]
fn check_config_shows_values_and_their_sources() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let toml =
        write_file(dir.path(), "velodrome.toml", "# node\nmax_memory = '64mb'\nshards = 3\n");
    let json =
        write_file(dir.path(), "velodrome.json", "{\"max_memory\": \"64mb\",\n\"shards\": 3}");
    for path in [&toml, &json] {
        let args = ["--check-config", "--config", path, "--databases", "4"];
        let table = stdout_of(&args, &[("VELODROME_SHARDS", "2"), ("PORT", ":8081")]);
        let row = |name: &str| {
            let found = table.lines().find(|line| line.split_whitespace().next() == Some(name));
            found.map(|line| line.split_whitespace().skip(1).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(row("databases").as_deref(), Some("4 flag --databases"));
        assert_eq!(row("shards").as_deref(), Some("2 environment VELODROME_SHARDS"));
        assert_eq!(row("http-port").as_deref(), Some("8081 environment PORT"));
        assert!(row("max-memory").unwrap().starts_with(&format!("64mb {path} line ")), "{table}");
        assert_eq!(row("resp-port").as_deref(), Some("6379 default"));
    }
}

#[test]
fn check_config_reads_the_files_and_lists_what_is_ignored() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = write_file(dir.path(), "redis.conf", "daemonize yes\n");
    let table = stdout_of(&[&path, "--check-config"], &[("DEFAULT_TTL", "60")]);
    assert!(
        table.contains("ignored: daemonize") && table.contains("ignored: DEFAULT_TTL"),
        "{table}"
    );
    let open = write_file(dir.path(), "open.acl", "user ann on >secret ~* +@all\n");
    let invalid = write_file(dir.path(), "invalid.acl", "user ann on +nosuchcommand\n");
    for (flags, part) in [
        (&["--aclfile", "/no/such/users.acl"][..], "/no/such/users.acl"),
        (&["--aclfile", &invalid], "invalid.acl"),
        (&["--aclfile", &open, "--bind", "0.0.0.0"], "there is no password"),
        (
            &["--tls-port=1", "--tls-cert-file=/no/such.pem", "--tls-key-file=/no/such.pem"],
            "/no/such.pem",
        ),
    ] {
        assert_rejected(&[flags, &["--check-config"]].concat(), &[], &[part]);
    }
}

#[test]
fn invalid_settings_fail_startup_with_one_line_each() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let text = "shard = 2\nresp_port = 'many'\n";
    let path = write_file(dir.path(), "velodrome.toml", text);
    for check in [&["--check-config"][..], &[]] {
        let with_check = |args: &[&'static str]| [args, check].concat();
        let mut args = vec!["--config", path.as_str()];
        args.extend(check);
        let unknown = format!("{path} line 1: shard: unknown key: did you mean shards?");
        assert_rejected(&args, &[], &[&unknown, "line 2: resp_port: 'many' is not a port"]);
        assert_rejected(&with_check(&["--bind", "0.0.0.0"]), &[], &["there is no password"]);
        assert_rejected(&with_check(&["--shard", "1"]), &[], &["did you mean --shards?"]);
        assert_rejected(&with_check(&["--eviction", "best"]), &[], &["not a policy", "lru"]);
        let env = [("MAX_MEMORY_MB", "lots")];
        assert_rejected(
            &with_check(&[]),
            &env,
            &["environment MAX_MEMORY_MB: 'lots' is not a size"],
        );
    }
}
