//! Runs several control threads in one process over loopback. Mock shards only make the proposals
//! that replicas would make.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::mpsc::channel;
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use velodrome_access::users::{Edit, LatestUsers};
use velodrome_protocol::resp::Done;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, GROUP_COUNT, Group, Layout, NodeInfo, NodeState};
use velodrome_ring::programs::{Before, Lesson};
use velodrome_ring::replication::{Configuration, Member, Proposal, Version};

use super::handshake::Purpose;
use super::local::lock;
use super::peer::greet;
use super::{Ask, Asks, Control, News, Operation, Setup, Shards, relay, start};
use crate::features::Features;
use crate::programs::LatestPrograms;

/// The timeout for every wait. Only a failing test reaches it.
const DEADLINE: Duration = Duration::from_secs(20);

/// The shards of one node. They record events and act as replicas without data.
#[derive(Default)]
struct Replicas {
    node: NodeId,
    seen: Mutex<Seen>,
    news: Condvar,
    asks: OnceLock<Asks>,
    /// Groups that report load, and since when.
    busy: OnceLock<(Vec<u16>, Instant)>,
}

#[derive(Default)]
struct Seen {
    cluster: Option<Arc<Cluster>>,
    links: BTreeMap<(Member, u16), OwnedFd>,
    parted: Option<Result<(), String>>,
}

impl Shards for Replicas {
    fn count(&self) -> u16 {
        2
    }

    fn tell(&self, shard: u16, news: News) {
        let mut seen = lock(&self.seen);
        match news {
            News::Cluster { cluster, .. } if shard == 0 => seen.cluster = Some(cluster),
            News::Cluster { .. } => {}
            News::Link { peer, link, socket, .. } => {
                assert_eq!(link % 2, shard);
                seen.links.insert((peer, link), socket);
            }
        }
        drop(seen);
        self.act();
        self.news.notify_all();
    }

    fn silent(&self, _: BTreeSet<NodeId>) {}

    fn figures(&self) -> Vec<u8> {
        Vec::new()
    }

    fn note_figures(&self, _: NodeId, _: Vec<u8>) {}

    fn memory_of(&self, _: NodeId) -> Option<crate::NodeMemory> {
        None
    }

    fn costs_us(&self) -> Vec<u64> {
        let mut costs_us = vec![0; GROUP_COUNT];
        if let Some((groups, since)) = self.busy.get() {
            let cost_us = since.elapsed().as_micros() as u64 / 10;
            groups.iter().for_each(|group| costs_us[usize::from(*group)] = cost_us);
        }
        costs_us
    }

    fn parted(&self, outcome: Result<(), String>) {
        lock(&self.seen).parted = Some(outcome);
        self.news.notify_all();
    }
}

impl Replicas {
    /// Proposes what replicas would propose.
    fn act(&self) {
        let Some(cluster) = lock(&self.seen).cluster.clone() else { return };
        let Some(me) = cluster.nodes.get(&self.node).map(|state| state.info.member) else { return };
        let act = |configuration: &Configuration| {
            let &Configuration { revision, epoch, primary, .. } = configuration;
            if primary.is_none() && configuration.copies.contains(&me) {
                let position = Version::new(epoch - 1, 0);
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
        let groups = (0..).zip(&cluster.groups);
        let commands: Vec<_> =
            groups.filter_map(|(group, state)| Some((group, act(&state.configuration)?))).collect();
        if let Some(asks) = self.asks.get().filter(|_| !commands.is_empty()) {
            let _ = asks.send(Ask::Propose(commands));
        }
    }
}

struct Node {
    name: String,
    port: u16,
    control: Option<Control>,
    shards: Arc<Replicas>,
    users: Arc<LatestUsers>,
    programs: Arc<LatestPrograms>,
}

impl Node {
    fn start(name: &str, port: u16, configure: impl FnOnce(&mut Setup)) -> Node {
        // Honour RUST_LOG; the output is shown if the test fails.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let node = NodeId::of_name(name);
        let mut setup = Setup {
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
            secret: Some(b"secret".to_vec()),
            certificates: None,
            data_dir: None,
            users: Arc::default(),
            programs: Arc::default(),
            layout: Layout { copies: 3, virtual_nodes: 150 },
            replace_after_ms: 30_000,
            probe_interval: Duration::from_millis(300),
        };
        configure(&mut setup);
        let (users, programs) = (setup.users.clone(), setup.programs.clone());
        let shards = Arc::new(Replicas { node, ..Replicas::default() });
        let control = start(setup, shards.clone()).expect("the peer port is free");
        assert!(shards.asks.set(control.asks()).is_ok(), "it is set once");
        control.enter();
        Node { name: name.to_owned(), port, control: Some(control), shards, users, programs }
    }

    fn address(&self) -> String {
        self.control.as_ref().expect("it runs").peer_address().to_owned()
    }

    /// Waits until `predicate` returns a value for what the shards have observed.
    fn wait<T>(&self, what: &str, mut is_there: impl FnMut(&Seen) -> Option<T>) -> T {
        let started = Instant::now();
        loop {
            let seen = lock(&self.shards.seen);
            if let Some(found) = is_there(&seen) {
                return found;
            }
            if started.elapsed() > DEADLINE {
                let cluster = seen.cluster.as_ref().map(|cluster| (cluster.id, &cluster.nodes));
                panic!("{}: no {what}: {cluster:?}, parted: {:?}", self.name, seen.parted);
            }
            let waited = self.shards.news.wait_timeout(seen, Duration::from_millis(50));
            drop(waited.expect("no thread has panicked"));
            // Resend proposals, which may get lost.
            self.shards.act();
        }
    }

    /// Waits until the cluster state satisfies `predicate`.
    fn wait_cluster(&self, what: &str, is_so: impl Fn(&Cluster) -> bool) -> Arc<Cluster> {
        self.wait(what, |seen| seen.cluster.clone().filter(|cluster| is_so(cluster)))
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
    let seen = second.wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2));
    let same = first.wait_cluster("cluster of two", |cluster| is_served_by(cluster, 2));
    assert_eq!(seen.id, same.id);
}

/// If a node was marked down under another leader, only it can mark itself up once it leads.
#[test]
fn leader_marks_itself_up() {
    let node = Node::start("a", 0, |_| {});
    let cluster = node.wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let member = cluster.nodes[&NodeId::of_name("a")].info.member;
    let control = node.control.as_ref().expect("it runs");
    let local = control.local.clone();
    let is_down = vec![Change::Down { member, is_down: true }];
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
        let all: Vec<String> =
            ports.iter().map(|port| format!("http://127.0.0.1:{port}/")).collect();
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
        let is_whole = |cluster: &Cluster| is_served_by(cluster, 3);
        let ids: Vec<u128> =
            nodes.iter().map(|node| node.wait_cluster("whole cluster", is_whole).id).collect();
        assert!(ids[0] != 0 && ids.iter().all(|&id| id == ids[0]), "{ids:?}");
    }
}

/// Three nodes that have formed a cluster.
fn trio() -> Vec<Node> {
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
    let started = Instant::now();
    let votes = |node: &serde_json::Value| node["is_voter"] == true;
    while !nodes[0].status()["nodes"].as_array().is_some_and(|nodes| nodes.iter().all(votes)) {
        assert!(started.elapsed() < DEADLINE, "not all nodes are voters: {}", nodes[0].status());
    }
    nodes
}

impl Node {
    fn operate(&self, operation: Operation) -> Result<Done, String> {
        let (sender, answer) = channel();
        let asks = self.shards.asks.get().expect("it runs");
        asks.operate(operation, move |outcome| _ = sender.send(outcome));
        answer.recv_timeout(DEADLINE).expect("a response")
    }

    fn status(&self) -> serde_json::Value {
        match self.operate(Operation::Status) {
            Ok(Done::Text(status)) => serde_json::from_str(&status).expect("JSON"),
            other => panic!("it is a member: {other:?}"),
        }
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
    let nodes = trio();
    let set = |name: &str| {
        let rules = vec!["on".to_owned(), format!(">{name}")];
        Operation::Users(Edit::Set { name: name.to_owned(), rules })
    };
    let names = ["ann", "bob", "eve"];
    // Concurrent changes on all nodes must all be applied.
    std::thread::scope(|scope| {
        for (node, name) in nodes.iter().zip(names) {
            scope.spawn(move || assert_eq!(node.operate(set(name)), Ok(Done::Ok)));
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
    assert_eq!(late.operate(Operation::Users(gone)), Ok(Done::Count(1)));
    assert!(late.users.get().get("ann").is_none(), "a change is visible on its own node at once");
    for node in nodes {
        assert!(
            node.users.get().get("ann").is_none(),
            "a revocation applies on every node at once"
        );
    }
}

#[test]
fn all_nodes_have_the_same_functions() {
    let libraries = |text: &str| BTreeMap::from([("lib".to_owned(), text.into())]);
    let brought = Lesson::Load { libraries: libraries("old"), before: Before::Stay };
    let founder =
        Node::start("a", 0, |setup| setup.programs.learn(brought).expect("it is standalone"));
    let joins = |name| Node::start(name, 0, |setup| setup.join = vec![founder.address()]);
    let nodes = [&founder, &joins("b"), &joins("c")];
    let lesson = Lesson::Load { libraries: libraries("new"), before: Before::Replaced };
    let teach = |node: &Node, lesson: &Lesson| {
        node.operate(Operation::Teach(lesson.clone(), Done::Text("lib".to_owned())))
    };
    // Nodes learn each other's features only once they are linked.
    let started = Instant::now();
    while let Err(reason) = teach(nodes[1], &lesson) {
        assert!(started.elapsed() < DEADLINE, "{reason}");
        std::thread::sleep(Duration::from_millis(20));
    }
    // Cluster clients send the change to every node.
    for node in nodes {
        node.wait_cluster("functions", |cluster| cluster.programs.know(&lesson));
        assert_eq!(teach(node, &lesson), Ok(Done::Text("lib".to_owned())));
    }
    let late = joins("d");
    for node in nodes.into_iter().chain([&late]) {
        node.wait("functions", |_| {
            (node.programs.get().libraries == libraries("new")).then_some(())
        });
    }
    let other = Lesson::Load { libraries: libraries("other"), before: Before::Stay };
    assert_eq!(teach(&late, &other), Err("Library 'lib' already exists".to_owned()));
}

#[test]
fn leader_crashes_and_rejoins() {
    death_and_return(true);
}

#[test]
fn follower_crashes_and_rejoins() {
    death_and_return(false);
}

fn death_and_return(of_leader: bool) {
    let mut nodes = trio();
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
            && has_full_copies(cluster, 3)
    });
}

/// Whether each group has `count` replicas on current incarnations.
fn has_full_copies(cluster: &Cluster, copies: usize) -> bool {
    (0..cluster.groups.len() as u16).all(|group| cluster.holders(group).count() == copies)
}

#[test]
fn busy_groups_are_spread_over_the_nodes() {
    let nodes = trio();
    let cluster = nodes[0].wait_cluster("three replicas", |cluster| has_full_copies(cluster, 3));
    let busiest = NodeId::of_name("a");
    let led =
        (0..GROUP_COUNT as u16).filter(|it| cluster.placement.group_owners(*it)[0] == busiest);
    let busy: Vec<u16> = led.take(6).collect();
    for node in &nodes {
        node.shards.busy.set((busy.clone(), Instant::now())).expect("it is set once");
    }
    nodes[0].wait_cluster("balanced load", |cluster| {
        let primary = |group: &u16| cluster.groups[usize::from(*group)].configuration.primary;
        let led_by = |node: &NodeId| {
            busy.iter().filter(|it| primary(it).is_some_and(|it| it.node == *node)).count()
        };
        cluster.nodes.keys().all(|node| led_by(node) == 2)
    });
}

#[test]
fn raft_is_restarted_after_stopping_unexpectedly() {
    let mut nodes = trio();
    let dead = nodes.remove(0);
    let control = nodes[0].control.as_ref().expect("it runs");
    let raft = control.local.seat().expect("a member").raft;
    control.runtime.spawn(async move { raft.shutdown().await });
    let id = dead.shards.node;
    drop(dead);
    nodes[1].wait_cluster("agreement that a node is down", |cluster| cluster.nodes[&id].is_down);
}

#[test]
fn a_fourth_node_joins_and_a_stopping_one_hands_over() {
    let mut nodes = trio();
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
    let nodes = trio();
    let linked = |seen: &Seen| (seen.links.len() == 4).then(|| *seen.links.keys().next().unwrap());
    for node in &nodes {
        let (peer, link) = node.wait("links to both others", linked);
        let lost = lock(&node.shards.seen).links.remove(&(peer, link));
        node.shards
            .asks
            .get()
            .expect("it runs")
            .send(Ask::LinkLost { peer, link })
            .expect("the queue has capacity");
        node.wait("new link", linked);
        drop(lost);
        let cluster = node.wait_cluster("whole cluster", |cluster| cluster.nodes.len() == 3);
        let members = || cluster.nodes.values().map(|state| state.info.member);
        let local = &node.control.as_ref().expect("it runs").local;
        assert!(local.all_know(members(), Features::OWN));
        assert!(!local.all_know(members(), Features::UNKNOWN));
    }
}

#[test]
fn wrong_secrets_and_duplicate_names_are_rejected() {
    let nodes = trio();
    let all: Vec<String> = nodes.iter().map(Node::address).collect();
    let refusal = |name: &str, secret: &[u8]| {
        let stranger = Node::start(name, 0, |setup| {
            setup.peers = all.clone();
            setup.secret = Some(secret.to_vec());
        });
        stranger.wait("rejection", |seen| seen.parted.clone()?.err())
    };
    assert!(refusal("d", b"guess").contains("cluster secret"));
    assert!(refusal("a", b"secret").contains("--node-id"));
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
    let is_whole = |cluster: &Cluster| is_served_by(cluster, 2) && has_full_copies(cluster, 2);
    let id = second.wait_cluster("cluster of two", is_whole).id;
    let address = first.address();
    let port = address.rsplit_once(':').expect("a port").1.parse().expect("a port");
    first.kill();
    let peers = vec![second.address()];
    let back = Node::start("a", port, |setup| setup.peers = peers);
    assert_eq!(back.wait_cluster("cluster of two", is_whole).id, id);
}

#[test]
fn a_node_leaves() {
    let mut nodes = trio();
    let fourth = Node::start("d", 0, |setup| setup.join = vec![nodes[2].address()]);
    let is_whole = |cluster: &Cluster| is_served_by(cluster, 4) && has_full_copies(cluster, 3);
    fourth.wait_cluster("cluster of four", is_whole);
    let leaver = nodes.remove(1);
    let stays = fourth.operate(Operation::Stay { node: leaver.name.clone() });
    assert!(stays.unwrap_err().contains("not leaving"));
    let leave = |dry_run| Operation::Leave { node: leaver.name.clone(), dry_run };
    let Ok(Done::Text(text)) = fourth.operate(leave(true)) else { panic!("it may leave") };
    assert!(text.contains("node d gets"), "{text}");
    fourth.operate(leave(false)).expect("it may leave");
    leaver.wait("end", |seen| seen.parted.clone()?.ok());
    let rest = |cluster: &Cluster| is_served_by(cluster, 3) && has_full_copies(cluster, 3);
    fourth.wait_cluster("cluster of three", rest);
    // A supervisor restarts it, but it has not been readmitted yet.
    let name = leaver.name.clone();
    drop(leaver);
    let leaver = Node::start(&name, 0, |setup| setup.join = vec![fourth.address()]);
    std::thread::sleep(Duration::from_millis(600));
    assert!(lock(&leaver.shards.seen).cluster.is_none());
    let started = Instant::now();
    while let Err(reason) = fourth.operate(Operation::Stay { node: name.clone() }) {
        // The node that left may have been the leader.
        assert!(started.elapsed() < DEADLINE, "{reason}");
    }
    leaver.wait_cluster("cluster of four", is_whole);
}

/// Three nodes that persist their Raft logs in these directories.
fn trio_in(folders: &[tempfile::TempDir; 3], ports: [u16; 3]) -> Vec<Node> {
    let all: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let start = |index: usize| {
        Node::start(["a", "b", "c"][index], ports[index], |setup| {
            setup.peers = all.clone();
            setup.data_dir = Some(folders[index].path().to_owned());
        })
    };
    (0..3).map(start).collect()
}

#[test]
fn cluster_reforms_after_all_addresses_change() {
    let folders = [(); 3].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let start_all = || trio_in(&folders, free_ports());
    let is_whole = |cluster: &Cluster| is_served_by(cluster, 3) && has_full_copies(cluster, 3);
    let nodes = start_all();
    let id = nodes[0].wait_cluster("whole cluster", is_whole).id;
    nodes.iter().for_each(|node| _ = node.wait_cluster("whole cluster", is_whole));
    drop(nodes);
    let nodes = start_all();
    let addresses: BTreeSet<String> = nodes.iter().map(Node::address).collect();
    for node in &nodes {
        let after = node.wait_cluster("cluster at its new addresses", |cluster| {
            let known = cluster.nodes.values().map(|state| state.info.peer_address.clone());
            is_whole(cluster) && known.collect::<BTreeSet<_>>() == addresses
        });
        assert_eq!(after.id, id);
    }
}

#[test]
fn data_directory_of_another_cluster_is_rejected() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let start = |join: Vec<String>| {
        Node::start("a", 0, |setup| {
            setup.data_dir = Some(folder.path().to_owned());
            setup.join = join;
        })
    };
    start(Vec::new()).wait_cluster("cluster of one", |cluster| is_served_by(cluster, 1));
    let other = Node::start("b", 0, |_| {});
    other.wait_cluster("another cluster", |cluster| is_served_by(cluster, 1));
    let lost = start(vec![other.address()]);
    let reason = lost.wait("rejection", |seen| seen.parted.clone()?.err());
    assert!(reason.contains("choose an empty --data-dir"), "{reason}");
}

#[test]
fn third_node_relays_between_two_others() {
    let nodes = trio();
    let control = nodes[0].control.as_ref().expect("it runs");
    let (local, between) = (control.local.clone(), nodes[2].address());
    let meeting = async {
        let stream = relay::ask(&local, &between, NodeId::of_name("b")).await?;
        greet(&local, stream, Purpose::Control).await
    };
    let (_, hello) = control.runtime.block_on(meeting).expect("both can reach the relay");
    assert_eq!(hello.name, "b");
    let stranger = relay::ask(&local, &between, NodeId::of_name("x"));
    assert!(control.runtime.block_on(stranger).is_err(), "only members are connected");
}

#[test]
fn cluster_with_data_directories_survives_a_full_restart() {
    let ports = free_ports::<3>();
    let folders = [(); 3].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let start_all = || trio_in(&folders, ports);
    let is_whole = |cluster: &Cluster| is_served_by(cluster, 3) && has_full_copies(cluster, 3);
    let nodes = start_all();
    let before = nodes[0].wait_cluster("whole cluster", is_whole);
    nodes.iter().for_each(|node| _ = node.wait_cluster("whole cluster", is_whole));
    drop(nodes);
    let nodes = start_all();
    for node in &nodes {
        let after = node.wait_cluster("whole cluster again", |cluster| {
            let is_new = |(id, state): (&NodeId, &NodeState)| {
                state.info.member > before.nodes[id].info.member
            };
            is_whole(cluster) && cluster.nodes.iter().all(is_new)
        });
        assert_eq!(after.id, before.id);
    }
}
