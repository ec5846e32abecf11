//! Nodes that are removed, share a name or lose their leader.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, Primaries};

use super::{Node, free_ports, is_fully_replicated, is_served_by, three_nodes};
use crate::message::HAS_LEFT;
use crate::platform::{Platform, System};
use crate::simulation::{DEADLINE, World};
use crate::{Operation, default_name};

impl Node {
    fn wait_for_refusal(&self) {
        let is_refused = || self.local.waits_for().is_some_and(|it| it.contains(HAS_LEFT));
        self.wait("refusal", |observed| {
            assert!(observed.cluster.is_none(), "it serves");
            is_refused().then_some(())
        });
    }
}

/// A node that has only itself in `--peers`.
fn first_node(world: &World, port: u16, directory: Option<&Path>) -> Node {
    Node::start(world, "a", port, |setup| {
        setup.peers = vec![setup.info.peer_address.clone()];
        setup.data_dir = directory.map(Path::to_owned);
        setup.primaries = Primaries::Together;
    })
}

/// The nodes that a cluster grows by. Returns once all three vote.
fn join_two(world: &World, first: &Node) -> [Node; 2] {
    let others =
        ["b", "c"].map(|it| Node::start(world, it, 0, |it| it.join = vec![first.address()]));
    for node in others.iter().chain([first]) {
        node.wait_cluster("three replicas", |cluster| is_fully_replicated(cluster, 3));
        node.wait("three voters", |_| {
            (node.local.context()?.machine.voters().len() == 3).then_some(())
        });
    }
    others
}

fn leave(name: &str) -> Operation {
    Operation::Leave { node: name.to_owned(), dry_run: false }
}

#[test]
fn a_first_node_without_a_directory_stays_out_after_leaving() {
    let world = World::new();
    let [port] = free_ports(&world);
    let first = first_node(&world, port, None);
    let [second, _third] = join_two(&world, &first);
    second.insist(&leave("a"));
    first.wait("end", |observed| observed.exit.clone()?.ok());
    let id = second.wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2)).id;
    drop(first);
    let first = first_node(&world, port, None);
    first.wait_for_refusal();
    second.insist(&Operation::Stay { node: "a".to_owned() });
    assert_eq!(first.wait_cluster("return", |cluster| is_served_by(cluster, 3)).id, id);
}

#[test]
fn a_first_node_that_was_removed_while_down_founds_no_cluster() {
    let world = World::new();
    for is_forgotten in [true, false] {
        let ([port], directory) = (free_ports(&world), world.new_directory());
        let first = first_node(&world, port, Some(&directory));
        let [second, _third] = join_two(&world, &first);
        drop(first);
        second.wait_cluster("failure", |cluster| cluster.nodes[&NodeId::of_name("a")].is_down);
        second.insist(&match is_forgotten {
            true => Operation::Forget { node: "a".to_owned() },
            false => leave("a"),
        });
        let id = second.wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2)).id;
        let first = first_node(&world, port, Some(&directory));
        match is_forgotten {
            true => assert_eq!(first.wait_cluster("return", |_| true).id, id),
            false => first.wait_for_refusal(),
        }
    }
}

#[test]
fn an_operation_outlasts_the_crash_of_the_leader() {
    let world = World::new();
    let mut nodes = three_nodes(&world);
    let at = nodes.iter().position(Node::is_leader).expect("a leader");
    let dead = nodes.remove(at).name.clone();
    nodes[0].operate(leave(&dead)).expect("it waits for the election");
    nodes[0].wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2));
}

#[test]
fn a_leave_is_refused_just_after_the_crash_of_another_node() {
    let world = World::new();
    let mut nodes = three_nodes(&world);
    let leader = nodes[0].wait("leader", |_| nodes[0].local.context()?.raft.leader()).1.node;
    let follower = nodes.iter().position(|it| it.shards.node != leader).expect("there are two");
    world.run_for(Duration::from_secs(1));
    let dead = nodes.remove(follower).name.clone();
    let reason = nodes[0].operate(leave(&nodes[1].name)).unwrap_err();
    assert!(reason.contains(&format!("node {dead} is down")), "{reason}");
}

#[test]
fn a_survivor_that_gossip_suspects_is_not_shown_as_down() {
    let world = World::new();
    let mut nodes = three_nodes(&world);
    let fourth = Node::start(&world, "d", 0, |setup| setup.join = vec![nodes[0].address()]);
    for node in [&nodes[0], &fourth] {
        node.wait_cluster("four nodes", |it| it.nodes.len() == 4 && it.is_served());
    }
    nodes.truncate(1);
    let local = &nodes[0].local;
    let context = local.context().expect("a member");
    let [b, c, d] = ["b", "c", "d"].map(NodeId::of_name);
    nodes[0].wait("exactly two unreachable nodes", |_| {
        [b, c, d].into_iter().for_each(|node| local.set_suspect(node, true));
        (local.unreachable_nodes(&context) == [b, c].into()).then_some(())
    });
}

#[test]
fn an_empty_node_gives_way_to_a_namesake_with_data() {
    let world = World::new();
    let ports = free_ports::<3>(&world);
    let directories = [(); 4].map(|()| world.new_directory());
    let system: Arc<dyn Platform> = Arc::new(System);
    let name =
        |at: usize| default_name(&system, None, &[Ipv4Addr::LOCALHOST.into()], ports[at], &[]);
    let names = [0, 1, 2].map(|at| name(at).expect("it has an address"));
    let start = |name: &str, at: usize, directory: usize| {
        Node::start(&world, name, ports[at], |setup| {
            setup.peers = ports.map(|port| format!("127.0.0.1:{port}")).into();
            setup.data_dir = Some(directories[directory].clone());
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

#[test]
fn a_node_that_is_forgotten_before_its_first_entry_joins_again() {
    let world = World::new();
    let nodes = three_nodes(&world);
    let leader = nodes.iter().find(|it| it.is_leader()).expect("a leader");
    let other = nodes.iter().find(|it| !it.is_leader()).expect("a follower");
    let port = world.free_port();
    // The admission comes through the follower, and the entries would come from the leader.
    nodes.iter().filter(|it| it.port != other.port).for_each(|it| world.cut(it.port, port));
    let late = Node::start(&world, "d", port, |setup| setup.join = vec![other.address()]);
    while late.local.member().is_none() {
        assert!(world.now() < DEADLINE, "it is not admitted");
        world.run_for(Duration::from_millis(1));
    }
    world.cut(other.port, port);
    let (local, forget) = (leader.local.clone(), Change::Forget(late.shards.node));
    leader.run(async move { local.commit(forget).await }).expect("there is a quorum");
    world.run_for(Duration::from_secs(2));
    assert_eq!(late.context().raft_log.last(), None);
    world.heal_network();
    late.wait_cluster("cluster of four", |cluster| is_served_by(cluster, 4));
}
