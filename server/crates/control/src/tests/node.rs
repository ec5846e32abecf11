//! A control thread with mock shards, in the simulation.

use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::sleep;
use velodrome_acl::users::LatestUsers;
use velodrome_config::ClusterSecrets;
use velodrome_protocol::resp::SimpleReply;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Cluster, Layout, NodeInfo, Primaries};
use velodrome_ring::replication::Member;

use super::shards::{MockShards, Observed};
use crate::local::{LocalNode, RaftContext, lock};
use crate::member::hand_over;
use crate::participate::Event;
use crate::registry::ScriptRegistry;
use crate::simulation::{Process, World};
use crate::{ControlConfig, Operation, open, operate};

/// How often the shards repeat their proposals, which may get lost.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);

/// Dropping it is a crash.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) port: u16,
    pub(super) process: Rc<Process>,
    pub(super) local: Arc<LocalNode>,
    pub(super) shards: Arc<MockShards>,
    pub(super) users: Arc<LatestUsers>,
    pub(super) scripts: Arc<ScriptRegistry>,
    world: World,
}

impl Node {
    /// With port 0, it gets a free one.
    pub(super) fn start(
        world: &World,
        name: &str,
        port: u16,
        configure: impl FnOnce(&mut ControlConfig),
    ) -> Node {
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
            is_name_derived: false,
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
        let shards = Arc::new(MockShards { node, ..MockShards::default() });
        let port = if port == 0 { world.free_port() } else { port };
        let process = world.start_process(port);
        let opened = open(setup, process.host().clone(), shards.clone(), Arc::default());
        let (local, task) = process.block_on(opened).expect("the peer port is free");
        assert!(shards.requests.set(local.requests.clone()).is_ok(), "it is set once");
        process.enter(|| local.step(Event::Loaded));
        process.spawn(task);
        process.spawn(resend_proposals(shards.clone()));
        let (name, world) = (name.to_owned(), world.clone());
        Node { name, port, process, local, shards, users, scripts, world }
    }

    pub(super) fn address(&self) -> String {
        self.local.info.peer_address.clone()
    }

    pub(super) fn context(&self) -> RaftContext {
        self.local.context().expect("a member")
    }

    pub(super) fn is_leader(&self) -> bool {
        self.local.context().is_some_and(|it| it.raft.leader_id() == Some(it.raft_id))
    }

    /// Waits until `find` returns a value for what the shards have observed.
    pub(super) fn wait<T>(&self, what: &str, mut find: impl FnMut(&Observed) -> Option<T>) -> T {
        let observed = &self.shards.observed;
        let found = self.world.run_until(|| self.process.enter(|| find(&lock(observed))));
        found.unwrap_or_else(|| {
            let Observed { cluster, exit, .. } = &*lock(observed);
            let cluster = cluster.as_ref().map(|cluster| (cluster.id, &cluster.nodes));
            panic!("{}: no {what}: {cluster:?}, exit: {exit:?}", self.name)
        })
    }

    /// Waits until the cluster state satisfies `predicate`.
    pub(super) fn wait_cluster(
        &self,
        what: &str,
        predicate: impl Fn(&Cluster) -> bool,
    ) -> Arc<Cluster> {
        self.wait(what, |observed| observed.cluster.clone().filter(|cluster| predicate(cluster)))
    }

    /// Why the node has not joined or founded a cluster.
    pub(super) fn reason_to_wait(&self) -> String {
        self.wait("reason to wait", |_| self.local.waits_for())
    }

    /// Runs a task on the node's control thread, and waits for its output.
    pub(super) fn run<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let mut output = self.process.spawn(task);
        self.wait("end of a task", |_| output.try_recv().ok())
    }

    pub(super) fn submit(
        &self,
        operation: Operation,
    ) -> oneshot::Receiver<Result<SimpleReply, String>> {
        let local = self.local.clone();
        self.process.spawn(async move { operate::run(&local, operation).await })
    }

    pub(super) fn operate(&self, operation: Operation) -> Result<SimpleReply, String> {
        let mut reply = self.submit(operation);
        self.wait("reply", |_| reply.try_recv().ok())
    }

    /// Repeats an operation that fails until the cluster has noticed something.
    pub(super) fn insist(&self, operation: &Operation) -> SimpleReply {
        let reply = self.world.run_until(|| self.operate(operation.clone()).ok());
        reply.unwrap_or_else(|| panic!("{operation:?}: {:?}", self.operate(operation.clone())))
    }

    pub(super) fn status(&self) -> serde_json::Value {
        match self.operate(Operation::Status) {
            Ok(SimpleReply::Text(status)) => serde_json::from_str(&status).expect("JSON"),
            other => panic!("it is a member: {other:?}"),
        }
    }

    /// What SIGTERM begins with. Returns whether it has ended in time.
    pub(super) fn hand_over(&self, time_limit: Duration) -> bool {
        let local = self.local.clone();
        self.run(async move { tokio::time::timeout(time_limit, hand_over(&local)).await.is_ok() })
    }
}

async fn resend_proposals(shards: Arc<MockShards>) {
    loop {
        sleep(RESEND_INTERVAL).await;
        shards.act();
    }
}
