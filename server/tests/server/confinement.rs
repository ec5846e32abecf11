//! A user who is confined to a database must not learn the key names of others.

use redis::Connection;
use velodrome_launcher::raw::RawClient;
use velodrome_launcher::{
    LocalCluster, Node, Topology, connect, eventually, on_every_topology, send_command,
};

use crate::http::HttpNode;

on_every_topology! {
    names_stay_hidden_on_a_standalone_node,
}

const USER: &str = "ACL SETUSER shop on >pw db=0 ~* &* +@all";
/// Writes in every way. The keys have one slot, so that their notifications keep their order.
const WRITES: [&str; 10] = [
    "SELECT 2",
    "SET {k}secret 1",
    "EVAL redis.call('SET',KEYS[1],1) 1 {k}secret-of-a-script",
    "SELECT 0",
    "MULTI",
    "SELECT 2",
    "SET {k}secret-of-a-transaction 1",
    "SELECT 0",
    "SET {k}own 1",
    "EXEC",
];

/// Reads the lines up to the first that ends with `end`.
fn read_until(conn: &mut RawClient, end: &str) -> String {
    let mut text = String::new();
    for _ in 0..1000 {
        text += &conn.read_line();
        if text.ends_with(end) {
            return text;
        }
    }
    panic!("no {end} in {text}");
}

/// Logs in as the confined user, and sends these inline commands.
fn listen(address: &str, requests: &str) -> (RawClient, String) {
    let mut conn = RawClient::connect(address.parse().expect("an address"));
    conn.send(format!("AUTH shop pw\r\n{requests}\r\nPING ready\r\n").as_bytes());
    let replies = read_until(&mut conn, "ready");
    assert!(!replies.contains("-ERR") && !replies.contains("-NOPERM"), "{replies}");
    (conn, replies)
}

fn assert_names_are_hidden(address: &str, admin: &mut Connection) {
    let (target, replies) = listen(address, "CLIENT ID\r\nSUBSCRIBE __redis__:invalidate");
    let id = replies.split([':', '*']).nth(1).expect("an id");
    let _tracker = listen(address, &format!("CLIENT TRACKING ON BCAST REDIRECT {id}"));
    let others = [
        "HELLO 3\r\nCLIENT TRACKING ON BCAST",
        "HELLO 3\r\nCLIENT TRACKING ON BCAST NOLOOP PREFIX {k}",
        "PSUBSCRIBE __keyspace@*",
        "PSUBSCRIBE __keyevent@*",
    ];
    let listeners = others.map(|requests| listen(address, requests).0);
    let mut owner = RawClient::connect(address.parse().expect("an address"));
    owner.send(b"SUBSCRIBE __keyspace@2__:{k}secret\r\n");
    read_until(&mut owner, ":1");
    for request in WRITES.into_iter().chain(["SET {k}last 1"]) {
        assert!(!send_command(admin, request).starts_with('-'), "{request}");
    }
    read_until(&mut owner, "set");
    for mut listener in listeners.into_iter().chain([target]) {
        let mut heard = read_until(&mut listener, "{k}last");
        // One invalidation may have several keys, in any order.
        listener.send(b"PING done\r\n");
        heard += &read_until(&mut listener, "done");
        assert!(heard.contains("{k}own") && !heard.contains("secret"), "{heard}");
    }
    let mut shop = connect(&format!("redis://shop:pw@{address}/"));
    assert_eq!(send_command(&mut shop, "PUBSUB CHANNELS __key*"), "[]");
    assert!(send_command(admin, "PUBSUB CHANNELS __key*").contains("secret"));
    for request in [
        "HOTKEYS",
        "HOTKEYS GET",
        "HOTKEYS TRANSACTIONS",
        "BIGKEYS",
        "QUEUES",
        "SLOWLOG GET",
        "COMMANDLOG GET 1 SLOW",
        "ACL LOG",
        "MONITOR",
        "SYNC",
        "EXPORT BEGIN 1",
    ] {
        assert!(send_command(&mut shop, request).starts_with("-NOPERM"), "{request}");
    }
}

fn names_stay_hidden_on_a_standalone_node(topology: Topology) {
    let node = Node::start(topology, &["--notify-keyspace-events=KEA"]);
    let mut admin = node.connect();
    assert_eq!(send_command(&mut admin, USER), "+OK");
    assert_names_are_hidden(&node.address().to_string(), &mut admin);
}

#[test]
fn names_stay_hidden_through_each_node_of_a_cluster() {
    let cluster = LocalCluster::start(3, &["--driver=epoll", "--notify-keyspace-events=KEA"]);
    let mut admin = cluster.connect(1);
    assert_eq!(send_command(&mut admin, USER), "+OK");
    for port in &cluster.ports {
        assert_names_are_hidden(&format!("127.0.0.1:{port}"), &mut admin);
    }
}

#[test]
fn a_monitor_ends_when_its_user_is_confined() {
    let node = Node::start(Topology::DEFAULT, &[]);
    let mut admin = node.connect();
    assert_eq!(send_command(&mut admin, "ACL SETUSER shop on >pw ~* +@all"), "+OK");
    let (mut monitor, _) = listen(&node.address().to_string(), "MONITOR");
    assert_eq!(send_command(&mut admin, "ACL SETUSER shop db=0"), "+OK");
    monitor.wait_for_close();
}

#[test]
fn reports_have_only_the_keys_of_the_users_databases() {
    let http = HttpNode::start(&[]);
    let mut admin = http.node.connect();
    assert_eq!(send_command(&mut admin, USER), "+OK");
    let mut shop = connect(&format!("redis://shop:pw@{}/", http.node.address()));
    let mut other = connect(&format!("redis://{}/2", http.node.address()));
    let mut use_keys = || {
        for (conn, key) in [(&mut admin, "own-jobs"), (&mut other, "secret-jobs")] {
            let mut pipeline = redis::pipe();
            (0..500).for_each(|_| _ = pipeline.rpush(key, "x".repeat(100)).ignore());
            pipeline.cmd("BLPOP").arg(key).arg(1).exec(conn).expect("the commands succeed");
        }
    };
    let as_shop = |path| http.request_with("GET", path, &["Authorization: Bearer shop:pw"], "");
    for path in ["/metrics", "/metrics/json", "/hot-keys", "/big-keys", "/queues"] {
        eventually(path, || {
            use_keys();
            let confined = as_shop(path).body;
            assert!(!confined.contains("secret"), "{path}: {confined}");
            confined.contains("own-jobs") && http.request("GET", path, "").body.contains("secret")
        });
    }
    eventually("the clients have top keys", || {
        use_keys();
        let confined = as_shop("/clients").body + &send_command(&mut shop, "CLIENT LIST");
        assert!(confined.contains("top-keys= ") && !confined.contains("secret"), "{confined}");
        http.request("GET", "/clients", "").body.contains("secret")
    });
    for path in ["/slow-log", "/slow-log?cluster=true", "/memory/sizes", "/save", "/load"] {
        assert_eq!(as_shop(path).status, 403, "{path}");
    }
}
