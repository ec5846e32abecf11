//! Nodes that are removed, share a name or lose their leader.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Instant;

use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Cluster, Primaries};

use super::{DEADLINE, Node, free_ports, is_fully_replicated, is_served_by, three_nodes};
use crate::local::{LocalNode, lock};
use crate::message::HAS_LEFT;
use crate::{Operation, default_name};

impl Node {
    fn local(&self) -> &LocalNode {
        &self.control.as_ref().expect("it runs").local
    }

    /// Repeats an operation that fails until the cluster has noticed something.
    fn insist(&self, operation: impl Fn() -> Operation) {
        let since = Instant::now();
        while let Err(reason) = self.operate(operation()) {
            assert!(since.elapsed() < DEADLINE, "{reason}");
        }
    }

    fn wait_for_refusal(&self) {
        let is_refused =
            || lock(&self.local().waits_for).as_ref().is_some_and(|it| it.contains(HAS_LEFT));
        self.wait("refusal", |observed| {
            assert!(observed.cluster.is_none(), "it serves");
            is_refused().then_some(())
        });
    }
}

/// A node that has only itself in `--peers`.
fn first_node(port: u16, directory: Option<&Path>) -> Node {
    Node::start("a", port, |setup| {
        setup.peers = vec![setup.info.peer_address.clone()];
        setup.data_dir = directory.map(Path::to_owned);
        setup.primaries = Primaries::Together;
    })
}

/// The nodes that a cluster grows by. Returns once all three vote.
fn join_two(first: &Node) -> [Node; 2] {
    let others = ["b", "c"].map(|it| Node::start(it, 0, |it| it.join = vec![first.address()]));
    for node in others.iter().chain([first]) {
        node.wait_cluster("three replicas", |cluster| is_fully_replicated(cluster, 3));
        node.wait("three voters", |_| {
            (node.local().context()?.machine.voters().len() == 3).then_some(())
        });
    }
    others
}

fn leave(name: &str) -> Operation {
    Operation::Leave { node: name.to_owned(), dry_run: false }
}

#[test]
fn a_first_node_without_a_directory_stays_out_after_leaving() {
    let [port] = free_ports();
    let first = first_node(port, None);
    let [second, _third] = join_two(&first);
    second.insist(|| leave("a"));
    first.wait("end", |observed| observed.exit.clone()?.ok());
    let id = second.wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2)).id;
    drop(first);
    let mut first = first_node(port, None);
    // On a stalled machine the call comes late. The node then stops, and its supervisor restarts it.
    let is_decided = |node: &Node| {
        node.wait("call", |observed| {
            let is_waiting = lock(&node.local().waits_for).is_some();
            (is_waiting || observed.exit.is_some()).then_some(is_waiting)
        })
    };
    if !is_decided(&first) {
        drop(first);
        first = first_node(port, None);
    }
    first.wait_for_refusal();
    second.insist(|| Operation::Stay { node: "a".to_owned() });
    assert_eq!(first.wait_cluster("return", |cluster| is_served_by(cluster, 3)).id, id);
}

#[test]
fn a_first_node_that_was_removed_while_down_founds_no_cluster() {
    for is_forgotten in [true, false] {
        let ([port], directory) = (free_ports(), tempfile::tempdir().unwrap());
        let first = first_node(port, Some(directory.path()));
        let [second, _third] = join_two(&first);
        drop(first);
        second.wait_cluster("failure", |cluster| cluster.nodes[&NodeId::of_name("a")].is_down);
        second.insist(|| match is_forgotten {
            true => Operation::Forget { node: "a".to_owned() },
            false => leave("a"),
        });
        let id = second.wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2)).id;
        let first = first_node(port, Some(directory.path()));
        match is_forgotten {
            true => assert_eq!(first.wait_cluster("return", |_| true).id, id),
            false => first.wait_for_refusal(),
        }
    }
}

#[test]
fn an_operation_outlasts_the_crash_of_the_leader() {
    let mut nodes = three_nodes();
    let leads = |node: &Node| {
        let context = node.local().context().expect("a member");
        context.leader().is_some_and(|(raft_id, _)| raft_id == context.raft_id)
    };
    let at = nodes[0].wait("leader", |_| nodes.iter().position(leads));
    let dead = nodes.remove(at).name.clone();
    let since = Instant::now();
    // It fails only after trying for longer than an election normally takes.
    if let Err(reason) = nodes[0].operate(leave(&dead)) {
        assert!(since.elapsed().as_secs() >= 4, "{reason}");
        return;
    }
    nodes[0].wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2));
}

#[test]
fn a_leave_is_refused_just_after_the_crash_of_another_node() {
    let mut nodes = three_nodes();
    let leader = nodes[0].wait("leader", |_| nodes[0].local().context()?.leader()).1.node;
    let follower = nodes.iter().position(|it| it.shards.node != leader).expect("there are two");
    nodes[0].wait("vitals", |_| {
        let has_own = |it: &Node| lock(&it.local().vitals).has_reported(it.shards.node, DEADLINE);
        nodes.iter().all(has_own).then_some(())
    });
    let dead = nodes.remove(follower).name.clone();
    let since = Instant::now();
    match nodes[0].operate(leave(&nodes[1].name)) {
        Err(reason) if reason.contains(&format!("node {dead} is down")) => {}
        // A stalled machine may take longer to notice the crash than the operation waits.
        outcome => assert!(since.elapsed().as_secs() >= 3, "{outcome:?}"),
    }
}

#[test]
fn a_survivor_that_gossip_suspects_is_not_shown_as_down() {
    let mut nodes = three_nodes();
    let fourth = Node::start("d", 0, |setup| setup.join = vec![nodes[0].address()]);
    for node in [&nodes[0], &fourth] {
        node.wait_cluster("four nodes", |it| it.nodes.len() == 4 && it.is_served());
    }
    nodes.truncate(1);
    let local = nodes[0].local();
    let context = local.context().expect("a member");
    let [b, c, d] = ["b", "c", "d"].map(NodeId::of_name);
    nodes[0].wait("exactly two unreachable nodes", |_| {
        [b, c, d].into_iter().for_each(|node| local.set_suspect(node, true));
        (local.unreachable_nodes(&context) == [b, c].into()).then_some(())
    });
}

#[test]
fn an_empty_node_gives_way_to_a_namesake_with_data() {
    let ports = free_ports::<3>();
    let directories = [(); 4].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let name = |at: usize| default_name(None, &[Ipv4Addr::LOCALHOST.into()], ports[at], &[]);
    let names = [0, 1, 2].map(|at| name(at).expect("it has an address"));
    let start = |name: &str, at: usize, directory: usize| {
        Node::start(name, ports[at], |setup| {
            setup.peers = ports.map(|port| format!("127.0.0.1:{port}")).into();
            setup.data_dir = Some(directories[directory].path().to_owned());
            (setup.is_name_derived, setup.primaries) = (true, Primaries::Together);
        })
    };
    let is_whole = |cluster: &Cluster| is_served_by(cluster, 3) && is_fully_replicated(cluster, 3);
    let nodes = [0, 1, 2].map(|at| start(&names[at], at, at));
    let [id, ..] = nodes.each_ref().map(|node| node.wait_cluster("whole cluster", is_whole).id);
    drop(nodes);

    // The last directory is lost, and the nodes of the others get the next address.
    let empty = start(&names[0], 0, 3);
    let moved = [0, 1].map(|at| start(&names[at], at + 1, at));
    assert_eq!(empty.wait("next name", |observed| observed.next_name.clone()), names[2]);
    drop(empty);
    let renamed = start(&names[2], 0, 3);
    for node in moved.iter().chain([&renamed]) {
        assert_eq!(node.wait_cluster("whole cluster again", is_whole).id, id);
    }
}
