//! Tests `velodrome local` and the subcommands that query a node, and the redis-rs cluster client
//! against the nodes that `local` starts.

use std::process::Output;

use redis::cluster::ClusterClient;
use rustix::process::{Pid, Signal, kill_process};
use velodrome_launcher::{LocalCluster, Node, eventually, info_number};

fn velodrome(args: &[&str]) -> Output {
    velodrome_launcher::binary().args(args).env_clear().output().expect("the binary runs")
}

/// Starts a cluster, and returns the ports of its nodes.
fn start(count: usize, flags: &[&str]) -> (Node, Vec<u16>) {
    let LocalCluster { parent, ports } =
        LocalCluster::start(count, &[&["--driver", "epoll"], flags].concat());
    (parent, ports)
}

fn is_listening(port: u16) -> bool {
    std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
}

#[test]
fn subcommands_query_a_node_that_exits_with_its_parent() {
    let (mut local, ports) = start(1, &[]);
    let address = format!("127.0.0.1:{}", ports[0]);
    let check = |command: &[&str], code: i32, part: &str| {
        let output = velodrome(&[command, &["--connect", &address]].concat());
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("valid UTF-8");
        assert_eq!(output.status.code(), Some(code), "{command:?}: {text}");
        assert!(text.contains(part), "{part} is not in {text}");
    };
    check(&["cluster", "status"], 0, "All keys are served.");
    check(&["cluster", "locate", "a"], 0, "a is in slot 15495.");
    check(&["cluster", "locate", "a", "--json"], 0, "\"slot\":15495");
    check(&["cluster", "leave", "node-1"], 1, "this node is standalone");
    check(&["cluster", "status", "--password-file", "/nonexistent"], 2, "/nonexistent");
    check(&["keys", "--tree"], 0, "There are no keys.");
    let mut client = velodrome_launcher::connect(&format!("redis://{address}/"));
    velodrome_launcher::send_command(&mut client, "MSET user:1 a user:2 b other c");
    check(&["keys", "--tree"], 0, "  user:\n");
    check(&["keys", "--tree", "user:", "--json"], 0, "\"name\": \"2\"");
    check(&["keys", "--big", "--count", "1"], 0, "memory  db  key\n");
    check(&["keys"], 2, "--big|--hot|--tree");
    check(&["top", "--once", "--json"], 0, "\"items\":3,");
    velodrome_launcher::send_command(&mut client, "ACL SETUSER ops on >secret ~* +@all -gauges");
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("password");
    std::fs::write(&file, "secret\n").expect("a file");
    let ops = ["--user", "ops", "--password-file", file.to_str().expect("valid UTF-8")];
    check(&[&["keys", "--tree"], &ops[..]].concat(), 0, "  user:\n");
    check(&[&["top", "--once"], &ops[..]].concat(), 1, "no permissions to run the 'gauges'");
    check(&["keys", "--tree", "--user", "bob", ops[2], ops[3]], 1, "invalid user name or password");
    local.signal(Signal::INT);
    assert_eq!(local.wait_with_output().code, Some(0));
    assert!(!is_listening(ports[0]), "a node outlived its parent");
    let output = velodrome(&["cluster", "--connect", &address, "status"]);
    assert_eq!(output.status.code(), Some(2));

    // The nodes exit even if the parent is killed.
    let (mut local, ports) = start(1, &["--requirepass", "secret"]);
    local.signal(Signal::KILL);
    local.killed_by();
    eventually("the node exits with its parent", || !is_listening(ports[0]));
}

fn kill(port: u16) {
    let mut client = velodrome_launcher::connect(&format!("redis://127.0.0.1:{port}/"));
    let pid = Pid::from_raw(info_number(&mut client, "process_id") as i32).expect("a process");
    kill_process(pid, Signal::KILL).expect("the node runs");
}

#[test]
fn nodes_get_their_own_data_directories_and_restart_on_request() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut local, ports) =
        start(3, &["--data-dir", dir.path().to_str().expect("valid UTF-8"), "--appendonly"]);
    assert!((1..=3).all(|number| dir.path().join(format!("node-{number}")).is_dir()));
    let pid = |port: u16| {
        let mut client = velodrome_launcher::connect(&format!("redis://127.0.0.1:{port}/"));
        info_number(&mut client, "process_id")
    };
    local.wait_for_log(&format!("node-1 is {}", pid(ports[0])));
    let survivor = format!("--connect=127.0.0.1:{}", ports[1]);
    kill(ports[0]);
    eventually("the status names the dead node", || {
        let status = velodrome(&["cluster", "status", &survivor]).stdout;
        String::from_utf8_lossy(&status)
            .contains("Node node-1 is down, so its keys lack a replica.")
    });
    local.signal(Signal::USR1);
    eventually("the node is in sync again", || {
        velodrome(&["cluster", "restart-check", &survivor]).status.success()
    });
    let restarted = format!("node-1 restarted as process {}.", pid(ports[0]));
    local.signal(Signal::INT);
    let messages = local.wait_with_output().stderr;
    assert!(messages.contains("kill -USR1") && messages.contains(&restarted), "{messages}");
}

#[test]
fn last_of_three_nodes_reports_failure_serves_reads_and_recovers() {
    let (mut local, ports) = start(3, &[]);
    let mut client = velodrome_launcher::connect(&format!("redis://127.0.0.1:{}/", ports[0]));
    let keys = || (0..20).map(|number| format!("k{number}"));
    keys().for_each(|key| {
        assert_eq!(velodrome_launcher::send_command(&mut client, &format!("SET {key} 1")), "+OK")
    });
    // A write needs only two of three replicas, and the survivor may be the third.
    eventually("all replicas have the writes", || {
        velodrome_launcher::send_command(&mut client, "WAIT 2 1000") == ":2"
    });
    let moved = ports.iter().filter(|port| {
        let mut client =
            velodrome_launcher::connect(&format!("redis://127.0.0.1:{}/", *port + 10_000));
        velodrome_launcher::send_command(&mut client, "MGET {a}1 {a}2").starts_with("-MOVED 15495 ")
    });
    assert_eq!(moved.count(), 2, "only one node has both keys");

    ports[1..].iter().for_each(|port| kill(*port));
    eventually("the others count as down", || info_number(&mut client, "cluster_nodes_down") == 2);
    let mut cluster_client =
        velodrome_launcher::connect(&format!("redis://127.0.0.1:{}/", ports[0] + 10_000));
    assert!(
        velodrome_launcher::send_command(&mut cluster_client, "CLUSTER INFO")
            .contains("cluster_state:fail")
    );
    let mut read_all = |first: &str| {
        assert_eq!(velodrome_launcher::send_command(&mut client, first), "+OK");
        keys().for_each(|key| {
            assert_eq!(
                velodrome_launcher::send_command(&mut client, &format!("GET {key}")),
                "\"1\""
            )
        });
    };
    read_all("READONLY");
    read_all("CLIENT CONSISTENCY ONE");

    for name in ["node-2", "node-3"] {
        let address = format!("127.0.0.1:{}", ports[0]);
        let output = velodrome(&["cluster", "forget", name, "--connect", &address]);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
    }
    assert_eq!(velodrome_launcher::send_command(&mut client, "CLIENT CONSISTENCY DEFAULT"), "+OK");
    eventually("the last node accepts writes", || {
        keys().all(|key| {
            velodrome_launcher::send_command(&mut client, &format!("SET {key} 2")) == "+OK"
        })
    });
    local.signal(Signal::INT);
    assert_eq!(local.wait_with_output().code, Some(0));
}

#[test]
fn a_cluster_client_works_while_a_node_dies() {
    let (mut local, ports) = start(3, &["--primaries=spread"]);
    let urls = ports.iter().map(|port| format!("redis://127.0.0.1:{port}/"));
    let client = ClusterClient::builder(urls).max_retry_wait(200).build().expect("addresses");
    // The blocking client of redis-rs does not refresh its slot map when a node dies, so each round
    // opens a new connection.
    let work = |round: usize| -> redis::RedisResult<()> {
        let mut cluster = client.get_connection()?;
        for i in 0..500 {
            let key = format!("k{i}");
            redis::cmd("SET").arg(&key).arg(round).query::<()>(&mut cluster)?;
            let found: usize = redis::cmd("GET").arg(&key).query(&mut cluster)?;
            assert_eq!(found, round, "{key}");
        }
        Ok(())
    };
    work(1).expect("all nodes are there");
    let info = velodrome(&["cluster", "--connect", &format!("127.0.0.1:{}", ports[0]), "status"]);
    assert_eq!(String::from_utf8_lossy(&info.stdout).matches(" up ").count(), 3);
    kill(ports[1]);
    let doctor = || {
        let output = velodrome(&["doctor", "--connect", &format!("127.0.0.1:{}", ports[0])]);
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    eventually("the doctor sees that a node is down", || {
        let (code, text) = doctor();
        code == Some(1) && text.contains("Down: node-2.")
    });
    let mut first = velodrome_launcher::connect(&format!("redis://127.0.0.1:{}/", ports[0]));
    let stats = velodrome_launcher::send_command(&mut first, "CLUSTER STATS");
    assert_eq!(stats.matches("uptimeMs").count(), 2, "{stats}");
    eventually("the client works again", || {
        work(2).inspect_err(|error| println!("{error}")).is_ok()
    });
    local.signal(Signal::INT);
    assert_eq!(local.wait_with_output().code, Some(0));
}
