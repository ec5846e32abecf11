//! The `cluster.log` of each earlier format opens. A node that could not read it would discard it and
//! rejoin, so the test asks for the Raft id too.

use velodrome_ring::NodeId;

use super::node::Node;
use super::{free_ports, is_served_by};
use crate::journal;
use crate::raft_log::RaftLog;
use crate::simulation::World;

/// By the commit that wrote it: the file of node ann, which was in a cluster with bob and cem.
const LOGS: [(&str, &[u8]); 6] = [
    ("fad56ff", include_bytes!("../released/logs/fad56ff.bin")),
    ("1398903", include_bytes!("../released/logs/1398903.bin")),
    ("9101214", include_bytes!("../released/logs/9101214.bin")),
    ("7bf77a9", include_bytes!("../released/logs/7bf77a9.bin")),
    ("c433c76", include_bytes!("../released/logs/c433c76.bin")),
    ("7cf02e9", include_bytes!("../released/logs/7cf02e9.bin")),
];

#[test]
fn a_cluster_continues_from_the_raft_log_of_any_earlier_format() {
    for (commit, content) in LOGS {
        let world = World::new();
        let path = world.new_directory();
        let directory = world.directory(&path);
        directory.replace(journal::FILE, content, 0).unwrap();
        let before = RaftLog::read(&directory).unwrap().expect(commit);
        assert_eq!(before.owner().node, NodeId::of_name("ann"), "{commit}");

        let ports = free_ports::<3>(&world);
        let start = |name, port, data_dir| {
            Node::start(&world, name, port, |setup| {
                setup.peers = ports.map(|port| format!("127.0.0.1:{port}")).into();
                setup.data_dir = data_dir;
            })
        };
        let ann = start("ann", ports[0], Some(path));
        let others = [start("bob", ports[1], None), start("cem", ports[2], None)];
        for node in others.iter().chain([&ann]) {
            let cluster = node.wait_cluster(commit, |cluster| is_served_by(cluster, 3));
            assert_eq!(cluster.id, before.owner().cluster, "{commit}");
        }
        let after = RaftLog::read(&directory).unwrap().expect(commit);
        assert!(after.owner() == before.owner() && after.last() > before.last(), "{commit}");
    }
}
