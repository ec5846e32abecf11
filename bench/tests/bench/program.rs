//! Tests the program from the outside: flags, files and exit codes.

use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::fake::{Fake, Fault};
use rustix::process::{Pid, Signal, kill_process};

/// Runs the program. Returns its exit code, output and errors.
fn bench(args: &str) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_velodrome-bench"));
    let output = command.args(args.split_ascii_whitespace()).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

#[test]
fn single_dash_flags_run_a_load_and_write_reports() {
    let (server, dir) = (Fake::start(Fault::None), tempfile::tempdir().unwrap());
    let (json, html) = (dir.path().join("a/load.json"), dir.path().join("load.html"));
    let (code, text, _) = bench(&format!(
        "-url {} -c 10 -d 3.1s -keys 1000 -size 100 -read 0.7 --json {} --html {}",
        server.url(),
        json.display(),
        html.display()
    ));
    assert!(code == 0 && text.contains("p99.9 µs") && text.contains("| get "), "{text}");
    let json: serde_json::Value = serde_json::from_str(&fs::read_to_string(json).unwrap()).unwrap();
    assert_eq!(json["tables"][0]["columns"][1], "k/s");
    assert!(json["tables"][0]["rows"][0][1].as_f64().unwrap() > 0.1);
    let html = fs::read_to_string(html).unwrap();
    assert!(html.contains("<svg") && html.contains("Throughput"));
    assert!(html.contains("<td>get") && html.contains("Latency by percentile"));
    // The values from the first run, of another size, must still verify.
    let (code, _, errors) =
        bench(&format!("-url {} -c 10 -n 5000 -size 512 -read 0.7", server.url()));
    assert_eq!(code, 0, "{errors}");
}

#[test]
fn measures_several_rates_with_keys_from_a_trace() {
    let (server, dir) = (Fake::start(Fault::None), tempfile::tempdir().unwrap());
    let (url, trace) = (server.url(), dir.path().join("trace"));
    fs::write(&trace, "one\ntwo,5\none\nthree 9\n").unwrap();
    let flags = format!("load --url {url} --trace {} --preload --read 1", trace.display());
    let (code, text, _) = bench(&format!("{flags} --rate 500,1k,2k -d 0.3s"));
    assert!(code == 0 && text.contains("| 500/s ") && text.contains("| 2000/s "), "{text}");
}

#[test]
fn a_server_with_a_password_is_measured_only_with_it() {
    let (server, dir) = (Fake::start(Fault::Locked), tempfile::tempdir().unwrap());
    let (load, file) = (
        format!("load --url {} -n 500 --reconnect-after 10", server.url()),
        dir.path().join("password"),
    );
    let with_password = |text: &str| {
        fs::write(&file, text).unwrap();
        bench(&format!("{load} --user ann --password-file {}", file.display()))
    };
    for ((code, text, errors), cause) in
        [(bench(&load), "--password-file"), (with_password("guess"), "WRONGPASS")]
    {
        assert!(code == 1 && text.is_empty() && errors.contains(cause), "{text}{errors}");
    }
    let (code, _, errors) = with_password("\u{feff}secret\r\n");
    assert_eq!(code, 0, "{errors}");
}

#[test]
fn failures_print_a_message_and_set_the_exit_code() {
    let check = |args: &str, code: i32, expected: &str| {
        let (found, _, errors) = bench(args);
        assert!(found == code && errors.contains(expected), "{args}: {found} {errors}");
    };
    let (crashing, corrupting) =
        (Fake::start(Fault::Crash(5000)), Fake::start(Fault::WrongValue(7)));
    let full = Fake::start(Fault::Full);
    check(
        &format!("load --url {} -d 20s --read 1", crashing.url()),
        1,
        "the server closed a connection",
    );
    check(
        &format!("load --url {} -n 500 --preload --read 1", corrupting.url()),
        1,
        "71 requests failed",
    );
    check(&format!("load --url {} --preload", full.url()), 1, "OOM out of memory");
    check("load --url 127.0.0.1:1", 1, "is it running");
    check("load --url https://127.0.0.1:1", 2, "not redis");
    check("load --mix lpush=1", 2, "commands are get");
    check("suite --only fast", 1, "expected one of get-32-p1");
    check("trace /nowhere/x --items 5", 1, "cannot read the trace /nowhere/x");
    check("compare --replicas 3", 1, "--replicas must be 2");
    check("compare --replicas 2 --peers valkey,memcached", 1, "must be redis or valkey");
    for flag in ["--memcached text", "--two-shards", "--tls"] {
        check(&format!("compare --replicas 2 {flag}"), 2, "cannot be used with");
    }
    check("compare --replicas 2 --velodrome /nowhere/x", 1, "cannot find /nowhere/x");
    check("scale --only fast", 2, "mget-100");
    check("scale --peers mongo", 2, "valkey");
    check("scale --cores 100000", 1, "--cores must be 1 to");
    check("scale --cores 1 --velodrome /nowhere/x", 1, "cannot run /nowhere/x");
    check("trace /nowhere/x", 1, "--items or --bytes");
}

#[test]
fn a_trace_is_replayed() {
    let dir = tempfile::tempdir().unwrap();
    let trace = dir.path().join("web.txt");
    let keys: String =
        (0..5_000_u32).map(|number| format!("{}\n", number * number % 300)).collect();
    fs::write(&trace, keys).unwrap();
    let flags = "--policies lru,random --items 20,50,100 --exact --html";
    let page = dir.path().join("trace.html");
    let (code, text, _) = bench(&format!("trace {} {flags} {}", trace.display(), page.display()));
    assert!(code == 0 && text.contains("web, 5000 requests"), "{text}");
    assert!(text.contains("| items |   lru | exact lru | random |"), "{text}");
    assert!(fs::read_to_string(page).unwrap().contains("<svg"));
}

#[test]
fn a_signal_ends_a_run_at_once() {
    let server = Fake::start(Fault::None);
    let mut command = Command::new(env!("CARGO_BIN_EXE_velodrome-bench"));
    command.args(["load", "--url", &server.url(), "-d", "60s"]).stderr(Stdio::null());
    let (started, mut child) = (Instant::now(), command.spawn().unwrap());
    while server.accepted.load(std::sync::atomic::Ordering::Relaxed) < 10 {
        std::thread::sleep(Duration::from_millis(5));
    }
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(1));
    assert!(started.elapsed() < Duration::from_secs(20));
}
