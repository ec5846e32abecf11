//! Scripted tests of control planes, in the simulation. A failing one prints its `VELODROME_SEED`. The
//! server has the tests of whole nodes, with keys and random faults.

mod membership;
mod node;
mod shards;
mod stored_logs;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use velodrome_acl::users::{Edit, LatestUsers};
use velodrome_config::ClusterSecrets;
use velodrome_ids::GroupId;
use velodrome_protocol::resp::SimpleReply;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, Group, NodeState, Primaries};
use velodrome_ring::indexes::{INDEX_EXISTS, IndexEdit};
use velodrome_ring::programs::{Before, ProgramEdit};
use velodrome_ring::settings::{Settings, Values};
use velodrome_ring::vitals::Sickness;

use self::node::Node;
use self::shards::Observed;
use crate::handshake::Purpose;
use crate::local::lock;
use crate::message::Response;
use crate::peer::authenticate;
use crate::raft::types::{Rpc, Vote, VoteRequest};
use crate::simulation::{DEADLINE, World};
use crate::state_machine::StateMachine;
use crate::{ControlRequest, Operation, port, raft, relay};

fn free_ports<const N: usize>(world: &World) -> [u16; N] {
    std::array::from_fn(|_| world.free_port())
}

fn is_served_by(cluster: &Cluster, nodes: usize) -> bool {
    cluster.nodes.len() == nodes && cluster.is_served()
}

#[test]
fn second_node_joins_a_single_node_cluster() {
    let world = World::new();
    let first = Node::start(&world, "a", 0, |_| {});
    first.wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let second = Node::start(&world, "b", 0, |setup| setup.join = vec![first.address()]);
    let observed = second.wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2));
    let same = first.wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2));
    assert_eq!(observed.id, same.id);
}

/// If a node was marked down under another leader, only it can mark itself up once it leads.
#[test]
fn leader_marks_itself_up() {
    let world = World::new();
    let node = Node::start(&world, "a", 0, |_| {});
    let cluster = node.wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let member = cluster.nodes[&NodeId::of_name("a")].info.member;
    let local = node.local.clone();
    let is_down = Change::Down { member, is_down: true };
    node.process.spawn(async move { local.commit(is_down).await });
    node.wait_cluster("return", |now| {
        now.revision > cluster.revision + 1 && !now.nodes[&member.node].is_down
    });
}

#[test]
fn nodes_that_start_together_form_one_cluster() {
    let world = World::new();
    for _ in 0..8 {
        let ports = free_ports::<3>(&world);
        let all: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let order =
            world.choose(&[[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]]);
        let nodes: Vec<Node> = order
            .iter()
            .map(|&index| {
                world.run_for(Duration::from_millis(world.draw(0..400)));
                let peers = all.clone();
                let name = ["a", "b", "c"][index];
                Node::start(&world, name, ports[index], |setup| setup.peers = peers)
            })
            .collect();
        let is_complete = |cluster: &Cluster| is_served_by(cluster, 3);
        let ids: Vec<u128> =
            nodes.iter().map(|node| node.wait_cluster("whole cluster", is_complete).id).collect();
        assert!(ids[0] != 0 && ids.iter().all(|&id| id == ids[0]), "{ids:?}");
    }
}

/// Three nodes that have formed a cluster.
fn three_nodes(world: &World) -> Vec<Node> {
    let ports = free_ports::<3>(world);
    let all: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let names = ["a", "b", "c"];
    let start = |(name, port): (&&str, u16)| {
        let peers = all.clone();
        Node::start(world, name, port, |setup| setup.peers = peers)
    };
    let nodes: Vec<Node> = names.iter().zip(ports).map(start).collect();
    nodes.iter().for_each(|node| {
        node.wait_cluster("whole cluster", |cluster| is_served_by(cluster, 3));
    });
    let status = nodes[0].status();
    let votes = |node: &serde_json::Value| node["is_voter"] == true;
    assert!(
        status["nodes"].as_array().unwrap().iter().all(votes),
        "served, but not all nodes vote: {status}"
    );
    nodes
}

#[test]
fn all_nodes_have_the_same_users() {
    let world = World::new();
    let nodes = three_nodes(&world);
    let set = |name: &str| {
        let rules = vec!["on".to_owned(), format!(">{name}")];
        Operation::Users(Edit::Set { name: name.to_owned(), rules })
    };
    let names = ["ann", "bob", "eve"];
    // Concurrent changes on all nodes must all be applied.
    let replies: Vec<_> =
        nodes.iter().zip(names).map(|(node, name)| node.submit(set(name))).collect();
    for mut reply in replies {
        assert_eq!(world.run_until(|| reply.try_recv().ok()), Some(Ok(SimpleReply::Ok)));
    }
    let late = Node::start(&world, "d", 0, |setup| setup.join = vec![nodes[0].address()]);
    for node in nodes.iter().chain([&late]) {
        node.wait("users", |_| {
            let users = node.users.get();
            names.iter().all(|name| users.authenticate(name, name).is_some()).then_some(())
        });
    }
    let gone = Edit::Delete { names: vec!["ann".to_owned()] };
    assert_eq!(late.operate(Operation::Users(gone)), Ok(SimpleReply::Count(1)));
    assert!(late.users.get().get("ann").is_none(), "a change is visible on its own node at once");
    for node in nodes {
        assert!(
            node.users.get().get("ann").is_none(),
            "a revocation applies on every node at once"
        );
    }
}

/// A node without a cluster secret.
fn with_password(world: &World, name: &str, password: Option<&str>, join: &[&Node]) -> Node {
    Node::start(world, name, 0, |setup| {
        setup.secrets = ClusterSecrets::of("");
        setup.users = Arc::new(LatestUsers::load(password, None, false).expect("there is no file"));
        setup.join = join.iter().map(|node| node.address()).collect();
    })
}

#[test]
fn without_a_secret_only_a_password_admits_a_node() {
    let world = World::new();
    let rejection = |node: Node| node.wait("rejection", |observed| observed.exit.clone()?.err());
    let first = with_password(&world, "a", None, &[]);
    first.wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let error = rejection(with_password(&world, "b", Some("right"), &[&first]));
    assert!(error.contains("would have no effect"), "{error}");
    let open = with_password(&world, "c", None, &[&first]);
    open.wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2));

    let edit = Edit::Set { name: "default".to_owned(), rules: vec![">right".to_owned()] };
    assert_eq!(first.operate(Operation::Users(edit)), Ok(SimpleReply::Ok));
    for password in [None, Some("wrong")] {
        let error = rejection(with_password(&world, "d", password, &[&open]));
        assert!(error.contains("share no password"), "{error}");
    }
    let late = with_password(&world, "e", Some("right"), &[&open]);
    for node in [&first, &open, &late] {
        node.wait_cluster("three replicas", |cluster| is_fully_replicated(cluster, 3));
    }

    let rules = vec!["resetpass".to_owned(), ">next".to_owned()];
    let edit = Edit::Set { name: "default".to_owned(), rules };
    assert_eq!(late.operate(Operation::Users(edit)), Ok(SimpleReply::Ok));
    let error = rejection(with_password(&world, "f", Some("right"), &[&late]));
    assert!(error.contains("share no password"), "{error}");
}

#[test]
fn all_nodes_have_the_same_functions() {
    let world = World::new();
    let libraries = |text: &str| [("lib".to_owned(), text.into())].into_iter().collect();
    let initial = ProgramEdit::Load { libraries: libraries("old"), before: Before::Stay };
    let founder = Node::start(&world, "a", 0, |setup| {
        setup.scripts.apply(initial).expect("it is standalone")
    });
    let joins = |name| Node::start(&world, name, 0, |setup| setup.join = vec![founder.address()]);
    let nodes = [&founder, &joins("b"), &joins("c")];
    let change = ProgramEdit::Load { libraries: libraries("new"), before: Before::Replaced };
    let submit = |node: &Node, change: &ProgramEdit| {
        node.operate(Operation::ChangeScripts(change.clone(), SimpleReply::Text("lib".to_owned())))
    };
    // It refuses until it has joined.
    world.run_until(|| submit(nodes[1], &change).ok()).expect("it joins");
    // Cluster clients send the change to every node.
    for node in nodes {
        node.wait_cluster("functions", |cluster| cluster.programs.has_applied(&change));
        assert_eq!(submit(node, &change), Ok(SimpleReply::Text("lib".to_owned())));
    }
    let late = joins("d");
    for node in nodes.into_iter().chain([&late]) {
        node.wait("functions", |_| {
            (node.scripts.get().libraries == libraries("new")).then_some(())
        });
    }
    let other = ProgramEdit::Load { libraries: libraries("other"), before: Before::Stay };
    assert_eq!(submit(&late, &other), Err("Library 'lib' already exists".to_owned()));
}

#[test]
fn one_survivor_can_forget_a_majority_for_all() {
    let world = World::new();
    let mut nodes = three_nodes(&world);
    let join = vec![nodes[0].address()];
    nodes.push(Node::start(&world, "d", 0, |setup| setup.join = join));
    let cluster = nodes[3].wait_cluster("four nodes", |cluster| is_served_by(cluster, 4));
    nodes[3].wait("links", |it| (it.links.len() >= 2 * (cluster.nodes.len() - 1)).then_some(()));
    nodes.drain(..2);
    // Only the node with the most complete Raft log can recover, so ask the other one.
    let log_of =
        |node: &&Node| (node.context().raft_log.last(), std::cmp::Reverse(node.local.node()));
    let asked = nodes.iter().min_by_key(log_of).unwrap();
    for name in ["a", "b"] {
        asked.insist(&Operation::Forget { node: name.to_owned() });
        // As if the other survivor had been restarting, and had missed the announcement.
        let other = nodes.iter().find(|node| node.name != asked.name).unwrap();
        other.process.enter(|| other.local.record_contact(NodeId::of_name(name)));
    }
    asked.wait_cluster("cluster of the survivors", |cluster| {
        cluster.nodes.values().filter(|it| !it.is_down).count() == 2
    });
}

/// A follower that has stalled asks for votes, although its log is complete and the leader healthy.
#[test]
fn leader_with_a_quorum_votes_for_no_other_node() {
    let world = World::new();
    let nodes = three_nodes(&world);
    let find = |is_leader| nodes.iter().find(|it| it.is_leader() == is_leader).expect("both");
    let (leader, follower) = (find(true), find(false));
    // Slow disks let Raft's own lease expire.
    nodes.iter().filter(|it| !it.is_leader()).for_each(|it| it.process.set_paused(true));
    world.run_for(Duration::from_millis(raft::LEADER_LEASE_MS + 200));
    let (local, context, sender) = (leader.local.clone(), leader.context(), follower.local.node());
    let vote = Vote::new(context.raft.vote().leader_id.term + 1, follower.context().raft_id);
    let rpc = Rpc::Vote(VoteRequest { vote, last_log_id: context.raft_log.last() });
    let response = leader.run(async move { port::handle_rpc(&local, &context, sender, rpc).await });
    assert!(matches!(&response, Response::Vote(vote) if !vote.vote_granted), "{response:?}");
}

#[test]
fn a_sick_leader_loses_its_groups_and_its_leadership() {
    let world = World::new();
    let nodes = three_nodes(&world);
    let leader = nodes[0].status()["leader"].clone();
    let sick = nodes.iter().find(|node| node.name == leader).expect("a leader");
    *lock(&sick.shards.sickness) = Some(Sickness::DiskUnwritable);
    for node in &nodes {
        node.wait_cluster("new primaries", |cluster| {
            let state = &cluster.nodes[&sick.shards.node];
            state.is_yielding && cluster.is_served() && !cluster.is_primary(state.info.member)
        });
        // It leads until it knows that the others are healthy, so it may have deposed itself.
        let knows_another = || node.status()["leader"].as_str().is_some_and(|it| it != leader);
        assert!(world.run_until(|| knows_another().then_some(())).is_some(), "{}", node.name);
    }
}

#[test]
fn leader_crashes_and_rejoins() {
    crash_and_rejoin(true);
}

#[test]
fn follower_crashes_and_rejoins() {
    crash_and_rejoin(false);
}

fn crash_and_rejoin(of_leader: bool) {
    let world = World::new();
    let mut nodes = three_nodes(&world);
    let leader = nodes[0].status()["leader"].as_str().expect("a leader").to_owned();
    let at = nodes.iter().position(|node| (node.name == leader) == of_leader);
    let dead = nodes.swap_remove(at.expect("there are both"));
    let (id, name, port) = (dead.shards.node, dead.name.clone(), dead.port);
    drop(dead);
    let died = world.now();
    for node in &nodes {
        node.wait_cluster("new primaries", |cluster| {
            let primaries = cluster.groups.iter().map(|group| group.configuration.primary);
            cluster.nodes[&id].is_down
                && primaries.into_iter().all(|primary| primary.is_some_and(|it| it.node != id))
        });
    }
    let outage = world.now() - died;
    assert!(outage < Duration::from_secs(4), "served again after {outage:?}");

    // It restarts without state, as a new incarnation with the same id.
    let before = nodes[0].wait_cluster("node", |_| true).nodes[&id].info.member;
    let others: Vec<String> = nodes.iter().map(Node::address).collect();
    let back = Node::start(&world, &name, port, |setup| setup.peers = others);
    back.wait_cluster("return", |cluster| {
        let node = cluster.nodes.get(&id);
        node.is_some_and(|node| node.info.member > before && !node.is_down)
            && is_fully_replicated(cluster, 3)
    });
}

/// Whether each group has `count` replicas on current incarnations.
fn is_fully_replicated(cluster: &Cluster, count: usize) -> bool {
    GroupId::all().all(|group| cluster.holders(group).count() == count)
}

#[test]
fn busy_groups_are_spread_over_the_nodes() {
    let world = World::new();
    let nodes = three_nodes(&world);
    let cluster =
        nodes[0].wait_cluster("three replicas", |cluster| is_fully_replicated(cluster, 3));
    let busiest = NodeId::of_name("a");
    let led = GroupId::all().filter(|it| cluster.placement.owners(*it)[0] == busiest);
    let busy: Vec<GroupId> = led.take(6).collect();
    for node in &nodes {
        node.shards
            .busy
            .set((busy.clone(), node.process.enter(Instant::now)))
            .expect("it is set once");
    }
    nodes[0].wait_cluster("balanced load", |cluster| {
        let primary = |group: &GroupId| cluster.groups[group.index()].configuration.primary;
        let led_by = |node: &NodeId| {
            busy.iter().filter(|it| primary(it).is_some_and(|it| it.node == *node)).count()
        };
        cluster.nodes.keys().all(|node| led_by(node) == 2)
    });
}

#[test]
fn primaries_are_together_from_the_start_and_in_a_snapshot() {
    let world = World::new();
    let first = Node::start(&world, "b", 0, |setup| setup.primaries = Primaries::Together);
    first.wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let second = Node::start(&world, "a", 0, |setup| setup.join = vec![first.address()]);
    let cluster = second.wait_cluster("two replicas", |cluster| is_fully_replicated(cluster, 2));
    assert_eq!(cluster.sole_primary().map(|it| it.name.as_str()), Some("b"));

    let context = first.context();
    context.machine.take_snapshot();
    let restored = StateMachine::new(cluster.layout, context.raft_log).expect("it can be read");
    assert!(restored.cluster().is_together() && restored.cluster().shares_log());
}

#[test]
fn settings_follow_the_flags_of_all_nodes_and_keep_their_origin_in_snapshots() {
    let world = World::new();
    let values = |pairs: &[(&str, &str)]| -> Values {
        pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
    };
    let has = |cluster: &Cluster, pairs: &[(&str, &str)]| {
        cluster.settings.as_ref().map(Settings::values) == Some(values(pairs))
            && cluster.flags.as_ref().is_some_and(|flags| flags.is_followed("x"))
    };
    let own = [("x", "a"), ("keep-databases", "1")];
    let first = Node::start(&world, "a", 0, |setup| setup.flags.shared = values(&own));
    first.wait_cluster("the founder's flags", |cluster| has(cluster, &own));
    let second = Node::start(&world, "b", 0, |setup| {
        setup.join = vec![first.address()];
        setup.flags.shared = values(&[("x", "b"), ("keep-databases", "2")]);
    });
    let both = [("x", "a"), ("keep-databases", "1,2")];
    second.wait_cluster("the flags of both", |cluster| has(cluster, &both));
    let cluster = first.wait_cluster("the flags of both", |cluster| has(cluster, &both));

    let context = first.context();
    context.machine.take_snapshot();
    let restored = StateMachine::new(cluster.layout, context.raft_log).expect("it can be read");
    assert!(has(&restored.cluster(), &both));
}

#[test]
fn a_search_index_has_one_definition_on_all_nodes_and_in_snapshots() {
    let world = World::new();
    let create = |name: &str, word: &str| IndexEdit::Create(name.into(), vec![word.into()]);
    let first =
        Node::start(&world, "a", 0, |setup| setup.indexes.apply(create("old", "1")).unwrap());
    let second = Node::start(&world, "b", 0, |setup| setup.join = vec![first.address()]);
    second.wait_cluster("two replicas", |cluster| is_fully_replicated(cluster, 2));
    assert_eq!(second.operate(Operation::ChangeIndexes(create("new", "2"))), Ok(SimpleReply::Ok));
    let taken = first.operate(Operation::ChangeIndexes(create("new", "3")));
    assert_eq!(taken, Err(INDEX_EXISTS.to_owned()));

    let (context, indexes) = (first.context(), first.local.config.indexes.get());
    assert!(
        indexes
            .iter()
            .map(|(name, words)| (name, words[0][0]))
            .eq([(&b"new"[..], b'2'), (b"old", b'1')])
    );
    context.machine.take_snapshot();
    let restored = StateMachine::new(context.machine.cluster().layout, context.raft_log);
    assert_eq!(restored.expect("it can be read").cluster().indexes.as_ref(), Some(&*indexes));
}

#[test]
fn raft_is_restarted_after_stopping_unexpectedly() {
    let world = World::new();
    let mut nodes = three_nodes(&world);
    let dead = nodes.remove(0);
    let raft = nodes[0].context().raft;
    nodes[0].process.spawn(async move { raft.shutdown().await });
    let id = dead.shards.node;
    drop(dead);
    nodes[1].wait_cluster("agreement that a node is down", |cluster| cluster.nodes[&id].is_down);
}

#[test]
fn a_fourth_node_joins_and_a_stopping_one_hands_over() {
    let world = World::new();
    let mut nodes = three_nodes(&world);
    let fourth = Node::start(&world, "d", 0, |setup| setup.join = vec![nodes[2].address()]);
    fourth.wait_cluster("share of the groups", |cluster| {
        let id = fourth.shards.node;
        let has = |g: &Group| g.configuration.primary.is_some_and(|primary| primary.node == id);
        cluster.nodes.len() == 4 && cluster.groups.iter().filter(|group| has(group)).count() > 100
    });
    let leaving = nodes.swap_remove(0);
    let member = leaving.wait_cluster("node", |_| true).nodes[&leaving.shards.node].info.member;
    assert!(leaving.hand_over(DEADLINE / 2));
    let now = leaving.wait_cluster("others' primaries", |cluster| {
        cluster.groups.iter().all(|group| group.configuration.primary != Some(member))
    });
    assert!(!now.nodes[&member.node].is_down);
}

#[test]
fn links_cover_all_cores_and_are_reopened() {
    let world = World::new();
    let nodes = three_nodes(&world);
    let linked = |observed: &Observed| {
        (observed.links.len() == 4).then(|| *observed.links.keys().next().unwrap())
    };
    for node in &nodes {
        let (peer, link) = node.wait("links to both others", linked);
        let lost = lock(&node.shards.observed).links.remove(&(peer, link));
        let request = ControlRequest::LinkLost { peer, link };
        node.local.requests.try_send(request).expect("the queue has capacity");
        node.wait("new link", linked);
        drop(lost);
    }
}

#[test]
fn wrong_secrets_and_duplicate_names_are_rejected() {
    let world = World::new();
    let nodes = three_nodes(&world);
    let all: Vec<String> = nodes.iter().map(Node::address).collect();
    let rejection = |name: &str, secret: &str| {
        let outsider = Node::start(&world, name, 0, |setup| {
            setup.peers = all.clone();
            setup.secrets = ClusterSecrets::of(secret);
        });
        outsider.wait("rejection", |observed| observed.exit.clone()?.err())
    };
    assert!(rejection("d", "guess").contains("cluster secret"));
    assert!(rejection("a", "secret").contains("--node-id"));
    let status = nodes[0].status();
    assert_eq!(status["nodes"].as_array().map(Vec::len), Some(3));
    nodes[0].operate(Operation::Failover { node: "a".to_owned() }).expect("it can hand over");
    let unknown = nodes[0].operate(Operation::Forget { node: "x".to_owned() });
    assert!(unknown.unwrap_err().contains("a"), "it names the nodes");
}

/// With two nodes only one votes. If it loses its Raft state, the other must force a new quorum.
#[test]
fn cluster_recovers_when_the_only_voter_loses_its_state() {
    let world = World::new();
    let first = Node::start(&world, "a", 0, |_| {});
    first.wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let second = Node::start(&world, "b", 0, |setup| setup.join = vec![first.address()]);
    let is_complete =
        |cluster: &Cluster| is_served_by(cluster, 2) && is_fully_replicated(cluster, 2);
    let id = second.wait_cluster("cluster of two", is_complete).id;
    let port = first.port;
    drop(first);
    let peers = vec![second.address()];
    let back = Node::start(&world, "a", port, |setup| setup.peers = peers);
    assert_eq!(back.wait_cluster("cluster of two", is_complete).id, id);
}

#[test]
fn a_node_leaves() {
    let world = World::new();
    let mut nodes = three_nodes(&world);
    let fourth = Node::start(&world, "d", 0, |setup| setup.join = vec![nodes[2].address()]);
    let is_complete =
        |cluster: &Cluster| is_served_by(cluster, 4) && is_fully_replicated(cluster, 3);
    fourth.wait_cluster("cluster of four", is_complete);
    let leaving_node = nodes.remove(1);
    let stays = fourth.operate(Operation::Stay { node: leaving_node.name.clone() });
    assert!(stays.unwrap_err().contains("not leaving"));
    let leave = |dry_run| Operation::Leave { node: leaving_node.name.clone(), dry_run };
    let Ok(SimpleReply::Text(text)) = fourth.operate(leave(true)) else { panic!("it may leave") };
    assert!(text.contains("node d gets") && !text.contains("failover"), "{text}");
    fourth.operate(leave(false)).expect("it may leave");
    leaving_node.wait("end", |observed| observed.exit.clone()?.ok());
    let rest = |cluster: &Cluster| is_served_by(cluster, 3) && is_fully_replicated(cluster, 3);
    fourth.wait_cluster("cluster of three", rest);
    let plan = fourth.operate(Operation::Leave { node: fourth.name.clone(), dry_run: true });
    assert!(
        matches!(plan, Ok(SimpleReply::Text(text)) if text.contains("failover needs three nodes"))
    );
    // A supervisor restarts it, but it has not been readmitted yet.
    let name = leaving_node.name.clone();
    drop(leaving_node);
    let leaving_node = Node::start(&world, &name, 0, |setup| setup.join = vec![fourth.address()]);
    world.run_for(Duration::from_secs(2));
    assert!(lock(&leaving_node.shards.observed).cluster.is_none());
    // The node that left may have been the leader.
    fourth.insist(&Operation::Stay { node: name.clone() });
    leaving_node.wait_cluster("cluster of four", is_complete);
}

#[test]
fn a_first_node_that_has_left_founds_no_cluster() {
    let world = World::new();
    let path = world.new_directory();
    let directory = world.directory(&path);
    directory.replace("cluster.left", b"", 0).unwrap();
    let node = Node::start(&world, "a", 0, |setup| setup.data_dir = Some(path));
    let reason = node.reason_to_wait();
    assert!(reason.contains("cluster stay a"), "{reason}");
    directory.remove("cluster.left").unwrap();
    node.wait_cluster("new cluster", |cluster| cluster.nodes.len() == 1);
}

#[test]
fn a_node_that_waits_for_a_peer_names_it_and_the_cure() {
    let world = World::new();
    let [port] = free_ports::<1>(&world);
    let peer = format!("127.0.0.1:{port}");
    let reason =
        Node::start(&world, "a", 0, |setup| setup.peers = vec![peer.clone()]).reason_to_wait();
    assert!(reason.contains(&peer) && reason.contains("remove it from --peers"), "{reason}");
}

/// Three nodes that persist their Raft logs in these directories.
fn three_nodes_in(world: &World, directories: &[PathBuf; 3], ports: [u16; 3]) -> Vec<Node> {
    let all: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let start = |index: usize| {
        Node::start(world, ["a", "b", "c"][index], ports[index], |setup| {
            setup.peers = all.clone();
            setup.data_dir = Some(directories[index].clone());
        })
    };
    (0..3).map(start).collect()
}

#[test]
fn cluster_reforms_after_all_addresses_change() {
    let world = World::new();
    let directories = [(); 3].map(|()| world.new_directory());
    let start_all = || three_nodes_in(&world, &directories, free_ports(&world));
    let is_complete =
        |cluster: &Cluster| is_served_by(cluster, 3) && is_fully_replicated(cluster, 3);
    let nodes = start_all();
    let id = nodes[0].wait_cluster("whole cluster", is_complete).id;
    nodes.iter().for_each(|node| _ = node.wait_cluster("whole cluster", is_complete));
    drop(nodes);
    let nodes = start_all();
    let addresses: BTreeSet<String> = nodes.iter().map(Node::address).collect();
    for node in &nodes {
        let after = node.wait_cluster("cluster at its new addresses", |cluster| {
            let known = cluster.nodes.values().map(|state| state.info.peer_address.clone());
            is_complete(cluster) && known.collect::<BTreeSet<_>>() == addresses
        });
        assert_eq!(after.id, id);
    }
}

#[test]
fn data_directory_of_another_cluster_is_rejected() {
    let world = World::new();
    let directory = world.new_directory();
    let start = |join: Vec<String>| {
        Node::start(&world, "a", 0, |setup| {
            setup.data_dir = Some(directory.clone());
            setup.join = join;
        })
    };
    start(Vec::new()).wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let other = Node::start(&world, "b", 0, |_| {});
    other.wait_cluster("another cluster", |cluster| is_served_by(cluster, 1));
    let lost = start(vec![other.address()]);
    let reason = lost.wait("rejection", |observed| observed.exit.clone()?.err());
    assert!(reason.contains("choose an empty --data-dir"), "{reason}");
}

#[test]
fn third_node_relays_between_two_others() {
    let world = World::new();
    let nodes = three_nodes(&world);
    let connect = |name| {
        let (local, relay_address) = (nodes[0].local.clone(), nodes[2].address());
        nodes[0].run(async move {
            let stream = relay::connect(&local, &relay_address, NodeId::of_name(name)).await?;
            authenticate(&local, stream, local.hello(Purpose::Control)).await
        })
    };
    assert_eq!(connect("b").expect("both can reach the relay").1.name, "b");
    assert!(connect("x").is_err(), "only members are connected");
}

#[test]
fn cluster_with_data_directories_survives_a_full_restart() {
    let world = World::new();
    let ports = free_ports::<3>(&world);
    let directories = [(); 3].map(|()| world.new_directory());
    let start_all = || three_nodes_in(&world, &directories, ports);
    let is_complete =
        |cluster: &Cluster| is_served_by(cluster, 3) && is_fully_replicated(cluster, 3);
    let nodes = start_all();
    let before = nodes[0].wait_cluster("whole cluster", is_complete);
    nodes.iter().for_each(|node| _ = node.wait_cluster("whole cluster", is_complete));
    drop(nodes);
    let nodes = start_all();
    for node in &nodes {
        let after = node.wait_cluster("whole cluster again", |cluster| {
            let is_new = |(id, state): (&NodeId, &NodeState)| {
                state.info.member > before.nodes[id].info.member
            };
            is_complete(cluster) && cluster.nodes.iter().all(is_new)
        });
        assert_eq!(after.id, before.id);
    }
}
