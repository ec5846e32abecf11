//! End-to-end tests of the HTTP API: responses, authorisation, and robustness against bad requests.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use rustix::process::Signal;
use serde_json::{Value, json};
use velodrome_launcher::{Node, TIMEOUT, Topology, eventually, free_port, send_command};

use crate::snapshots::History;

/// A node with HTTP.
pub(crate) struct HttpNode {
    pub(crate) node: Node,
    port: u16,
}

/// An HTTP response.
pub(crate) struct Response {
    pub(crate) status: u16,
    headers_text: String,
    pub(crate) body: String,
}

impl Response {
    /// Reads the only response on a connection.
    pub(crate) fn read(mut stream: TcpStream) -> Response {
        let mut bytes = Vec::new();
        let _ = stream.read_to_end(&mut bytes);
        let text = String::from_utf8_lossy(&bytes);
        let (headers_text, body) = text.split_once("\r\n\r\n").expect("a response");
        let status = headers_text.split(' ').nth(1).and_then(|status| status.parse().ok());
        Response {
            status: status.expect("a status"),
            headers_text: headers_text.to_owned(),
            body: body.to_owned(),
        }
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("invalid JSON: {}", self.body))
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers_text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

impl HttpNode {
    pub(crate) fn start(args: &[&str]) -> HttpNode {
        let port = free_port();
        let port_flag = format!("--http-port={port}");
        let args: Vec<&str> = args.iter().copied().chain([&*port_flag]).collect();
        HttpNode { node: Node::start(Topology { shards: 2, driver: "epoll" }, &args), port }
    }

    fn new_key(&self, name: &str, role: &str) -> String {
        let address = self.node.address().to_string();
        velodrome_launcher::new_api_key(&[name, "--role", role, "--connect", &address])
            .expect("a key")
    }

    pub(crate) fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], self.port)));
        let stream = stream.expect("the node listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
        stream
    }

    /// Sends a request with these header lines.
    pub(crate) fn request_with(
        &self,
        method: &str,
        path: &str,
        headers: &[&str],
        body: &str,
    ) -> Response {
        let mut stream = self.connect();
        let mut request = format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n");
        if !headers.iter().any(|header| header.starts_with("Host:")) {
            request += "Host: localhost\r\n";
        }
        headers.iter().for_each(|header| request += &format!("{header}\r\n"));
        request += &format!("Content-Length: {}\r\n\r\n{body}", body.len());
        // The node may reject the request before it has read all of it.
        let _ = stream.write_all(request.as_bytes());
        Response::read(stream)
    }

    pub(crate) fn request(&self, method: &str, path: &str, body: &str) -> Response {
        self.request_with(method, path, &[], body)
    }

    fn status(&self, method: &str, path: &str, headers: &[&str]) -> u16 {
        self.request_with(method, path, headers, "").status
    }
}

#[test]
fn the_slot_of_a_key_depends_on_the_selected_database() {
    let http = HttpNode::start(&["--colocate-databases=3"]);
    let slots = [
        (0, velodrome_ring::slot(b"k")),
        (3, velodrome_ring::colocation::database_slot(3).number()),
    ];
    for (db, slot) in slots {
        let set = http.request("POST", &format!("/cache/k?db={db}"), r#"{"value": 1}"#);
        assert_eq!(set.status, 201, "{}", set.body);
        let about = http.request("GET", &format!("/cache/k/about?db={db}"), "").json();
        assert_eq!(about["slot"], slot, "in database {db}");
    }
}

#[test]
fn the_url_of_a_node_has_its_ipv6_address_in_brackets() {
    let http = HttpNode::start(&["--announce=[::1]"]);
    let set = http.request("POST", "/cache/k", r#"{"value": 1}"#).json();
    assert_eq!(set["_routing"]["nodeUrl"], format!("http://[::1]:{}", http.port));
}

#[test]
fn keys_are_the_same_over_both_protocols() {
    let http = HttpNode::start(&[]);
    let mut redis = http.node.connect();
    let set =
        http.request("POST", "/cache/user%3A1%2Fx", r#"{"value": {"name": "Ann"}, "ttl": 3600}"#);
    assert_eq!((set.status, set.json()["message"].clone()), (201, json!("Value set successfully")));
    assert_eq!(send_command(&mut redis, "STRLEN user:1/x"), ":14");
    let got = http.request("GET", "/cache/user%3A1%2Fx", "").json();
    assert_eq!(got["value"], json!({ "name": "Ann" }));
    assert!((3590..=3600).contains(&got["ttl"].as_i64().unwrap()), "{got}");
    assert_eq!(http.request("GET", "/info", "").json()["evictionPolicy"], "lru");
    assert_eq!(send_command(&mut redis, "CONFIG SET maxmemory-policy noeviction"), "+OK");
    assert_eq!(http.request("GET", "/info", "").json()["evictionPolicy"], "noeviction");
    assert_eq!(send_command(&mut redis, "SET n 41"), "+OK");
    assert_eq!(http.request("POST", "/cache/n/incr", "").json()["value"], 42);
    assert_eq!(http.request("GET", "/cache/n", "").json()["value"], 42);
    assert_eq!(http.request("GET", "/cache/none", "").json()["error"], "Key not found");
    assert_eq!(http.request("POST", "/cache/n", "{}").json()["error"], "Value is required");
    let checked = http.request("POST", "/admin/health-check", "").json();
    assert_eq!(checked["message"], "Health check completed");
    assert_eq!(http.request("POST", "/cache/n", r#"{"value": 1, "ttl": -2}"#).status, 400);
    let raw = http.request_with(
        "PUT",
        "/cache/raw",
        &["Content-Type: application/octet-stream"],
        "<script>",
    );
    assert_eq!(raw.status, 201);
    let raw = http.request_with("GET", "/cache/raw", &["Accept: application/octet-stream"], "");
    assert_eq!((&*raw.body, raw.header("content-security-policy")), ("<script>", Some("sandbox")));
}

#[test]
fn a_body_is_read_as_meant_whatever_its_label() {
    const FETCH: &str = "Content-Type: text/plain;charset=UTF-8";
    const CURL: &str = "Content-Type: application/x-www-form-urlencoded";
    let http = HttpNode::start(&[]);
    let envelope = r#"{"value": "abc", "ttl": 60}"#;
    let marked = format!("\u{feff}{envelope}\r\n");
    for (label, body, stored) in [
        (FETCH, envelope, Ok(("abc", true))),
        (FETCH, &marked, Ok(("abc", true))),
        (CURL, &marked, Ok(("abc", true))),
        (FETCH, r#"{"value": "abc"}"#, Ok(("abc", false))),
        (FETCH, "some text", Ok(("some text", false))),
        (FETCH, "{ not JSON", Ok(("{ not JSON", false))),
        (FETCH, r#"{"name": "Ann"}"#, Ok((r#"{"name": "Ann"}"#, false))),
        ("Content-Type: Application/Octet-Stream", envelope, Ok((envelope, false))),
        (FETCH, r#"{"ttl": 60}"#, Err("Value is required")),
        (FETCH, r#"{"Value": 1, "TTL": 60}"#, Err("use 'ttl'")),
        (FETCH, r#"{"value": "abc", "ttl": 60,}"#, Err("line 1 column 28")),
        (FETCH, r#"{"value": 5, "unit": "kg"}"#, Err("both 'value' and 'unit'")),
        (FETCH, "[object Object]", Err("JSON.stringify")),
        (CURL, r#"{"value": 1, "expiresIn": 60}"#, Err("use 'ttl'")),
        (CURL, "value=1", Err("application/octet-stream")),
        ("Content-Encoding: gzip", envelope, Err("uncompressed")),
        ("Content-Type: multipart/form-data; boundary=x", envelope, Err("--data-binary")),
    ] {
        http.request("DELETE", "/cache/k", "");
        let put = http.request_with("PUT", "/cache/k", &[label], body).json();
        let got = http.request("GET", "/cache/k", "").json();
        match stored {
            Ok((value, expires)) => {
                assert_eq!((&got["value"], got["ttl"] != -1), (&json!(value), expires), "{body}");
            }
            Err(part) => {
                assert!(
                    put["detail"].as_str().is_some_and(|it| it.contains(part)),
                    "{body}: {put}"
                );
                assert_eq!(got["status"], 404, "{body}");
            }
        }
    }
}

#[test]
fn a_misplaced_option_is_rejected_and_changes_nothing() {
    let http = HttpNode::start(&[]);
    http.request("PUT", "/cache/n", r#"{"value": 1}"#);
    for (path, body, part) in [
        ("/keys/delete?dryRun=true", r#"{"pattern": "*"}"#, "'dryRun' belongs in the JSON body"),
        ("/keys/delete", r#"{"pattern": "*", "db": 3}"#, "'db' belongs in the query"),
        ("/mset?ttl=60", r#"{"entries": {"n": 2}}"#, "'ttl' belongs in the JSON body"),
        ("/cache/n?TTL=60", r#"{"value": 2}"#, "use 'ttl'"),
        ("/cache/n?ex=60", r#"{"value": 2}"#, "use 'ttl'"),
        ("/cache/n/incr?delta=5", "", "'delta' belongs in the JSON body"),
        ("/cache/n/incr", r#"{"by": 5}"#, "use 'delta'"),
        ("/cache/n/expire", r#"{"ttl": 0}"#, "must be above 0"),
        ("/load", r#"{"name": "monday"}"#, "use 'file'"),
        ("/load", r#"{"file": "../monday"}"#, "a plain name"),
    ] {
        let response = http.request("POST", path, body);
        assert!(
            response.status == 400 && response.body.contains(part),
            "{path}: {}",
            response.body
        );
        assert_eq!(http.request("GET", "/cache/n", "").json()["value"], 1, "{path}");
    }
}

#[test]
fn the_log_has_no_value_from_a_path_or_an_error() {
    let mut http = HttpNode::start(&["--requirepass=current", "--log-level=debug"]);
    for (path, password, status) in [
        ("/redis/set/code/violet", "former", 401),
        ("/redis/set/code/violet", "current", 200),
        ("/redis/sett/code/violet", "current", 400),
        ("/set/code/violet", "current", 404),
    ] {
        assert_eq!(
            http.status("GET", path, &[&format!("Authorization: Bearer {password}")]),
            status
        );
    }
    http.node.signal(Signal::TERM);
    let log = http.node.wait_with_output().stdout;
    assert!(log.contains("HTTP request denied") && !log.contains("violet"), "{log}");
}

#[test]
fn key_pages_respect_the_limit() {
    let http = HttpNode::start(&[]);
    let mut redis = http.node.connect();
    let mut pipeline = redis::pipe();
    (0..3000).for_each(|at| _ = pipeline.set(format!("bulk:{at}"), at).ignore());
    (0..20).for_each(|at| _ = pipeline.set(format!("few:{at}"), at).ignore());
    pipeline.exec(&mut redis).expect("they are stored");
    for (pattern, limit, count) in [("few:*", 7, 20), ("bulk:*", 1000, 3000), ("*", 999, 3020)] {
        let (mut found, mut cursor) = (Vec::new(), json!("0"));
        while let Some(from) = cursor.as_str() {
            let path = format!("/keys?pattern={pattern}&limit={limit}&cursor={from}");
            let page = http.request("GET", &path, "").json();
            let keys = page["keys"].as_array().expect("keys");
            assert!(keys.len() <= limit, "{} keys of {pattern}", keys.len());
            found.extend(keys.iter().map(Value::to_string));
            cursor = page["cursor"].clone();
        }
        assert_eq!(found.len(), count, "{pattern}");
        found.sort_unstable();
        found.dedup();
        assert_eq!(found.len(), count, "each key of {pattern} comes once");
    }
    let first = http.request("GET", "/keys?pattern=bulk:*&limit=1", "").json();
    assert_eq!(first["keys"].as_array().map(Vec::len), Some(1));
}

#[test]
fn named_snapshots_are_saved_and_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let http = HttpNode::start(&["--data-dir", dir.path().to_str().unwrap()]);
    let status = |path: &str| http.request("GET", path, "").status;
    assert_eq!((http.request("GET", "/snapshots", "").json(), status("/load")), (json!([]), 404));
    let mut redis = http.node.connect();
    let all = ["GET a", "GET b", "PTTL b", "HGETALL h", "GET later"];
    for command in
        ["SET a 1 FLAGS 5", "SET b 2 PX 100000000", "HSET h f 3 g 4", "SELECT 3", "SET c 5"]
    {
        assert!(!send_command(&mut redis, command).starts_with('-'), "{command}");
    }
    assert_eq!(status("/save?file=monday"), 200);
    send_command(&mut redis, "FLUSHALL");
    send_command(&mut redis, "SELECT 0");
    send_command(&mut redis, "MSET a changed later 6");
    // This replaces the snapshot file from which the named one was made.
    assert_eq!(status("/save"), 200);
    let listed = http.request("GET", "/snapshots", "").json();
    let listed = listed.as_array().expect("a list");
    assert!(
        listed.iter().all(|it| it["bytes"].as_u64() > Some(0) && it["savedAt"].as_u64() > Some(0))
    );
    let names: Vec<&Value> = listed.iter().map(|it| &it["file"]).collect();
    assert_eq!(names, [&Value::Null, &json!("monday")]);
    let loaded = http.request("POST", "/load?file=monday", "");
    assert_eq!(loaded.json()["message"], "4 keys loaded");
    let [a, b, ttl, hash, later] = all.map(|command| send_command(&mut redis, command));
    assert_eq!([&*a, &b, &later], ["\"1\"", "\"2\"", "\"6\""], "keys not in the file are kept");
    assert!(hash == r#"["f" "3" "g" "4"]"# && ttl.starts_with(":99"), "{hash} {ttl}");
    send_command(&mut redis, "SELECT 3");
    assert_eq!(send_command(&mut redis, "GET c"), "\"5\"");
    assert_eq!(status("/load"), 200);
    send_command(&mut redis, "SELECT 0");
    assert_eq!(send_command(&mut redis, "GET a"), "\"changed\"");
    assert_eq!(status("/load?file=tuesday"), 404);
    std::fs::write(dir.path().join("saved/tuesday"), "no snapshot").unwrap();
    assert_eq!(status("/load?file=tuesday"), 422);
}

#[test]
fn snapshot_after_swapdb_is_loaded_into_the_same_databases() {
    let dir = tempfile::tempdir().unwrap();
    let http = HttpNode::start(&["--data-dir", dir.path().to_str().unwrap()]);
    let mut redis = http.node.connect();
    for command in ["SET k a", "SWAPDB 0 1", "SET k b", "SWAPDB 0 2", "SET k c"] {
        assert_eq!(send_command(&mut redis, command), "+OK", "{command}");
    }
    assert_eq!(http.request("GET", "/save", "").status, 200);
    send_command(&mut redis, "FLUSHALL");
    assert_eq!(http.request("GET", "/load", "").status, 200);
    for (db, value) in ["c", "a", "b"].into_iter().enumerate() {
        send_command(&mut redis, &format!("SELECT {db}"));
        assert_eq!(send_command(&mut redis, "GET k"), format!("{value:?}"));
    }
}

#[test]
fn a_snapshot_under_writes_is_loaded_as_of_its_end() {
    for flags in [&[][..], &["--appendonly"]] {
        let dir = tempfile::tempdir().unwrap();
        let http =
            HttpNode::start(&[&["--data-dir", dir.path().to_str().unwrap()], flags].concat());
        let redis = &mut http.node.connect();
        History::begin(redis);
        let steps_min = History::during(http.node.connect(), || {
            let steps = History::await_steps(redis);
            assert_eq!(http.request("GET", "/save?file=busy", "").status, 200);
            steps
        });
        send_command(redis, "FLUSHALL");
        assert_eq!(http.request("GET", "/load?file=busy", "").status, 200);
        History::assert_prefix(&http.node, steps_min);
    }
}

/// One shard has most keys, so the others rename theirs after they have saved them.
#[test]
fn a_snapshot_keeps_large_values_that_are_renamed_while_it_is_written() {
    const TAGS: [&str; 4] = ["a", "b", "c", "d"];
    let dir = tempfile::tempdir().unwrap();
    let http = HttpNode::start(&["--data-dir", dir.path().to_str().unwrap(), "--appendonly"]);
    let redis = &mut http.node.connect();
    let fill = "for i = 1, 100000 do redis.call('SET', KEYS[1] .. i, string.rep('x', 200)) end";
    redis::cmd("EVAL").arg(&[fill, "1", "{many}"]).exec(redis).expect("a script");
    for tag in TAGS {
        redis::cmd("SET").arg(format!("{{{tag}}}0")).arg(vec![0_u8; 140_000]).exec(redis).unwrap();
    }
    std::thread::scope(|scope| {
        let saving = scope.spawn(|| http.request("GET", "/save?file=busy", "").status);
        for number in (0..2_000).take_while(|_| !saving.is_finished()) {
            for tag in TAGS {
                let rename = format!("RENAME {{{tag}}}{number} {{{tag}}}{}", number + 1);
                assert_eq!(send_command(redis, &rename), "+OK");
            }
            // It limits the bytes that the renames add to the files.
            send_command(redis, "BLPOP nothing 0.005");
        }
        assert_eq!(saving.join().unwrap(), 200);
    });
    send_command(redis, "FLUSHALL");
    assert_eq!(http.request("GET", "/load?file=busy", "").status, 200);
    assert_eq!(send_command(redis, "DBSIZE"), ":100004");
}

#[test]
fn a_node_without_flags_saves_and_loads() {
    let http = HttpNode::start(&[]);
    let mut redis = http.node.connect();
    let all = ["GET a", "GETITEM bin", "HGETALL h", "PTTL b"];
    for command in ["SET a 1", "SET bin \u{1}x FLAGS 7", "HSET h f 3", "SET b 2 PX 100000000"] {
        assert!(!send_command(&mut redis, command).starts_with('-'), "{command}");
    }
    let saved = http.request("GET", "/save?file=cache.json", "").json();
    let path = std::path::PathBuf::from(saved["file"].as_str().expect("a path"));
    let dir = path.parent().and_then(|it| it.parent()).expect("a directory").to_owned();
    send_command(&mut redis, "FLUSHALL");
    assert_eq!(http.request("GET", "/load?file=cache.json", "").json()["message"], "4 keys loaded");
    let [a, bin, hash, ttl] = all.map(|command| send_command(&mut redis, command));
    assert!(a == "\"1\"" && bin.contains(":7") && hash == r#"["f" "3"]"#, "{a} {bin} {hash}");
    assert!(ttl.starts_with(":99"), "{ttl}");
    std::fs::write(
        &path,
        r#"{"old": {"value": {"n": 1}, "ttl": 60}, "gone": {"value": 1, "expiry": 1000000000}}"#,
    )
    .expect("a file");
    assert_eq!(http.request("GET", "/load?file=cache.json", "").json()["message"], "1 keys loaded");
    assert_eq!(http.request("GET", "/cache/old", "").json()["value"], json!({ "n": 1 }));
    let odd = r#"{"new": {"value": 1, "ttl": 60}, "odd": {"ttl": 60}}"#;
    let as_powershell_saves = format!("\u{feff}{odd}").encode_utf16().collect::<Vec<_>>();
    let bytes: Vec<u8> = as_powershell_saves.into_iter().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&path, bytes).expect("a file");
    let refused = http.request("POST", "/load", r#"{"file": "cache.json"}"#);
    assert!(refused.body.contains("line 1 column 41") && refused.status == 422, "{}", refused.body);
    assert_eq!(http.request("GET", "/cache/new", "").status, 404);
    std::fs::write(&path, "hello").expect("a file");
    assert_eq!(http.request("GET", "/load?file=cache.json", "").status, 422);
    std::fs::remove_dir_all(dir).expect("the directory can be removed");
}

#[test]
fn a_cluster_node_without_persistence_keeps_named_snapshots_in_its_data_directory() {
    let (dir, peer_port) = (tempfile::tempdir().unwrap(), free_port());
    let http = HttpNode::start(&[
        &format!("--peers=127.0.0.1:{peer_port}"),
        &format!("--peer-port={peer_port}"),
        "--cluster-port=0",
        &format!("--data-dir={}", dir.path().display()),
    ]);
    eventually("the node is ready", || http.status("GET", "/ready", &[]) == 200);
    let mut redis = http.node.connect();
    assert_eq!(send_command(&mut redis, "SET session Ann"), "+OK");
    for (path, file) in [("/save?file=monday", "saved/monday"), ("/save", "saved/cache.snapshot")] {
        assert_eq!(http.request("POST", path, "").json()["file"], json!(dir.path().join(file)));
    }
    assert_eq!(http.request("GET", "/snapshots", "").json()[1]["file"], "monday");
    for path in ["/load?file=monday", "/load"] {
        assert_eq!(send_command(&mut redis, "DEL session"), ":1");
        assert_eq!(http.status("POST", path, &[]), 200);
        assert_eq!(send_command(&mut redis, "GET session"), "\"Ann\"");
    }
}

#[test]
fn conditional_requests_and_compare_and_set() {
    let http = HttpNode::start(&[]);
    let write = |headers: &[&str]| http.request_with("PUT", "/cache/k", headers, r#"{"value": 1}"#);
    let first = write(&["If-None-Match: *"]);
    let tag = first.header("etag").expect("an ETag").to_owned();
    assert_eq!(write(&["If-None-Match: *"]).status, 412);
    let matches = format!("If-Match: {tag}");
    assert_eq!(write(&[&matches]).status, 200, "PUT has replaced a value");
    assert_eq!(write(&[&matches]).status, 412, "the version has changed");
    assert_eq!(http.status("DELETE", "/cache/k", &[&matches]), 412);
    let tag = http.request("GET", "/cache/k", "").header("etag").expect("an ETag").to_owned();
    assert_eq!(write(&["If-Match: \"1\", \"2\""]).status, 412);
    assert_eq!(write(&[&format!("If-None-Match: \"1\", W/{tag}")]).status, 412);
    assert_eq!(http.status("GET", "/cache/k", &[&format!("If-None-Match: \"1\", W/{tag}")]), 304);
    assert_eq!(write(&[&format!("If-Match: \"1\", W/{tag}")]).status, 200);
    assert_eq!(write(&["If-None-Match: \"1\", \"2\""]).status, 200);
    assert_eq!(http.request("POST", "/cache/k/expire", r#"{"ttl": "1h"}"#).json()["ttl"], 3600);
    let cas = |body: &str| http.request("POST", "/cache/k/cas", body).status;
    assert_eq!(cas(r#"{"expected": 2, "value": 3}"#), 409);
    assert_eq!(cas(r#"{"expected": 1, "value": 3}"#), 200);
    let ttl_s = http.request("GET", "/cache/k/ttl", "").json()["ttl"].as_i64();
    assert!(ttl_s > Some(3000), "cas keeps the TTL: {ttl_s:?}");
    assert_eq!(http.status("DELETE", "/cache/k", &[]), 200);
    assert_eq!(http.status("DELETE", "/cache/k", &[]), 404);
}

#[test]
fn api_keys_grant_what_their_role_allows() {
    let http = HttpNode::start(&["--requirepass=secret"]);
    let roles = ["read", "write", "admin"];
    let keys = roles.map(|role| http.new_key(role, role));
    let mut redis =
        velodrome_launcher::connect(&format!("redis://:secret@{}/", http.node.address()));
    send_command(&mut redis, "SET k v");
    let wrong = format!("X-API-Key: vk_{:064}", 0);
    for (method, path, required_level) in [
        ("GET", "/health", 0),
        ("GET", "/ready", 0),
        ("GET", "/stats", 1),
        ("GET", "/metrics", 1),
        ("GET", "/history", 1),
        ("GET", "/latency", 1),
        ("GET", "/slow-log", 1),
        ("GET", "/clients", 1),
        ("GET", "/memory/map", 1),
        ("GET", "/hot-keys", 1),
        ("GET", "/big-keys", 1),
        ("GET", "/keys", 1),
        ("GET", "/keys/tree", 1),
        ("GET", "/cache/k", 1),
        ("GET", "/cache/k/about", 1),
        ("GET", "/cluster/stats", 1),
        ("GET", "/cluster/topology", 1),
        ("GET", "/cluster/locate/k", 1),
        ("GET", "/set?key=k&value=v", 2),
        ("POST", "/cache/n/incr", 2),
        ("DELETE", "/cache/n", 2),
        ("GET", "/settings", 3),
        ("GET", "/cluster/settings", 3),
        ("DELETE", "/clients/1", 3),
        ("POST", "/flush", 3),
    ] {
        let status = |headers: &[&str]| http.status(method, path, headers);
        assert_eq!(status(&[]) == 401, required_level > 0, "{path} without a key");
        assert_eq!(status(&[&wrong]) == 401, required_level > 0, "{path} with a wrong key");
        for (at, key) in keys.iter().enumerate() {
            let status = status(&[&format!("Authorization: Bearer {key}")]);
            // Client 1 does not exist.
            let allowed = [200, 201, 404].contains(&status);
            assert!(
                if at + 1 >= required_level { allowed } else { status == 403 },
                "{path} as {}: {status}",
                roles[at]
            );
        }
    }
    let audit_line = http.node.wait_for_log("\"user\":\"admin\"");
    assert!(audit_line.contains("client|kill") && audit_line.contains("127.0.0.1"), "{audit_line}");
    // An API key is its user's password in every protocol.
    let address = http.node.address();
    assert_eq!(
        send_command(
            &mut velodrome_launcher::connect(&format!("redis://read:{}@{address}/", keys[0])),
            "GET n"
        ),
        "nil"
    );
    let with_name = format!("Authorization: Bearer read:{}", keys[0]);
    assert_eq!(http.status("GET", "/stats", &[&with_name]), 200);
}

#[test]
fn revoked_credentials_take_effect_immediately() {
    let http = HttpNode::start(&["--requirepass=secret"]);
    let key = format!("X-API-Key: {}", http.new_key("grafana", "read"));
    let mut stream = http.connect();
    write!(stream, "GET /live HTTP/1.1\r\nHost: localhost\r\n{key}\r\n\r\n").unwrap();
    assert!(stream.read(&mut [0; 4096]).expect("an event") > 0);
    let session = http.request("POST", "/session", r#"{"key": "secret"}"#);
    let cookie = session.header("set-cookie").expect("a cookie").split(';').next().unwrap();
    let cookie = format!("Cookie: {cookie}");
    let mut redis =
        velodrome_launcher::connect(&format!("redis://:secret@{}/", http.node.address()));
    assert_eq!(send_command(&mut redis, "ACL DELUSER grafana"), ":1");
    assert_eq!(http.status("GET", "/stats", &[&key]), 401);
    stream.read_to_end(&mut Vec::new()).expect("the event stream ends");
    assert_eq!(http.status("GET", "/settings", &[&cookie]), 200, "other sessions stay valid");
    assert_eq!(send_command(&mut redis, "CONFIG SET requirepass other"), "+OK");
    assert_eq!(http.status("GET", "/settings", &[&cookie]), 401);
    assert_eq!(http.status("GET", "/stats", &["Authorization: Bearer secret"]), 401);
}

#[test]
fn cross_origin_requests_and_foreign_hosts_are_rejected() {
    let http = HttpNode::start(&["--cors-origins=https://app.example"]);
    let path = "/set?key=k&value=v";
    for (headers, status) in [
        (vec!["Sec-Fetch-Site: cross-site"], 403),
        (vec!["Sec-Fetch-Site: same-site"], 403),
        (vec!["Origin: https://evil.example"], 403),
        (vec!["Host: evil.example"], 403),
        (vec!["Sec-Fetch-Site: cross-site", "Origin: https://app.example"], 200),
        (vec!["Sec-Fetch-Site: none"], 200),
        (vec![], 200),
    ] {
        assert_eq!(http.status("GET", path, &headers), status, "{headers:?}");
    }
    let open = HttpNode::start(&["--cors-origins=*"]);
    let foreign =
        ["Sec-Fetch-Site: cross-site", "Origin: https://any.example", "Host: any.example"];
    let response = open.request_with("GET", path, &foreign, "");
    assert_eq!((response.status, response.header("access-control-allow-origin")), (200, Some("*")));
    assert_eq!(response.header("access-control-allow-credentials"), None);
    let preflight = ["Origin: https://app.example", "Access-Control-Request-Method: PUT"];
    let allowed = http.request_with("OPTIONS", "/cache/k", &preflight, "");
    assert_eq!(allowed.header("access-control-allow-origin"), Some("https://app.example"));
}

#[test]
fn bad_requests_get_an_error_response() {
    let http = HttpNode::start(&["--http-body-max=1mb"]);
    let deep = format!(r#"{{"value": {}1{}}}"#, "[".repeat(50_000), "]".repeat(50_000));
    let long = format!(r#"{{"value": "{}"}}"#, "x".repeat(2 << 20));
    for (method, path, body, status) in [
        ("POST", "/cache/k", &*deep, 400),
        ("POST", "/cache/k", &long, 413),
        ("POST", "/cache/k", "{", 400),
        ("GET", "/cache/%ff", "", 400),
        ("GET", "/save?file=../../etc/passwd", "", 400),
        ("GET", "/save?file=/etc/passwd", "", 400),
        ("GET", "/save?file=.new", "", 400),
        ("GET", "/load?file=..", "", 400),
        ("GET", "/load?file=", "", 400),
        ("POST", "/snapshot", "", 501),
        ("GET", "/load", "", 404),
        ("PATCH", "/cache/k", "", 405),
        ("GET", "/nothing", "", 404),
        ("POST", "/command", r#"{"args": ["MONITOR"]}"#, 400),
        ("POST", "/redis", "[]", 400),
        ("POST", "/redis", r#"["get"]"#, 400),
    ] {
        let response = http.request(method, path, body);
        assert_eq!(response.status, status, "{method} {path}: {}", response.body);
    }
    let many: Vec<String> = (0..500).map(|at| format!("X-{at}: {}", "y".repeat(100))).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    assert_eq!(http.status("GET", "/health", &many), 431);
    let named = http.request_with("GET", "/nothing", &["X-Request-Id: mine"], "");
    assert_eq!(
        (named.header("x-request-id"), &named.json()["requestId"]),
        (Some("mine"), &json!("mine"))
    );
}

#[test]
fn errors_name_the_field_and_what_it_must_be() {
    let http = HttpNode::start(&[]);
    for (method, path, body, part) in [
        ("POST", "/cache/n/incr", r#"{"delta": 1.5}"#, "'delta' in the body must be an integer"),
        ("POST", "/mget", r#"{"keys": ["a", 1]}"#, "'keys[1]' in the body must be a string"),
        ("POST", "/mset", r#"{"entries": []}"#, "'entries' in the body must be an object"),
        ("POST", "/keys/delete", r#"{"dryRun": 1}"#, "'dryRun' in the body must be true or false"),
        ("POST", "/redis/pipeline", r#"["PING"]"#, "'[0]' in the body must be an array"),
        ("GET", "/get", "", "The query needs 'key'"),
        ("GET", "/keys?limit=-1", "", "'limit' in the query must be an integer"),
        ("GET", "/keys?limit=", "", "'limit' in the query must be an integer"),
        ("GET", "/keys?limit=99999999999999999999", "", "a number that is too large"),
        ("DELETE", "/clients/ann", "", "'ann' in the path must be an integer"),
    ] {
        let response = http.request(method, path, body);
        assert!(
            response.status == 400 && response.body.contains(part),
            "{path}: {}",
            response.body
        );
    }
}

#[test]
fn documentation_lists_fields_and_uses_the_request_host() {
    let http = HttpNode::start(&[]);
    for (headers, part) in [
        (&[][..], "<dt>delta</dt><dd><i>integer</i> Defaults to 1.</dd>"),
        (&[], "<dt>keys</dt><dd><i>array of string, required</i>"),
        (&["Host: cache:81"], "<pre>curl http://cache:81/stats</pre>"),
        (&["X-Forwarded-Proto: https"], "<pre>curl https://localhost/stats</pre>"),
        (&["Host: <b>'"], r"<pre>curl 'http://&lt;b&gt;'\''/stats'</pre>"),
    ] {
        assert!(http.request_with("GET", "/docs", headers, "").body.contains(part), "{part}");
    }
}

#[test]
fn dashboard_files_are_compressed_and_only_assets_are_cached() {
    let http = HttpNode::start(&[]);
    let page = http.request("GET", "/ui/", "").body;
    let script = page.split('"').find(|it| it.ends_with(".js")).expect("the page has a script");
    for (path, content_type, caching) in [
        (script, "text/javascript", "public, max-age=31536000, immutable"),
        ("/ui/icon.svg", "image/svg+xml", "no-cache"),
        ("/ui/keys/a.js", "text/html; charset=utf-8", "no-cache"),
    ] {
        let response = http.request_with("GET", path, &["Accept-Encoding: gzip"], "");
        let headers = ["content-type", "cache-control", "content-encoding"];
        assert_eq!(
            headers.map(|it| response.header(it)),
            [content_type, caching, "gzip"].map(Some)
        );
    }
}

#[test]
fn metrics_are_compressed_if_the_client_accepts_gzip() {
    let http = HttpNode::start(&[]);
    for (headers, encoding) in [
        (&[][..], None),
        (&["Accept-Encoding: br, gzip"], Some("gzip")),
        (&["Accept-Encoding: gzip;q=0"], None),
        (&["Accept-Encoding: br"], None),
    ] {
        let response = http.request_with("GET", "/metrics", headers, "");
        assert_eq!((response.status, response.header("content-encoding")), (200, encoding));
        assert_eq!(response.body.contains("# HELP velodrome_items"), encoding.is_none());
    }
    // Compression would buffer the events.
    let mut stream = http.connect();
    stream
        .write_all(b"GET /live HTTP/1.1\r\nHost: localhost\r\nAccept-Encoding: gzip\r\n\r\n")
        .unwrap();
    assert!(BufReader::new(stream).lines().take(20).any(|line| line.unwrap() == "event: alerts"));
}

#[test]
fn incomplete_request_times_out() {
    let http = HttpNode::start(&[]);
    let mut slow = http.connect();
    slow.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\n").unwrap();
    // The connection closes without a response, or with 408.
    let mut rest = String::new();
    slow.read_to_string(&mut rest).expect("the node closes the connection in time");
    assert!(!rest.contains(" 200 "), "{rest}");
}

#[test]
fn connections_beyond_maxclients_are_told_so() {
    let http = HttpNode::start(&["--maxclients=20"]);
    let idle: Vec<_> = (0..20).map(|_| http.connect()).collect();
    let refused = http.request("GET", "/health", "");
    assert_eq!(refused.status, 503);
    assert!(refused.body.contains("--maxclients"), "{}", refused.body);
    assert_eq!(send_command(&mut http.node.connect(), "CONFIG SET maxclients 22"), "+OK");
    assert_eq!(http.request("GET", "/health", "").status, 200);
    drop(idle);
}

#[test]
fn rate_limit_returns_429() {
    let http = HttpNode::start(&["--http-rate-max=5"]);
    let rejected = (0..50).map(|_| http.request("GET", "/health", "")).find(|it| it.status == 429);
    assert_eq!(rejected.expect("a rejection").header("retry-after"), Some("1"));
}

#[test]
fn an_edit_counts_against_its_users_rate_limit() {
    let http = HttpNode::start(&[]);
    let mut connection = http.node.connect();
    assert_eq!(send_command(&mut connection, "HSET k f a"), ":1");
    assert_eq!(send_command(&mut connection, "ACL SETUSER u on >p ~* +@hash rate=2"), "+OK");
    let edit = r#"{"kind": "field", "key": "aw==", "name": "Zg==", "old": "YQ==", "new": "Yg=="}"#;
    let mut statuses = (0..50).map(|_| {
        http.request_with("POST", "/keys/edit", &["Authorization: Bearer u:p"], edit).status
    });
    assert_eq!(statuses.next(), Some(200));
    assert!(statuses.any(|status| status == 429));
    assert_eq!(send_command(&mut connection, "HGET k f"), "\"b\"");
}

#[test]
fn a_changed_setting_is_listed_as_it_was_set() {
    let http = HttpNode::start(&["--eviction=lfu"]);
    for (name, value) in [
        ("eviction", "auto"),
        ("keep-databases", "0"),
        ("eviction", "fifo"),
        ("default-ttl", "1500ms"),
        ("log-level", "debug"),
        ("log-level", "error"),
        ("max-memory", "100mb"),
    ] {
        let list = http.request("PATCH", "/settings", &json!({ name: value }).to_string()).json();
        let settings = list["settings"].as_array().expect("a list");
        let setting = settings.iter().find(|it| it["name"] == name).expect("the setting");
        assert_eq!(setting["value"], value, "{name}");
    }
}

#[test]
fn a_refused_setting_is_explained_without_the_terms_of_config_set() {
    let http = HttpNode::start(&[]);
    for (method, path, change, reason) in [
        ("POST", "/settings/preview", json!({ "value-len-max": "1gb" }), "'1gb' "),
        ("PATCH", "/settings", json!({ "default-ttl": "soon" }), "'soon' "),
        ("PATCH", "/settings", json!({ "max-memory": "100" }), "a limit of 100 bytes"),
    ] {
        let refusal = http.request(method, path, &change.to_string()).json();
        assert!(refusal["detail"].as_str().unwrap().starts_with(reason), "{refusal}");
    }
}

#[test]
fn consumers_with_pending_entries_and_long_queues_survive_the_cut() {
    let http = HttpNode::start(&[]);
    let mut redis = http.node.connect();
    let mut run = |command: &str| {
        let reply = send_command(&mut redis, command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    };
    let queues = || http.request("GET", "/queues", "").json();
    (1..=3).for_each(|id| run(&format!("XADD {{q}}jobs {id} n 1")));
    for number in 10..50 {
        run(&format!("XGROUP CREATE {{q}}jobs g{number} $"));
    }
    run("XGROUP SETID {q}jobs g49 0");
    for number in 10..50 {
        run(&format!("XGROUP CREATECONSUMER {{q}}jobs g49 c{number}"));
    }
    run("XREADGROUP GROUP g49 c48 COUNT 2 STREAMS {q}jobs >");
    run("XREADGROUP GROUP g49 c49 COUNT 1 STREAMS {q}jobs >");
    let listed = queues();
    assert_eq!((&listed["isCut"], &listed["queues"][0]["groupCount"]), (&json!(false), &json!(40)));
    let consumers = listed["queues"][0]["groups"][0]["consumers"].as_array().expect("a list");
    let first: Vec<_> =
        consumers[..3].iter().map(|it| json!([it["name"], it["pending"]])).collect();
    assert_eq!(json!(first), json!([["c48", 2], ["c49", 1], ["c10", 0]]));

    for number in 0..200 {
        run(&format!("XGROUP CREATE {{q}}{number} workers $ MKSTREAM"));
    }
    run("RPUSH {q}long 1 2 3 4 5");
    let listed = queues();
    assert_eq!((&listed["isCut"], &listed["queues"][0]["key"]), (&json!(true), &json!("{q}long")));
    assert_eq!(listed["queues"].as_array().map(Vec::len), Some(200));
}

#[test]
fn writing_back_a_hidden_secret_changes_nothing() {
    let http = HttpNode::start(&[]);
    assert_eq!(http.request("PATCH", "/settings", r#"{"requirepass":"(hidden)"}"#).status, 200);
    assert_eq!(send_command(&mut http.node.connect(), "PING"), "+PONG");
}

#[test]
fn a_write_without_its_replicas_is_unavailable() {
    let http = HttpNode::start(&["--min-replicas-to-write=1"]);
    assert_eq!(http.request("PUT", "/cache/k", r#"{"value":"v"}"#).status, 503);
}

#[test]
fn shutdown_closes_open_event_streams() {
    let mut http = HttpNode::start(&[]);
    let mut stream = http.connect();
    stream.write_all(b"GET /live HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut chunk = [0; 4096];
    assert!(stream.read(&mut chunk).expect("an event") > 0);
    http.node.signal(Signal::TERM);
    assert_eq!(http.node.wait_with_output().code, Some(0));
}

/// At a lower priority, busy shards would starve health checks and metrics.
#[test]
fn http_threads_have_the_priority_of_the_shards() {
    let http = HttpNode::start(&[]);
    assert_eq!(http.request_with("GET", "/health", &[], "").status, 200);
    let pid = &velodrome_launcher::info(&mut http.node.connect(), "server")["process_id"];
    let nice_levels = |name: &str| -> BTreeSet<String> {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the node runs");
        let stats =
            threads.filter_map(|it| std::fs::read_to_string(it.ok()?.path().join("stat")).ok());
        let nice = |stat: String| stat.split(' ').nth(18).expect("a nice level").to_owned();
        stats.filter(|stat| stat.contains(name)).map(nice).collect()
    };
    assert_eq!(nice_levels("(http)").len(), 1);
    assert_eq!(nice_levels("(http)"), nice_levels("(shard-0)"));
}
