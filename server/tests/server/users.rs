//! End-to-end tests of ACL users and permissions, in every protocol.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustix::process::Signal;
use velodrome_launcher::raw::RawClient;
use velodrome_launcher::{
    LocalCluster, Node, TIMEOUT, Topology, connect, eventually, free_port, new_api_key,
    on_every_topology, send_command,
};

on_every_topology! {
    permissions_are_enforced,
    a_transaction_is_checked_in_the_databases_that_it_selects,
    changes_reach_open_connections,
    denials_are_logged,
    memcached_clients_have_users,
}

/// Sends inline commands and compares the first line of each reply.
#[track_caller]
fn check(conn: &mut RawClient, exchanges: &[(&str, &str)]) {
    for (request, expected) in exchanges {
        conn.send(format!("{request}\r\n").as_bytes());
        assert_eq!(conn.read_line(), *expected, "{request}");
    }
}

const NO_KEY: &str =
    "-NOPERM this user has no permissions to access one of the keys used as arguments";
const NO_CHANNEL: &str =
    "-NOPERM this user has no permissions to access one of the channels used as arguments";

fn no_command(name: &str) -> String {
    format!("-NOPERM this user has no permissions to run the '{name}' command")
}

fn permissions_are_enforced(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut admin = node.connect();
    let rules = "reset on >pw ~a* %R~r* &news +@all -@dangerous -incr";
    assert_eq!(send_command(&mut admin, &format!("ACL SETUSER ann {rules}")), "+OK");
    let mut ann = RawClient::connect(node.address());
    check(
        &mut ann,
        &[
            ("AUTH ann wrong", "-WRONGPASS invalid username-password pair or user is disabled."),
            ("AUTH ann pw", "+OK"),
            ("SET a1 1", "+OK"),
            // These keys are on several shards.
            ("MSET a1 1 a2 2 a3 3 a4 4", "+OK"),
            ("MSET a1 5 a2 5 b 5 a4 5", NO_KEY),
            ("DEL a1 a2 a3 x", NO_KEY),
            ("SET r1 1", NO_KEY),
            ("EXISTS a1 a2 a3 a4 r1", ":4"),
            ("INCR a1", &no_command("incr")),
            ("FLUSHALL", &no_command("flushall")),
            ("ACL SETUSER ann +@all", &no_command("acl|setuser")),
            ("PUBLISH news x", ":0"),
            ("PUBLISH other x", NO_CHANNEL),
            ("EVAL nonsense 1 b", NO_KEY),
            ("GET", "-ERR wrong number of arguments for 'get' command"),
            ("MULTI", "+OK"),
            ("SET a1 2", "+QUEUED"),
            ("SET b 2", NO_KEY),
            ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
            ("MULTI", "+OK"),
            ("SET a1 3", "+QUEUED"),
            ("EXEC", "*1"),
        ],
    );
    ann.expect(b"+OK\r\n");
    check(&mut ann, &[("RESET", "+RESET"), ("FLUSHALL", "+OK")]);
}

fn a_transaction_is_checked_in_the_databases_that_it_selects(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut admin = node.connect();
    for rules in ["on >pw ~* +@all db=0,1", "db=1 (~* +@read +select db=2)"] {
        assert_eq!(send_command(&mut admin, &format!("ACL SETUSER ann {rules}")), "+OK");
    }
    let mut ann = RawClient::connect(node.address());
    check(
        &mut ann,
        &[
            ("AUTH ann pw", "+OK"),
            ("GET a", "-NOPERM this user has no permissions to access database 0"),
            ("MULTI", "+OK"),
            ("SELECT 1", "+QUEUED"),
            ("SET a 1", "+QUEUED"),
            ("SELECT 2", "+QUEUED"),
            ("GET a", "+QUEUED"),
            ("SET b 1", &no_command("set")),
            ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
            ("MULTI", "+OK"),
            ("SELECT 1", "+QUEUED"),
            // It fails, and so selects nothing.
            ("SELECT 99", "+QUEUED"),
            ("INCR a", "+QUEUED"),
        ],
    );
    ann.send(b"EXEC\r\n");
    ann.expect(b"*3\r\n+OK\r\n-ERR DB index is out of range\r\n:1\r\n");
    check(&mut ann, &[("ACL DRYRUN ann SET a 1", "+OK")]);
}

#[test]
fn reports_have_no_control_characters_of_a_client() {
    let node = Node::start(Topology { shards: 2, driver: "epoll" }, &[]);
    let (mut conn, name) = (node.connect(), "\x1b[2J\u{9b}");
    let mut run = |args: &[&str]| redis::cmd(args[0]).arg(&args[1..]).query::<String>(&mut conn);
    run(&["ACL", "SETUSER", name, "on", "nopass", "+@all"]).unwrap();
    run(&["AUTH", name, "any"]).unwrap();
    for code in [name, "A\tB", "A:count=9"] {
        run(&["EVAL", "return {err = ARGV[1] .. ' text'}", "0", code]).unwrap_err();
    }
    for (request, part) in [
        (["CLIENT", "LIST"], r"user=\x1b[2J\xc2\x9b "),
        (["CLIENT", "INFO"], r"user=\x1b[2J\xc2\x9b "),
        (
            ["INFO", "errorstats"],
            "errorstat_\\x1b[2J\\xc2\\x9b:count=1\r\nerrorstat_ERR:count=2\r\n",
        ),
    ] {
        let report = run(&request).unwrap();
        assert!(report.contains(part), "{report:?}");
    }
}

fn changes_reach_open_connections(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut admin = node.connect();
    assert_eq!(send_command(&mut admin, "ACL SETUSER ann on >pw ~* &* +@all"), "+OK");
    let mut clients: Vec<RawClient> = (0..4).map(|_| RawClient::connect(node.address())).collect();
    clients.iter_mut().for_each(|ann| check(ann, &[("AUTH ann pw", "+OK"), ("GET k", "$-1")]));
    check(&mut clients[3], &[("MULTI", "+OK"), ("SET k 1", "+QUEUED")]);
    assert_eq!(send_command(&mut admin, "ACL SETUSER ann -get -set"), "+OK");
    clients[..3].iter_mut().for_each(|ann| check(ann, &[("GET k", &no_command("get"))]));
    check(&mut clients[3], &[("EXEC", "*1")]);
    clients[3].expect(
        b"-NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
          command is no longer allowed for the following reason: no permission to execute the command or \
          subcommand\r\n",
    );
    let mut subscriber = clients.pop().unwrap();
    subscriber.send(b"SUBSCRIBE news\r\n");
    subscriber.expect(b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n");
    assert_eq!(send_command(&mut admin, "ACL SETUSER ann resetchannels &old"), "+OK");
    subscriber.expect_then_close(b"");
    clients.iter_mut().for_each(|ann| check(ann, &[("PING", "+PONG")]));
    assert_eq!(send_command(&mut admin, "ACL DELUSER ann nobody"), ":1");
    clients.into_iter().for_each(|mut ann| ann.expect_then_close(b""));
}

fn denials_are_logged(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut admin = node.connect();
    send_command(&mut admin, "ACL SETUSER ann on >secret ~a +get");
    for _ in 0..3 {
        let mut ann = RawClient::connect(node.address());
        check(&mut ann, &[("AUTH ann secret", "+OK"), ("GET b", NO_KEY)]);
    }
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.";
    check(&mut RawClient::connect(node.address()), &[("AUTH eve guess", wrong)]);
    let log = send_command(&mut admin, "ACL LOG");
    assert!(
        log.starts_with(
            "[[\"count\" :1 \"reason\" \"auth\" \"context\" \"toplevel\" \"object\" \"AUTH\" \
                             \"username\" \"eve\" \"age-seconds\""
        ),
        "{log}"
    );
    assert!(log.contains(
        "\"reason\" \"key\" \"context\" \"toplevel\" \"object\" \"b\" \"username\" \"ann\""
    ));
    assert!(log.contains("user=ann"), "{log}");
    assert_eq!(send_command(&mut admin, "ACL LOG RESET"), "+OK");
    assert_eq!(send_command(&mut admin, "ACL LOG"), "[]");
    let denied = node.wait_for_log("\"reason\":\"key\"");
    assert!(
        denied.contains("\"user\":\"ann\"") && denied.contains("\"command\":\"get\""),
        "{denied}"
    );
    let changed = node.wait_for_log("acl|setuser");
    assert!(changed.contains("\"user\":\"default\"") && !changed.contains("secret"), "{changed}");
}

fn memcached_clients_have_users(topology: Topology) {
    let port = free_port();
    let node =
        Node::start(topology, &["--requirepass=secret", &format!("--memcached-port={port}")]);
    let mut admin = connect(&format!("redis://:secret@{}/", node.address()));
    assert_eq!(send_command(&mut admin, "ACL SETUSER ann on >pw ~a* +@read +mcset"), "+OK");
    let mut ann = RawClient::connect(SocketAddr::from(([127, 0, 0, 1], port)));
    check(
        &mut ann,
        &[
            ("set x 0 0 6\r\nann no", "CLIENT_ERROR authentication failure"),
            ("set x 0 0 6\r\nann pw", "STORED"),
            ("set a 0 0 1\r\nx", "STORED"),
            ("set b 0 0 1\r\nx", "CLIENT_ERROR permission denied"),
            ("get b", "CLIENT_ERROR permission denied"),
            ("delete a", "CLIENT_ERROR permission denied"),
            ("get a", "VALUE a 0 1"),
        ],
    );
}

/// Sends an HTTP request and returns the status and body of the response.
fn http_request(port: u16, request: &str, key: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
    let len = body.len();
    let head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n");
    let rest = format!("Authorization: {key}\r\nContent-Length: {len}\r\n\r\n{body}");
    stream.write_all((head + &rest).as_bytes()).expect("the node reads");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("a response");
    let (head, body) = text.split_once("\r\n\r\n").expect("a response");
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

#[test]
fn http_clients_have_users() {
    let port = free_port();
    let args = ["--requirepass=secret", &format!("--http-port={port}")];
    let node = Node::start(Topology { shards: 2, driver: "epoll" }, &args);
    let mut admin = connect(&format!("redis://:secret@{}/", node.address()));
    assert_eq!(
        send_command(&mut admin, "ACL SETUSER ann on >pw ~a* +@read +@write -@dangerous -incr"),
        "+OK"
    );
    send_command(&mut admin, "MSET a 1 b 1");
    let basic = format!("Basic {}", BASE64_STANDARD.encode("ann:pw"));
    for key in [&*basic, "Bearer ann:pw"] {
        for (request, body, status) in [
            ("GET /cache/a", "", 200),
            ("GET /cache/b", "", 403),
            ("GET /cache/a/about", "", 200),
            ("GET /cache/b/about", "", 403),
            ("PUT /cache/a", r#"{"value": 2}"#, 200),
            ("PUT /cache/b", r#"{"value": 2}"#, 403),
            ("POST /redis", r#"["GET", "a"]"#, 200),
            ("POST /redis", r#"["GET", "b"]"#, 400),
            ("POST /redis", r#"["INCR", "a"]"#, 400),
            ("POST /redis", r#"["ACL", "ACT", "default"]"#, 400),
            ("POST /flush", "", 403),
            ("GET /settings", "", 403),
            ("GET /slow-log", "", 403),
            ("GET /metrics", "", 403),
            ("GET /live", "", 403),
        ] {
            let (found, response) = http_request(port, request, key, body);
            assert_eq!(found, status, "{request} {body}: {response}");
        }
    }
    assert_eq!(http_request(port, "GET /cache/a", "Bearer ann:no", "").0, 401);
    // The same connections to the shards now serve a different user.
    assert_eq!(http_request(port, "GET /cache/b", "Bearer secret", "").0, 200);
    send_command(&mut admin, "ACL SETUSER ann off");
    assert_eq!(http_request(port, "GET /cache/a", &basic, "").0, 401);
}

#[test]
fn rate_limit_applies_in_every_protocol() {
    const MESSAGE: &str = "User 'ann' may send 1 requests a second";
    let (http, memcached) = (free_port(), free_port());
    let ports = [format!("--http-port={http}"), format!("--memcached-port={memcached}")];
    let args = ["--requirepass=secret", &ports[0], &ports[1]];
    let node = Node::start(Topology { shards: 2, driver: "epoll" }, &args);
    let mut admin = connect(&format!("redis://:secret@{}/", node.address()));
    assert!(send_command(&mut admin, "ACL SETUSER ann rate=many").contains("as in rate=1000"));
    assert_eq!(send_command(&mut admin, "ACL SETUSER ann on >pw ~* &* +@all RATE=1/s"), "+OK");
    assert!(send_command(&mut admin, "ACL LIST").contains("+@all rate=1"));

    let mut ann = RawClient::connect(node.address());
    check(&mut ann, &[("AUTH ann pw", "+OK"), ("INCR a", ":1")]);
    let mut memcached_client = RawClient::connect(SocketAddr::from(([127, 0, 0, 1], memcached)));
    check(&mut memcached_client, &[("set x 0 0 6\r\nann pw", "STORED")]);
    for (conn, code) in [(&mut ann, "-LIMITED"), (&mut memcached_client, "SERVER_ERROR LIMITED")] {
        eventually(code, || {
            conn.send(b"get nothing\r\n");
            conn.read_line().starts_with(&format!("{code} {MESSAGE}"))
        });
    }
    for (request, body) in [("GET /cache/a", ""), ("PUT /cache/b", r#"{"value": 2}"#)] {
        eventually(request, || {
            let (status, response) = http_request(http, request, "Bearer ann:pw", body);
            status == 429 && response.contains(MESSAGE)
        });
    }
    let exempt = ["SELECT 0", "MULTI", "DISCARD", "ACL SETUSER ann rate=0"];
    check(&mut ann, &exempt.map(|request| (request, "+OK")));
    check(&mut ann, &[("INCR a", ":2"), ("INCR a", ":3"), ("INCR a", ":4")]);
}

#[test]
fn acl_file_is_saved_and_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users.acl");
    std::fs::write(&file, "user ann on >pw ~a* +@all\n").unwrap();
    let flag = format!("--aclfile={}", file.display());
    let node = Node::start(Topology::DEFAULT, &[&flag]);
    let mut admin = node.connect();
    assert_eq!(send_command(&mut admin, "ACL USERS"), "[\"ann\" \"default\"]");
    assert_eq!(send_command(&mut admin, "ACL SETUSER bob on >pw"), "+OK");
    assert_eq!(send_command(&mut admin, "ACL SAVE"), "+OK");
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains("user bob on #") && !text.contains(">pw"), "{text}");
    std::fs::write(&file, "user ann on >pw ~a* +nope\n").unwrap();
    let rejection = send_command(&mut admin, "ACL LOAD");
    assert!(rejection.contains("line 1: Error in ACL SETUSER modifier '+nope'"), "{rejection}");
    std::fs::write(&file, "user ann on >pw ~a* +@all\n").unwrap();
    assert_eq!(send_command(&mut admin, "ACL LOAD"), "+OK");
    assert_eq!(send_command(&mut admin, "ACL USERS"), "[\"ann\" \"default\"]");
}

#[test]
fn api_key_subcommand_appends_users_to_an_acl_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users.acl");
    // The last line has no trailing newline.
    std::fs::write(&file, "user ann on >pw ~a* +@all").unwrap();
    let new_key = |name| new_api_key(&[name, "--file", file.to_str().unwrap()]);
    let key = new_key("bob").unwrap();
    for taken in ["bob", "ann", "default"] {
        assert!(new_key(taken).unwrap_err().contains("already"), "{taken}");
    }
    new_key("two words").unwrap_err();
    let node = Node::start(Topology::DEFAULT, &[&format!("--aclfile={}", file.display())]);
    let mut bob = connect(&format!("redis://bob:{key}@{}/", node.address()));
    assert_eq!(send_command(&mut bob, "ACL WHOAMI"), "\"bob\"");
    assert_eq!(send_command(&mut node.connect(), "ACL USERS"), "[\"ann\" \"bob\" \"default\"]");
}

#[test]
fn three_nodes_share_their_users() {
    let LocalCluster { parent: mut local, ports } = LocalCluster::start(3, &["--driver=epoll"]);
    let urls: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let mut admins: Vec<_> = urls.iter().map(|url| connect(&format!("redis://{url}/"))).collect();
    assert_eq!(send_command(&mut admins[0], "ACL SETUSER ann on >pw ~a* +@all"), "+OK");
    for (url, admin) in urls.iter().zip(&mut admins) {
        eventually("the node knows ann", || {
            send_command(admin, "ACL USERS") == "[\"ann\" \"default\"]"
        });
        let mut ann = connect(&format!("redis://ann:pw@{url}/"));
        // Some of these keys are on other nodes, which do not check again.
        for key in ["a1", "a2", "a3", "a4", "a5"] {
            assert_eq!(send_command(&mut ann, &format!("SET {key} 1")), "+OK");
        }
        assert_eq!(send_command(&mut ann, "SET b 1"), NO_KEY);
    }
    assert_eq!(send_command(&mut admins[2], "ACL DELUSER ann"), ":1");
    eventually("ann is gone", || send_command(&mut admins[1], "ACL USERS") == "[\"default\"]");
    // A pause applies to the whole cluster, and any node can lift it.
    assert_eq!(send_command(&mut admins[0], "CLIENT PAUSE 600000 WRITE"), "+OK");
    let mut writer = RawClient::connect(urls[1].parse().expect("an address"));
    writer.send(b"SET a1 1\r\n");
    eventually("the write is delayed", || {
        send_command(&mut admins[1], "CLIENT LIST").contains(" flags=b ")
    });
    assert_eq!(send_command(&mut admins[2], "CLIENT UNPAUSE"), "+OK");
    writer.expect(b"+OK\r\n");
    let key = new_api_key(&["grafana", "--connect", &urls[1]]).unwrap();
    for (url, admin) in urls.iter().zip(&mut admins) {
        eventually("the node knows the key", || {
            send_command(admin, "ACL USERS").contains("grafana")
        });
        assert_eq!(
            send_command(&mut connect(&format!("redis://grafana:{key}@{url}/")), "GET a1"),
            "\"1\""
        );
    }
    local.signal(Signal::INT);
    assert_eq!(local.wait_with_output().code, Some(0));
}
