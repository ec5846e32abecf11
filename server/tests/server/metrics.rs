//! Tests the node's metrics: command latency, per-client activity and the hit-ratio curve.

use velodrome_launcher::raw::RawClient;
use velodrome_launcher::{
    Node, Topology, binary, eventually, info, info_number, on_every_topology, send_command,
};

on_every_topology! {
    latency_metrics_include_queue_time,
    latency_includes_a_pause_but_no_wait_that_the_client_has_asked_for,
    doctor_names_refused_writes_and_a_hot_key_with_its_client,
    info_is_current_after_each_command,
    client_cost_reports_where_commands_ran,
    busy_client_is_identified_and_throttled,
    advised_memory_achieves_the_predicted_hit_ratio,
}

/// The reply of `CLIENT COST GET`: for each core, its index, queue time and execution time.
fn costs(connection: &mut redis::Connection) -> Vec<(usize, f64, f64)> {
    let parts: Vec<(String, usize, f64, f64)> =
        redis::cmd("CLIENT").arg("COST").arg("GET").query(connection).expect("costs");
    parts
        .into_iter()
        .map(|(_, core, queued_us, executed_us)| (core, queued_us, executed_us))
        .collect()
}

fn latency_metrics_include_queue_time(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut client = node.connect();
    (0..100).for_each(|key| assert_eq!(send_command(&mut client, &format!("SET {key} x")), "+OK"));
    let fields = info(&mut client, "latencystats");
    assert!(fields["latency_percentiles_usec_set"].starts_with("p50="), "{fields:?}");
    assert!(fields["total_latency_percentiles_usec_set"].contains(",p99.9="), "{fields:?}");
}

fn latency_includes_a_pause_but_no_wait_that_the_client_has_asked_for(topology: Topology) {
    let node = Node::start(topology, &[]);
    let (mut admin, mut client) = (node.connect(), RawClient::connect(node.address()));
    let mut total_us = |command: &str| {
        let (name, mut us) = (format!("total_latency_percentiles_usec_{command}"), None);
        eventually("it is measured", || {
            us = info(&mut admin, "latencystats").remove(&name);
            us.is_some()
        });
        us.and_then(|it| it.rsplit('=').next()?.parse::<f64>().ok()).expect("a percentile")
    };
    client.send(b"CLIENT PAUSE 400 WRITE\r\nSET a 1\r\n");
    client.expect(b"+OK\r\n+OK\r\n");
    assert!(total_us("set") > 300_000.0);
    // A host that stalls may spoil one attempt.
    eventually("the command behind a blocked one is fast", || {
        client.send(b"CONFIG RESETSTAT\r\nBLPOP jobs 0.3\r\nSTRLEN a\r\n");
        client.expect(b"+OK\r\n*-1\r\n:1\r\n");
        total_us("strlen") < 150_000.0
    });
    let fields = info(&mut admin, "latencystats");
    assert!(!fields.contains_key("total_latency_percentiles_usec_blpop"), "{fields:?}");
}

fn doctor_names_refused_writes_and_a_hot_key_with_its_client(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut client = node.connect();
    let doctor = || {
        let args = ["doctor", "--json", "--connect", &node.address().to_string()];
        String::from_utf8(binary().args(args).output().expect("it runs").stdout).expect("JSON")
    };
    assert_eq!(send_command(&mut client, "CLIENT SETNAME crawler"), "+OK");
    let mut reads = redis::pipe();
    (0..10_000).for_each(|_| _ = reads.cmd("GET").arg("front-page"));
    eventually("the key and its client are named", || {
        reads.exec(&mut client).expect("replies");
        let report = doctor();
        report.contains("'front-page' in database 0 is hot") && report.contains("(crawler)")
    });
    assert_eq!(send_command(&mut client, "CONFIG SET min-replicas-to-write 1000"), "+OK");
    eventually("the setting is named", || doctor().contains("min-replicas-to-write is 1000"));
}

fn info_is_current_after_each_command(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut clients = [node.connect(), node.connect()];
    for round in 1..=60 {
        let (writer, key) = (&mut clients[round % 2], format!("key:{round}"));
        assert_eq!(send_command(writer, &format!("SET {key} x")), "+OK");
        assert!(send_command(writer, &format!("INCR {key}")).starts_with('-'));
        // The second reading finds the other shards idle.
        for _ in 0..2 {
            let fields = info(&mut clients[0], "all");
            assert!(fields["db0"].starts_with(&format!("keys={round},")), "{fields:?}");
            assert_eq!(fields["errorstat_ERR"], format!("count={round}"));
            assert_eq!(fields["connected_clients"], "2");
        }
    }
}

fn client_cost_reports_where_commands_ran(topology: Topology) {
    let node = Node::start(topology, &[]);
    let mut client = node.connect();
    assert_eq!(send_command(&mut client, "SET a 1"), "+OK");
    assert_eq!(costs(&mut client), []);
    assert_eq!(send_command(&mut client, "CLIENT COST ON"), "+OK");
    let mut cores = std::collections::BTreeSet::new();
    for key in 0..50 {
        assert_eq!(send_command(&mut client, &format!("SET {key} x")), "+OK");
        let ran = costs(&mut client);
        let [(core, queued_us, executed_us)] = ran[..] else { panic!("it ran on {ran:?}") };
        assert!(queued_us >= 0.0 && executed_us > 0.0);
        cores.insert(core);
    }
    assert_eq!(cores.len(), topology.shards);
    // Keys on both cores are read on both.
    let keys: Vec<String> = (0..50).map(|key| key.to_string()).collect();
    send_command(&mut client, &format!("MGET {}", keys.join(" ")));
    assert_eq!(costs(&mut client).len(), topology.shards);
    assert_eq!(send_command(&mut client, "CLIENT COST OFF"), "+OK");
    send_command(&mut client, "GET 1");
    eventually("nothing is recorded any more", || costs(&mut client).is_empty());
}

fn busy_client_is_identified_and_throttled(topology: Topology) {
    let node = Node::start(topology, &[]);
    let (mut admin, mut busy) = (node.connect(), node.connect());
    let id: u64 = redis::cmd("CLIENT").arg("ID").query(&mut busy).expect("an id");
    eventually("the client stands out", || {
        (0..50).for_each(|_| _ = send_command(&mut busy, "GET a,b=c"));
        let line = send_command(&mut admin, &format!("CLIENT LIST ID {id}"));
        let has_all = [" top-cmds=get:", " top-keys=a%2Cb%3Dc:100 "].map(|it| line.contains(it));
        has_all == [true; 2] && !line.contains("per-s=0 ")
    });
    assert_eq!(send_command(&mut admin, &format!("CLIENT THROTTLE {id} 1")), ":1");
    assert_eq!(send_command(&mut admin, "CLIENT THROTTLE 999999 1"), ":0");
    busy.send_packed_command(&b"INCR n\r\n".repeat(500)).expect("the node reads");
    let mut next = || busy.recv_response().expect("a reply");
    assert_eq!([next(), next()], [1, 2].map(redis::Value::Int));
    let done: u64 = redis::cmd("GET").arg("n").query(&mut admin).expect("a number");
    assert!(done < 100, "{done}");
    assert_eq!(send_command(&mut admin, &format!("CLIENT THROTTLE {id} 0")), ":1");
    (3..=500).for_each(|count| assert_eq!(next(), redis::Value::Int(count)));
}

fn advised_memory_achieves_the_predicted_hit_ratio(topology: Topology) {
    // With the segment size of a large node, a shard could be left with one segment, too little to
    // extrapolate the curve this far.
    let node = Node::start(topology, &["--max-memory=64mb"]);
    let mut client = node.connect();
    // Two passes over 30 MB, of which only the second is measured.
    let mut hits_with = |limit: u64| {
        assert_eq!(send_command(&mut client, &format!("CONFIG SET maxmemory {limit}")), "+OK");
        for first in (0..30_000).step_by(500) {
            if first == 15_000 {
                send_command(&mut client, "CONFIG RESETSTAT");
            }
            let mut pipe = redis::pipe();
            for key in (first..first + 500).map(|number| format!("page:{}", number % 15_000)) {
                pipe.cmd("GET").arg(&key).cmd("SET").arg(&key).arg(&[7_u8; 2000][..]);
            }
            pipe.exec(&mut client).expect("replies");
        }
        info_number(&mut client, "keyspace_hits")
    };
    assert!(hits_with(16 << 20) < 1500);
    let args = ["top", "--sizes", "--json", "--connect", &node.address().to_string()];
    let output = binary().args(args).output().expect("the process runs");
    let sizes: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let advised = sizes["goals"][2]["bytes"].as_u64().expect("a size for 99 %");
    assert!((28 << 20..=44 << 20).contains(&advised), "{sizes}");
    assert_eq!(sizes["prefixes"][0]["prefix"], "page:");
    // The sampled estimate may be off by a few percent, and this cyclic workload hits either always
    // or never.
    assert!(hits_with(advised + advised / 4) > 14_850);
}
