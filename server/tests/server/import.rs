//! `velodrome data import`, from one node into another.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Output;
use std::thread;

use velodrome_launcher::{Node, Topology, binary, send_command};

fn import(from: &str, to: &Node, flags: &[&str]) -> Output {
    let to = to.address().to_string();
    let mut command = binary();
    command.args(["data", "import", from, "--connect", &to]).args(flags);
    command.output().expect("the binary runs")
}

#[test]
fn import_keeps_values_and_ttls() {
    let (from, to) = (Node::start(Topology::DEFAULT, &[]), Node::start(Topology::DEFAULT, &[]));
    let (mut source, mut target) = (from.connect(), to.connect());
    let long = "x".repeat(3 << 20);
    for number in 0..2000 {
        send_command(&mut source, &format!("SET k{number} {number}"));
    }
    send_command(&mut source, &format!("SET long {long}"));
    send_command(&mut source, "SET brief v EX 1000");
    send_command(&mut source, "HSETEX hash EX 1000 FIELDS 1 brief v");
    send_command(&mut source, "HSET hash long v");
    send_command(&mut source, "SELECT 3");
    send_command(&mut source, "SET elsewhere v");
    send_command(&mut target, "SET k7 mine");

    let url = format!("redis://{}", from.address());
    let done = import(&url, &to, &["--keep"]);
    let text = String::from_utf8_lossy(&done.stdout).into_owned();
    assert!(done.status.success(), "{done:?}");
    assert!(text.contains("2,003 keys copied"), "{text}");
    assert!(text.contains("1 not overwritten"), "{text}");
    assert_eq!(send_command(&mut target, "GET k7"), "\"mine\"");
    assert_eq!(send_command(&mut target, "GET k1999"), "\"1999\"");
    assert_eq!(send_command(&mut target, "STRLEN long"), format!(":{}", long.len()));
    let ttl = send_command(&mut target, "TTL brief");
    assert!(ttl == ":1000" || ttl.starts_with(":99"), "{ttl}");
    let ttls = send_command(&mut target, "HTTL hash FIELDS 2 brief long");
    assert!(ttls == "[:1000 :-1]" || ttls.starts_with("[:99") && ttls.ends_with(" :-1]"), "{ttls}");
    send_command(&mut target, "SELECT 3");
    assert_eq!(send_command(&mut target, "GET elsewhere"), "\"v\"");

    let done = import(&format!("{url}/0"), &to, &["--pattern", "k7"]);
    assert!(String::from_utf8_lossy(&done.stdout).starts_with("1 key copied"), "{done:?}");
    send_command(&mut target, "SELECT 0");
    assert_eq!(send_command(&mut target, "GET k7"), "\"7\"");
}

#[test]
fn import_rebuilds_search_indexes() {
    let (from, to) = (Node::start(Topology::DEFAULT, &[]), Node::start(Topology::DEFAULT, &[]));
    let (mut source, mut target) = (from.connect(), to.connect());
    for create in [
        "hashes PREFIX 2 a: b: SCORE 0.5 STOPWORDS 1 the SCHEMA t AS tag TAG SEPARATOR ; \
         CASESENSITIVE n NUMERIC SORTABLE w TEXT WEIGHT 2 NOSTEM \
         v VECTOR HNSW 8 TYPE FLOAT32 DIM 4 DISTANCE_METRIC L2 M 8",
        "json ON JSON STOPWORDS 0 SCHEMA $.t[*] AS t TAG \
         $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE",
        "taken SCHEMA theirs TAG",
        "forbidden PREFIX 1 secret: SCHEMA t TAG",
    ] {
        assert!(!send_command(&mut source, &format!("FT.CREATE {create}")).starts_with('-'));
    }
    send_command(&mut source, "HSET a:1 t x;y");
    send_command(&mut target, "FT.CREATE taken SCHEMA mine TAG");
    let url = format!("redis://{}", from.address());
    let output = |done: Output| {
        let text = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
        (done.status.code(), text)
    };

    let (code, text) = output(import(&url, &to, &["--verify"]));
    assert!(code == Some(1) && text.contains("3 missing among the search indexes"), "{text}");

    // The node refuses the indexes whose keys this user may not read.
    send_command(&mut target, "ACL SETUSER default resetkeys ~a:* ~b:*");
    let (code, text) = output(import(&url, &to, &[]));
    assert!(code == Some(1) && text.contains("1 key copied"), "{text}");
    for line in ["'forbidden' not created: NOPERM", "'hashes' created", "'taken' already exists"] {
        assert!(text.contains(line), "{line} is not in {text}");
    }

    send_command(&mut target, "ACL SETUSER default ~*");
    let (code, text) = output(import(&url, &to, &[]));
    assert_eq!(code, Some(0), "{text}");
    for name in ["hashes", "json"] {
        let [theirs, ours] = [&mut source, &mut target].map(|node| {
            let info = send_command(node, &format!("FT.INFO {name}"));
            let (definition, rest) = info.split_once("vector_index_sz_mb").expect("statistics");
            format!("{definition}{}", rest.split_once("stopwords_list").expect("stop words").1)
        });
        assert_eq!(ours, theirs);
    }
    assert!(send_command(&mut target, "FT.SEARCH hashes @tag:{y}").contains("a:1"));
    assert!(send_command(&mut target, "FT.INFO taken").contains("mine"));
}

#[test]
fn import_from_memcached_with_a_wrong_clock_keeps_ttls() {
    let memcached = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("memcached://{}", memcached.local_addr().expect("an address"));
    thread::spawn(move || {
        for connection in memcached.incoming().flatten() {
            thread::spawn(move || {
                for request in BufReader::new(&connection).lines().map_while(Result::ok) {
                    // Its clock shows the year 1970.
                    let reply = match request.as_str() {
                        "stats" => "STAT time 5000\r\nSTAT curr_items 1\r\nEND\r\n",
                        "lru_crawler metadump hash" => "key=brief exp=6000 size=63\r\nEND\r\n",
                        "get brief" => "VALUE brief 0 1\r\nv\r\nEND\r\n",
                        _ => "ERROR\r\n",
                    };
                    (&connection).write_all(reply.as_bytes()).expect("the import listens");
                }
            });
        }
    });

    let to = Node::start(Topology::DEFAULT, &[]);
    let done = import(&url, &to, &[]);
    assert!(String::from_utf8_lossy(&done.stdout).starts_with("1 key copied"), "{done:?}");
    let ttl = send_command(&mut to.connect(), "TTL brief");
    assert!(ttl == ":1000" || ttl.starts_with(":99"), "{ttl}");
}

#[test]
fn failed_import_reports_the_fix() {
    let to = Node::start(Topology::DEFAULT, &[]);
    let closed = format!("redis://127.0.0.1:{}", velodrome_launcher::free_port());
    let dir = tempfile::tempdir().expect("a temporary directory");
    let foreign = dir.path().join("note");
    std::fs::write(&foreign, "{}").expect("a file");
    let foreign = foreign.to_str().expect("a path");
    let here = format!("redis://{}", to.address());
    for (from, flags, expected) in [
        ("10.0.0.1", &[][..], "expected redis://HOST:PORT"),
        (&closed, &[], "cannot reach Redis"),
        ("memcached://127.0.0.1", &["--resume", "x"], "--keep"),
        (&here, &["--resume", foreign], "delete it"),
    ] {
        let rejected = import(from, &to, flags);
        let text = String::from_utf8_lossy(&rejected.stderr).into_owned();
        assert_eq!(rejected.status.code(), Some(2), "{text}");
        assert!(text.contains(expected), "{expected} is not in {text}");
    }
}
