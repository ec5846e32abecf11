//! Runs several control threads in one process over loopback. Mock shards only make the proposals
//! that replicas would make.

mod restarts;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::mpsc::channel;
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};

use openraft::raft::VoteRequest;
use openraft::{RaftSnapshotBuilder, Vote};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc::Sender;
use velodrome_acl::users::{Edit, LatestUsers};
use velodrome_config::ClusterSecrets;
use velodrome_ids::{GroupId, ShardId};
use velodrome_protocol::resp::SimpleReply;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{
    Change, Cluster, GROUP_COUNT, Group, Layout, NodeInfo, NodeState, Primaries,
};
use velodrome_ring::indexes::{INDEX_EXISTS, IndexEdit};
use velodrome_ring::programs::{Before, ProgramEdit};
use velodrome_ring::replication::{Configuration, Member, Proposal, Version};
use velodrome_ring::settings::{Settings, Values};
use velodrome_ring::vitals::{ClusterVitals, Sickness, Vitals};

use super::handshake::Purpose;
use super::local::lock;
use super::message::{Response, Rpc};
use super::peer::authenticate;
use super::state_machine::StateMachine;
use super::{
    Control, ControlConfig, ControlEvent, ControlRequest, Operation, Shards, raft, relay, start,
};
use crate::registry::ScriptStore;

/// The timeout for every wait. Only a failing test reaches it.
const DEADLINE: Duration = Duration::from_secs(20);

/// The shards of one node. They record events and act as replicas without data.
#[derive(Default)]
struct MockShards {
    node: NodeId,
    observed: Mutex<Observed>,
    changed: Condvar,
    requests: OnceLock<Sender<ControlRequest>>,
    /// Groups that report load, and since when.
    busy: OnceLock<(Vec<GroupId>, Instant)>,
    sickness: Mutex<Option<Sickness>>,
    durability: crate::Durability,
    /// The node has restarted with its keys.
    has_old_data: bool,
}

#[derive(Default)]
struct Observed {
    cluster: Option<Arc<Cluster>>,
    links: BTreeMap<(Member, u16), OwnedFd>,
    exit: Option<Result<(), String>>,
}

impl Shards for MockShards {
    fn memory_limit_of(&self, _: NodeId) -> Option<u64> {
        None
    }

    fn requests_of(&self, _: NodeId) -> Option<u64> {
        None
    }

    fn count(&self) -> u16 {
        2
    }

    fn notify(&self, shard: ShardId, event: ControlEvent) {
        let mut observed = lock(&self.observed);
        match event {
            ControlEvent::Cluster { cluster, .. } if shard == ShardId::FIRST => {
                observed.cluster = Some(cluster)
            }
            ControlEvent::Cluster { .. }
            | ControlEvent::Contact { .. }
            | ControlEvent::Settings { .. } => {}
            ControlEvent::Link { peer, link, socket, .. } => {
                assert_eq!(link % 2, shard.number());
                observed.links.insert((peer, link), socket);
            }
        }
        drop(observed);
        self.act();
        self.changed.notify_all();
    }

    fn set_unreachable(&self, _: BTreeSet<NodeId>) {}

    fn sample_vitals(&self, _: Duration) -> Vitals {
        Vitals { sickness: *lock(&self.sickness), ..Vitals::default() }
    }

    fn set_vitals(&self, _: Arc<ClusterVitals>) {}

    fn metrics(&self) -> Vec<u8> {
        Vec::new()
    }

    fn record_metrics(&self, _: NodeId, _: Vec<u8>) {}

    fn memory_of(&self, _: NodeId) -> Option<crate::NodeMemory> {
        None
    }

    fn cross_group_writes(&self) -> Vec<u64> {
        Vec::new()
    }

    fn costs_us(&self) -> Vec<u64> {
        let mut costs_us = vec![0; GROUP_COUNT];
        if let Some((groups, since)) = self.busy.get() {
            let cost_us = since.elapsed().as_micros() as u64 / 10;
            groups.iter().for_each(|group| costs_us[group.index()] = cost_us);
        }
        costs_us
    }

    fn durability(&self) -> crate::Durability {
        self.durability
    }

    fn flush_scripts(&self) {}

    fn settings(&self) -> Values {
        Values::new()
    }

    fn rewrite_config(&self, _: &dyn Fn(&str) -> bool) -> Result<(), String> {
        Ok(())
    }

    fn on_exit(&self, outcome: Result<(), String>) {
        lock(&self.observed).exit = Some(outcome);
        self.changed.notify_all();
    }
}

impl MockShards {
    /// Proposes what replicas would propose.
    fn act(&self) {
        let Some(cluster) = lock(&self.observed).cluster.clone() else { return };
        let Some(me) = cluster.nodes.get(&self.node).map(|state| state.info.member) else { return };
        let has_reported = |configuration: &Configuration| configuration.reported(me).is_some();
        let act = |configuration: &Configuration| {
            let &Configuration { revision, epoch, primary, .. } = configuration;
            let is_replica = configuration.copies.contains(&me);
            let was_replica = configuration.copies.iter().any(|it| me.follows(*it));
            if primary.is_none() && (is_replica || was_replica) && !has_reported(configuration) {
                let position = match is_replica {
                    true => Version::new(epoch - 1, 0),
                    false => Version::new(self.has_old_data.into(), 0),
                };
                return Some(Proposal::Report { epoch, copy: me, position });
            }
            if primary != Some(me) {
                return None;
            }
            let admits = configuration.next_copies().is_some();
            let seals = configuration.wanted.is_some();
            let seal = seals.then_some(Proposal::Seal { revision });
            if admits { Some(Proposal::Admit { revision }) } else { seal }
        };
        let groups = GroupId::all().zip(&cluster.groups);
        let commands: Vec<_> =
            groups.filter_map(|(group, state)| Some((group, act(&state.configuration)?))).collect();
        if let Some(requests) = self.requests.get().filter(|_| !commands.is_empty()) {
            let _ = requests.try_send(ControlRequest::Propose(commands));
        }
    }
}

struct Node {
    name: String,
    port: u16,
    control: Option<Control>,
    shards: Arc<MockShards>,
    users: Arc<LatestUsers>,
    scripts: Arc<ScriptStore>,
}

impl Node {
    fn start(name: &str, port: u16, configure: impl FnOnce(&mut ControlConfig)) -> Node {
        Node::start_with(name, port, MockShards::default(), configure)
    }

    fn start_with(
        name: &str,
        port: u16,
        shards: MockShards,
        configure: impl FnOnce(&mut ControlConfig),
    ) -> Node {
        // Honour RUST_LOG; the output is shown if the test fails.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let node = NodeId::of_name(name);
        let mut setup = ControlConfig {
            info: NodeInfo {
                name: name.to_owned(),
                member: Member { node, incarnation: 0 },
                peer_address: format!("127.0.0.1:{port}"),
                client_host: "127.0.0.1".to_owned(),
                resp_port: 6379,
                cluster_port: 6379,
                cores: 2,
                ..NodeInfo::default()
            },
            listen: vec![Ipv4Addr::LOCALHOST.into()],
            is_host_guessed: false,
            peer_port: port,
            peers: Vec::new(),
            join: Vec::new(),
            secrets: ClusterSecrets::of("secret"),
            secret_file: None,
            flags: Default::default(),
            certificates: None,
            data_dir: None,
            users: Arc::default(),
            scripts: Arc::default(),
            indexes: Arc::default(),
            layout: Layout { copies: 3, virtual_nodes: 150 },
            primaries: Primaries::Spread,
            replace_after_ms: 30_000,
            probe_interval: Duration::from_millis(300),
        };
        configure(&mut setup);
        let (users, scripts) = (setup.users.clone(), setup.scripts.clone());
        let shards = Arc::new(MockShards { node, ..shards });
        let control = start(setup, shards.clone()).expect("the peer port is free");
        assert!(shards.requests.set(control.local.requests.clone()).is_ok(), "it is set once");
        control.start_joining();
        Node { name: name.to_owned(), port, control: Some(control), shards, users, scripts }
    }

    fn address(&self) -> String {
        self.control.as_ref().expect("it runs").local.info.peer_address.clone()
    }

    /// Waits until `predicate` returns a value for what the shards have observed.
    fn wait<T>(&self, what: &str, mut predicate: impl FnMut(&Observed) -> Option<T>) -> T {
        let started = Instant::now();
        loop {
            let observed = lock(&self.shards.observed);
            if let Some(found) = predicate(&observed) {
                return found;
            }
            if started.elapsed() > DEADLINE {
                let cluster = observed.cluster.as_ref().map(|cluster| (cluster.id, &cluster.nodes));
                panic!("{}: no {what}: {cluster:?}, parted: {:?}", self.name, observed.exit);
            }
            let waited = self.shards.changed.wait_timeout(observed, Duration::from_millis(50));
            drop(waited.expect("no thread has panicked"));
            // Resend proposals, which may get lost.
            self.shards.act();
        }
    }

    /// Waits until the cluster state satisfies `predicate`.
    fn wait_cluster(&self, what: &str, predicate: impl Fn(&Cluster) -> bool) -> Arc<Cluster> {
        self.wait(what, |observed| observed.cluster.clone().filter(|cluster| predicate(cluster)))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Ports that were free a moment ago, for TCP and UDP.
fn free_ports<const N: usize>() -> [u16; N] {
    let sockets: [_; N] = std::array::from_fn(|_| {
        loop {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            let port = listener.local_addr().expect("an address").port();
            if let Ok(socket) = UdpSocket::bind(("127.0.0.1", port)) {
                return (port, listener, socket);
            }
        }
    });
    std::array::from_fn(|index| sockets[index].0)
}

fn is_served_by(cluster: &Cluster, nodes: usize) -> bool {
    cluster.nodes.len() == nodes && cluster.is_served()
}

#[test]
fn second_node_joins_a_single_node_cluster() {
    let first = Node::start("a", 0, |_| {});
    first.wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let second = Node::start("b", 0, |setup| setup.join = vec![first.address()]);
    let observed = second.wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2));
    let same = first.wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2));
    assert_eq!(observed.id, same.id);
}

/// If a node was marked down under another leader, only it can mark itself up once it leads.
#[test]
fn leader_marks_itself_up() {
    let node = Node::start("a", 0, |_| {});
    let cluster = node.wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let member = cluster.nodes[&NodeId::of_name("a")].info.member;
    let control = node.control.as_ref().expect("it runs");
    let local = control.local.clone();
    let is_down = Change::Down { member, is_down: true };
    control.runtime.spawn(async move { local.commit(is_down).await });
    node.wait_cluster("return", |now| {
        now.revision > cluster.revision + 1 && !now.nodes[&member.node].is_down
    });
}

#[test]
fn nodes_that_start_together_form_one_cluster() {
    let seed = std::env::var("VELODROME_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or_else(|| getrandom::u64().expect("random numbers"));
    println!("VELODROME_SEED={seed}");
    let mut random = SmallRng::seed_from_u64(seed);
    for _ in 0..8 {
        let ports = free_ports::<3>();
        let all: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let mut order = [0, 1, 2];
        order.shuffle(&mut random);
        let nodes: Vec<Node> = order
            .iter()
            .map(|&index| {
                // The random start delay is the test's input.
                std::thread::sleep(Duration::from_millis(random.random_range(0..400)));
                let peers = all.clone();
                let name = ["a", "b", "c"][index];
                Node::start(name, ports[index], |setup| setup.peers = peers)
            })
            .collect();
        let is_complete = |cluster: &Cluster| is_served_by(cluster, 3);
        let ids: Vec<u128> =
            nodes.iter().map(|node| node.wait_cluster("whole cluster", is_complete).id).collect();
        assert!(ids[0] != 0 && ids.iter().all(|&id| id == ids[0]), "{ids:?}");
    }
}

/// Three nodes that have formed a cluster.
fn three_nodes() -> Vec<Node> {
    let ports = free_ports::<3>();
    let all: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let names = ["a", "b", "c"];
    let start = |(name, port): (&&str, u16)| {
        let peers = all.clone();
        Node::start(name, port, |setup| setup.peers = peers)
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

impl Node {
    fn operate(&self, operation: Operation) -> Result<SimpleReply, String> {
        let (sender, response) = channel();
        let handle = self.control.as_ref().expect("it runs").handle();
        handle.submit_operation(operation, Box::new(move |outcome| _ = sender.send(outcome)));
        response.recv_timeout(DEADLINE).expect("a response")
    }

    fn status(&self) -> serde_json::Value {
        match self.operate(Operation::Status) {
            Ok(SimpleReply::Text(status)) => serde_json::from_str(&status).expect("JSON"),
            other => panic!("it is a member: {other:?}"),
        }
    }

    /// Why the node has not joined or founded a cluster.
    fn reason_to_wait(&self) -> String {
        let local = &self.control.as_ref().expect("it runs").local;
        self.wait("reason to wait", |_| lock(&local.waits_for).clone())
    }

    /// Stops the node without a handover.
    fn kill(&mut self) {
        if let Some(control) = self.control.take() {
            control.stop();
        }
    }
}

#[test]
fn all_nodes_have_the_same_users() {
    let nodes = three_nodes();
    let set = |name: &str| {
        let rules = vec!["on".to_owned(), format!(">{name}")];
        Operation::Users(Edit::Set { name: name.to_owned(), rules })
    };
    let names = ["ann", "bob", "eve"];
    // Concurrent changes on all nodes must all be applied.
    std::thread::scope(|scope| {
        for (node, name) in nodes.iter().zip(names) {
            scope.spawn(move || assert_eq!(node.operate(set(name)), Ok(SimpleReply::Ok)));
        }
    });
    let late = Node::start("d", 0, |setup| setup.join = vec![nodes[0].address()]);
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
fn with_password(name: &str, password: Option<&str>, join: &[&Node]) -> Node {
    Node::start(name, 0, |setup| {
        setup.secrets = ClusterSecrets::of("");
        setup.users = Arc::new(LatestUsers::load(password, None, false).expect("there is no file"));
        setup.join = join.iter().map(|node| node.address()).collect();
    })
}

#[test]
fn without_a_secret_only_a_password_admits_a_node() {
    let rejection = |node: Node| node.wait("rejection", |observed| observed.exit.clone()?.err());
    let first = with_password("a", None, &[]);
    first.wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let error = rejection(with_password("b", Some("right"), &[&first]));
    assert!(error.contains("would have no effect"), "{error}");
    let open = with_password("c", None, &[&first]);
    open.wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2));

    let edit = Edit::Set { name: "default".to_owned(), rules: vec![">right".to_owned()] };
    assert_eq!(first.operate(Operation::Users(edit)), Ok(SimpleReply::Ok));
    for password in [None, Some("wrong")] {
        let error = rejection(with_password("d", password, &[&open]));
        assert!(error.contains("share no password"), "{error}");
    }
    let late = with_password("e", Some("right"), &[&open]);
    for node in [&first, &open, &late] {
        node.wait_cluster("three replicas", |cluster| is_fully_replicated(cluster, 3));
    }

    let rules = vec!["resetpass".to_owned(), ">next".to_owned()];
    let edit = Edit::Set { name: "default".to_owned(), rules };
    assert_eq!(late.operate(Operation::Users(edit)), Ok(SimpleReply::Ok));
    let error = rejection(with_password("f", Some("right"), &[&late]));
    assert!(error.contains("share no password"), "{error}");
}

#[test]
fn all_nodes_have_the_same_functions() {
    let libraries = |text: &str| [("lib".to_owned(), text.into())].into_iter().collect();
    let initial = ProgramEdit::Load { libraries: libraries("old"), before: Before::Stay };
    let founder =
        Node::start("a", 0, |setup| setup.scripts.apply(initial).expect("it is standalone"));
    let joins = |name| Node::start(name, 0, |setup| setup.join = vec![founder.address()]);
    let nodes = [&founder, &joins("b"), &joins("c")];
    let change = ProgramEdit::Load { libraries: libraries("new"), before: Before::Replaced };
    let submit = |node: &Node, change: &ProgramEdit| {
        node.operate(Operation::ChangeScripts(change.clone(), SimpleReply::Text("lib".to_owned())))
    };
    // It refuses until it has joined.
    let started = Instant::now();
    while let Err(reason) = submit(nodes[1], &change) {
        assert!(started.elapsed() < DEADLINE, "{reason}");
        std::thread::sleep(Duration::from_millis(20));
    }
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
    let mut nodes = three_nodes();
    let join = vec![nodes[0].address()];
    nodes.push(Node::start("d", 0, |setup| setup.join = join));
    let cluster = nodes[3].wait_cluster("four nodes", |cluster| is_served_by(cluster, 4));
    nodes[3].wait("links", |it| (it.links.len() >= 2 * (cluster.nodes.len() - 1)).then_some(()));
    nodes[..2].iter_mut().for_each(Node::kill);
    // Only the node with the most complete Raft log can recover, so ask the other one.
    let log_of = |node: &&Node| {
        let local = &node.control.as_ref().unwrap().local;
        (local.context().unwrap().raft_log.last(), std::cmp::Reverse(local.node()))
    };
    let asked = nodes[2..].iter().min_by_key(log_of).unwrap();
    for name in ["a", "b"] {
        let started = Instant::now();
        while asked.operate(Operation::Forget { node: name.to_owned() }).is_err() {
            assert!(started.elapsed() < DEADLINE, "gossip does not notice the death of {name}");
        }
        // As if the other survivor had been restarting, and had missed the announcement.
        let other = nodes[2..].iter().find(|node| node.name != asked.name).unwrap();
        other.control.as_ref().unwrap().local.record_contact(NodeId::of_name(name));
    }
    asked.wait_cluster("cluster of the survivors", |cluster| {
        cluster.nodes.values().filter(|it| !it.is_down).count() == 2
    });
}

/// A follower that has stalled asks for votes, although its log is complete and the leader healthy.
#[test]
fn leader_with_a_quorum_votes_for_no_other_node() {
    let nodes = three_nodes();
    let name = nodes[0].status()["leader"].as_str().expect("a leader").to_owned();
    let control_of = |is_leader| {
        let node = nodes.iter().find(|node| (node.name == name) == is_leader);
        node.and_then(|node| node.control.as_ref()).expect("there are both")
    };
    let (leader, follower) = (control_of(true), control_of(false));
    let context = leader.local.context().expect("a member");
    let lease = Duration::from_millis(raft::LEADER_LEASE_MS);
    let response = leader.runtime.block_on(async {
        let elected_at = context.raft.with_raft_state(|state| state.vote_last_modified()).await;
        tokio::time::sleep_until(elected_at.expect("Raft runs").expect("a vote") + lease).await;
        let raft_id = follower.local.context().expect("a member").raft_id;
        let vote = Vote::new(context.raft.metrics().borrow().current_term + 1, raft_id);
        let rpc = Rpc::Vote(VoteRequest::new(vote, context.raft_log.last()));
        raft::handle_rpc(&leader.local, &context, follower.local.node(), rpc).await
    });
    assert!(matches!(&response, Response::Vote(vote) if !vote.vote_granted), "{response:?}");
}

#[test]
fn a_sick_leader_loses_its_groups_and_its_leadership() {
    let nodes = three_nodes();
    let leader = nodes[0].status()["leader"].clone();
    let sick = nodes.iter().find(|node| node.name == leader).expect("a leader");
    *lock(&sick.shards.sickness) = Some(Sickness::DiskUnwritable);
    for node in &nodes {
        node.wait_cluster("new primaries", |cluster| {
            let state = &cluster.nodes[&sick.shards.node];
            state.is_yielding && cluster.is_served() && !cluster.is_primary(state.info.member)
        });
        // It leads until it knows that the others are healthy, so it may have deposed itself.
        let deadline = Instant::now() + DEADLINE;
        while node.status()["leader"].as_str().is_none_or(|it| it == leader) {
            assert!(Instant::now() < deadline, "{} knows no new leader", node.name);
            std::thread::sleep(Duration::from_millis(20));
        }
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
    let mut nodes = three_nodes();
    let leader = nodes[0].status()["leader"].as_str().expect("a leader").to_owned();
    let at = nodes.iter().position(|node| (node.name == leader) == of_leader);
    let mut dead = nodes.swap_remove(at.expect("there are both"));
    let id = dead.shards.node;
    dead.kill();
    let died = Instant::now();
    for node in &nodes {
        node.wait_cluster("new primaries", |cluster| {
            let primaries = cluster.groups.iter().map(|group| group.configuration.primary);
            cluster.nodes[&id].is_down
                && primaries.into_iter().all(|primary| primary.is_some_and(|it| it.node != id))
        });
    }
    println!("served again after {:?}", died.elapsed());

    // It restarts without state, as a new incarnation with the same id.
    let before = nodes[0].wait_cluster("node", |_| true).nodes[&id].info.member;
    let others: Vec<String> = nodes.iter().map(Node::address).collect();
    let back = Node::start(&dead.name, dead.port, |setup| setup.peers = others);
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
    let nodes = three_nodes();
    let cluster =
        nodes[0].wait_cluster("three replicas", |cluster| is_fully_replicated(cluster, 3));
    let busiest = NodeId::of_name("a");
    let led = GroupId::all().filter(|it| cluster.placement.owners(*it)[0] == busiest);
    let busy: Vec<GroupId> = led.take(6).collect();
    for node in &nodes {
        node.shards.busy.set((busy.clone(), Instant::now())).expect("it is set once");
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
    let first = Node::start("b", 0, |setup| setup.primaries = Primaries::Together);
    first.wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let second = Node::start("a", 0, |setup| setup.join = vec![first.address()]);
    let cluster = second.wait_cluster("two replicas", |cluster| is_fully_replicated(cluster, 2));
    assert_eq!(cluster.sole_primary().map(|it| it.name.as_str()), Some("b"));

    let control = first.control.as_ref().expect("it runs");
    let mut context = control.local.context().expect("a member");
    control.runtime.block_on(context.machine.build_snapshot()).expect("a snapshot");
    let restored = StateMachine::new(cluster.layout, context.raft_log).expect("it can be read");
    assert!(restored.cluster().is_together() && restored.cluster().shares_log());
}

#[test]
fn settings_follow_the_flags_of_all_nodes_and_keep_their_origin_in_snapshots() {
    let values = |pairs: &[(&str, &str)]| -> Values {
        pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
    };
    let has = |cluster: &Cluster, pairs: &[(&str, &str)]| {
        cluster.settings.as_ref().map(Settings::values) == Some(values(pairs))
            && cluster.flags.as_ref().is_some_and(|flags| flags.is_followed("x"))
    };
    let own = [("x", "a"), ("keep-databases", "1")];
    let first = Node::start("a", 0, |setup| setup.flags.shared = values(&own));
    first.wait_cluster("the founder's flags", |cluster| has(cluster, &own));
    let second = Node::start("b", 0, |setup| {
        setup.join = vec![first.address()];
        setup.flags.shared = values(&[("x", "b"), ("keep-databases", "2")]);
    });
    let both = [("x", "a"), ("keep-databases", "1,2")];
    second.wait_cluster("the flags of both", |cluster| has(cluster, &both));
    let cluster = first.wait_cluster("the flags of both", |cluster| has(cluster, &both));

    let control = first.control.as_ref().expect("it runs");
    let mut context = control.local.context().expect("a member");
    control.runtime.block_on(context.machine.build_snapshot()).expect("a snapshot");
    let restored = StateMachine::new(cluster.layout, context.raft_log).expect("it can be read");
    assert!(has(&restored.cluster(), &both));
}

#[test]
fn a_search_index_has_one_definition_on_all_nodes_and_in_snapshots() {
    let create = |name: &str, word: &str| IndexEdit::Create(name.into(), vec![word.into()]);
    let first = Node::start("a", 0, |setup| setup.indexes.apply(create("old", "1")).unwrap());
    let second = Node::start("b", 0, |setup| setup.join = vec![first.address()]);
    second.wait_cluster("two replicas", |cluster| is_fully_replicated(cluster, 2));
    assert_eq!(second.operate(Operation::ChangeIndexes(create("new", "2"))), Ok(SimpleReply::Ok));
    let taken = first.operate(Operation::ChangeIndexes(create("new", "3")));
    assert_eq!(taken, Err(INDEX_EXISTS.to_owned()));

    let control = first.control.as_ref().expect("it runs");
    let (mut context, indexes) =
        (control.local.context().expect("a member"), control.local.config.indexes.get());
    assert!(
        indexes
            .iter()
            .map(|(name, words)| (name, words[0][0]))
            .eq([(&b"new"[..], b'2'), (b"old", b'1')])
    );
    control.runtime.block_on(context.machine.build_snapshot()).expect("a snapshot");
    let restored = StateMachine::new(context.machine.cluster().layout, context.raft_log);
    assert_eq!(restored.expect("it can be read").cluster().indexes.as_ref(), Some(&*indexes));
}

#[test]
fn raft_is_restarted_after_stopping_unexpectedly() {
    let mut nodes = three_nodes();
    let dead = nodes.remove(0);
    let control = nodes[0].control.as_ref().expect("it runs");
    let raft = control.local.context().expect("a member").raft;
    control.runtime.spawn(async move { raft.shutdown().await });
    let id = dead.shards.node;
    drop(dead);
    nodes[1].wait_cluster("agreement that a node is down", |cluster| cluster.nodes[&id].is_down);
}

#[test]
fn a_fourth_node_joins_and_a_stopping_one_hands_over() {
    let mut nodes = three_nodes();
    let fourth = Node::start("d", 0, |setup| setup.join = vec![nodes[2].address()]);
    fourth.wait_cluster("share of the groups", |cluster| {
        let id = fourth.shards.node;
        let has = |g: &Group| g.configuration.primary.is_some_and(|primary| primary.node == id);
        cluster.nodes.len() == 4 && cluster.groups.iter().filter(|group| has(group)).count() > 100
    });
    let mut leaving = nodes.swap_remove(0);
    let member = leaving.wait_cluster("node", |_| true).nodes[&leaving.shards.node].info.member;
    leaving.control.as_ref().expect("it runs").hand_over(DEADLINE);
    let now = leaving.wait_cluster("others' primaries", |cluster| {
        cluster.groups.iter().all(|group| group.configuration.primary != Some(member))
    });
    assert!(!now.nodes[&member.node].is_down);
    leaving.kill();
}

#[test]
fn links_cover_all_cores_and_are_reopened() {
    let nodes = three_nodes();
    let linked = |observed: &Observed| {
        (observed.links.len() == 4).then(|| *observed.links.keys().next().unwrap())
    };
    for node in &nodes {
        let (peer, link) = node.wait("links to both others", linked);
        let lost = lock(&node.shards.observed).links.remove(&(peer, link));
        node.control
            .as_ref()
            .expect("it runs")
            .handle()
            .send(ControlRequest::LinkLost { peer, link })
            .expect("the queue has capacity");
        node.wait("new link", linked);
        drop(lost);
    }
}

#[test]
fn wrong_secrets_and_duplicate_names_are_rejected() {
    let nodes = three_nodes();
    let all: Vec<String> = nodes.iter().map(Node::address).collect();
    let rejection = |name: &str, secret: &str| {
        let outsider = Node::start(name, 0, |setup| {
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
    let mut first = Node::start("a", 0, |_| {});
    first.wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let second = Node::start("b", 0, |setup| setup.join = vec![first.address()]);
    let is_complete =
        |cluster: &Cluster| is_served_by(cluster, 2) && is_fully_replicated(cluster, 2);
    let id = second.wait_cluster("cluster of two", is_complete).id;
    let address = first.address();
    let port = address.rsplit_once(':').expect("a port").1.parse().expect("a port");
    first.kill();
    let peers = vec![second.address()];
    let back = Node::start("a", port, |setup| setup.peers = peers);
    assert_eq!(back.wait_cluster("cluster of two", is_complete).id, id);
}

#[test]
fn a_node_leaves() {
    let mut nodes = three_nodes();
    let fourth = Node::start("d", 0, |setup| setup.join = vec![nodes[2].address()]);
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
    let leaving_node = Node::start(&name, 0, |setup| setup.join = vec![fourth.address()]);
    std::thread::sleep(Duration::from_millis(600));
    assert!(lock(&leaving_node.shards.observed).cluster.is_none());
    let started = Instant::now();
    while let Err(reason) = fourth.operate(Operation::Stay { node: name.clone() }) {
        // The node that left may have been the leader.
        assert!(started.elapsed() < DEADLINE, "{reason}");
    }
    leaving_node.wait_cluster("cluster of four", is_complete);
}

#[test]
fn a_first_node_that_has_left_founds_no_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let marker = directory.path().join("cluster.left");
    std::fs::write(&marker, "").unwrap();
    let node = Node::start("a", 0, |setup| setup.data_dir = Some(directory.path().to_owned()));
    let reason = node.reason_to_wait();
    assert!(reason.contains("cluster stay a"), "{reason}");
    std::fs::remove_file(marker).unwrap();
    node.wait_cluster("new cluster", |cluster| cluster.nodes.len() == 1);
}

#[test]
fn a_node_that_waits_for_a_peer_names_it_and_the_cure() {
    let [port] = free_ports::<1>();
    let peer = format!("127.0.0.1:{port}");
    let reason = Node::start("a", 0, |setup| setup.peers = vec![peer.clone()]).reason_to_wait();
    assert!(reason.contains(&peer) && reason.contains("remove it from --peers"), "{reason}");
}

/// Three nodes that persist their Raft logs in these directories.
fn three_nodes_in(directories: &[tempfile::TempDir; 3], ports: [u16; 3]) -> Vec<Node> {
    let all: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let start = |index: usize| {
        Node::start(["a", "b", "c"][index], ports[index], |setup| {
            setup.peers = all.clone();
            setup.data_dir = Some(directories[index].path().to_owned());
        })
    };
    (0..3).map(start).collect()
}

#[test]
fn cluster_reforms_after_all_addresses_change() {
    let directories = [(); 3].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let start_all = || three_nodes_in(&directories, free_ports());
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
    let directory = tempfile::tempdir().expect("a temporary directory");
    let start = |join: Vec<String>| {
        Node::start("a", 0, |setup| {
            setup.data_dir = Some(directory.path().to_owned());
            setup.join = join;
        })
    };
    start(Vec::new()).wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let other = Node::start("b", 0, |_| {});
    other.wait_cluster("another cluster", |cluster| is_served_by(cluster, 1));
    let lost = start(vec![other.address()]);
    let reason = lost.wait("rejection", |observed| observed.exit.clone()?.err());
    assert!(reason.contains("choose an empty --data-dir"), "{reason}");
}

#[test]
fn third_node_relays_between_two_others() {
    let nodes = three_nodes();
    let control = nodes[0].control.as_ref().expect("it runs");
    let (local, relay_address) = (control.local.clone(), nodes[2].address());
    let handshake = async {
        let stream = relay::connect(&local, &relay_address, NodeId::of_name("b")).await?;
        authenticate(&local, stream, local.hello(Purpose::Control)).await
    };
    let (_, hello) = control.runtime.block_on(handshake).expect("both can reach the relay");
    assert_eq!(hello.name, "b");
    let outsider = relay::connect(&local, &relay_address, NodeId::of_name("x"));
    assert!(control.runtime.block_on(outsider).is_err(), "only members are connected");
}

#[test]
fn cluster_with_data_directories_survives_a_full_restart() {
    let ports = free_ports::<3>();
    let directories = [(); 3].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let start_all = || three_nodes_in(&directories, ports);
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
