//! Ends all faults, applies the cures that the nodes name, and checks what must hold then.

use std::collections::BTreeSet;
use std::time::Duration;

use velodrome_config::cluster_wide;
use velodrome_control::Operation;
use velodrome_ring::planner::YIELD_MS_MAX;

use super::deployment::{Deployment, Fate};
use super::faults;
use super::node::Node;
use super::operations::{Submitted, has_created};
use super::setup::parse;

/// Once all faults have ended, or after a cure, one cluster serves within this time.
pub(super) const RECOVERY_MAX: Duration = Duration::from_secs(10);
/// A migration may wait for a node that has handed over its groups.
const SETTLING_MAX: Duration = Duration::from_millis(YIELD_MS_MAX + 30_000);
/// How long the operator waits before a cure that a node does not need in a healthy cluster.
const PATIENCE: Duration = Duration::from_secs(3);
/// The reasons for an exit that end with the faults.
const HEALED: [&str; 4] =
    ["No space left", "no storage space", "check the disk", "synchronize the clocks"];
/// Nodes that keep exiting or restarting must not keep the operator busy for ever.
const CURING_MAX: Duration = Duration::from_mins(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The operator of a deployment whose faults have ended.
struct Operator<'a> {
    deployment: &'a mut Deployment,
    cured_at: Duration,
    /// The last operation that was a cure.
    submitted: Option<Submitted>,
    /// The nodes that were forgotten or readmitted. That may take several attempts, but counts once.
    named: BTreeSet<String>,
}

/// Waits until one cluster serves, and has a ready node on each machine.
pub(super) fn recover(deployment: &mut Deployment) -> Result<(), String> {
    tracing::warn!(now = ?deployment.world.now(), "all faults end");
    faults::heal(deployment);
    let cured_at = deployment.world.now();
    let mut operator = Operator { deployment, cured_at, submitted: None, named: BTreeSet::new() };
    let (healed_at, mut served_at) = (cured_at, cured_at);
    loop {
        operator.cure()?;
        // A node that was draining when the faults ended restarts later.
        let cured_at = operator.cured_at.max(operator.deployment.started_at);
        let deployment = &mut *operator.deployment;
        let now = deployment.world.now();
        if let Ok(cluster) = deployment.one_cluster() {
            if cluster.nodes.values().all(|it| !it.is_leaving) && deployment.is_replicated() {
                return Ok(());
            }
            served_at = now;
        }
        if now > served_at.max(cured_at) + RECOVERY_MAX || now > healed_at + CURING_MAX {
            return Err(format!("no recovery {}", deployment.describe()));
        }
        if now > cured_at + SETTLING_MAX {
            return Err(format!("not settled {}", deployment.describe()));
        }
        deployment.run_for(POLL_INTERVAL);
    }
}

impl Operator<'_> {
    fn cure(&mut self) -> Result<(), String> {
        for at in self.deployment.in_service().collect::<Vec<_>>() {
            if self.deployment.machines[at].node.is_none() {
                self.restart(at)?;
            }
        }
        let is_due = self.deployment.world.now() > self.cured_at + PATIENCE;
        if is_due && !self.submitted.as_ref().is_some_and(Submitted::is_pending) {
            self.deployment
                .in_service()
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|at| self.end_wait(at));
            self.forget_missing_member();
        }
        Ok(())
    }

    /// Starts a node that is stopped, or has exited and named a cure.
    fn restart(&mut self, at: usize) -> Result<(), String> {
        match self.deployment.machines[at].failure.take().map(|it| it.text) {
            Some(text) if text.contains("second cluster") => {
                for at in self.deployment.last_seen_with(at) {
                    self.deployment.stop(at, Fate::Wiped);
                }
            }
            Some(text) if text.contains("choose an empty --data-dir") => {
                self.deployment.stop(at, Fate::Wiped);
            }
            Some(text) if !HEALED.iter().any(|it| text.contains(it)) => {
                return Err(format!("node {at} has exited: {text}"));
            }
            Some(_) | None => {}
        }
        self.deployment.start(at);
        self.record_cure(&format!("starting node {at}"));
        Ok(())
    }

    /// Does what a node asks for that is in no cluster, or cannot find its own.
    fn end_wait(&mut self, at: usize) {
        if self.is_stranded(at) {
            return self.deployment.stop(at, Fate::Crashed);
        }
        let node = self.deployment.node(at);
        let Some(reason) = node.waits_for() else { return };
        let name = node.name().to_owned();
        let member = self.deployment.any_member();
        if reason.contains("--join") && member.is_some() {
            self.deployment.machines[at].joins = member;
        } else if reason.contains("cluster.left") {
            self.deployment.stop(at, Fate::Wiped);
            return;
        } else if member.is_none() {
            self.deployment.machines[at].joins = None;
        }
        let (wanted, has) = (parse(&self.deployment.flags(at)), self.deployment.node(at).config());
        if (&wanted.peers, &wanted.join) != (&has.peers, &has.join) {
            self.deployment.stop(at, Fate::Crashed);
        } else if let Some(member) = member.filter(|_| reason.contains("cluster stay")) {
            self.submit(
                member,
                Operation::Stay { node: name.clone() },
                format!("readmitting {name}"),
            );
        }
    }

    /// Whether a node was removed, and all others have moved to addresses that it does not know. It reports
    /// that it has no leader, and needs a restart with the current `--peers`.
    fn is_stranded(&self, at: usize) -> bool {
        let (deployment, node) = (&*self.deployment, self.deployment.node(at));
        let Some(cluster) = node.cluster() else { return false };
        let members = cluster.nodes.values().map(|it| it.info.peer_address.clone());
        let configured = node.config().peers.iter().chain(&node.config().join);
        let known: Vec<_> = members.chain(configured.map(ToString::to_string)).collect();
        let is_unconnected = |other: &Node| {
            let names = other.control().map(|it| it.member_names()).unwrap_or_default();
            !known.contains(&format!("127.0.0.1:{}", other.config().peer_port()))
                && !names.is_empty()
                && names.iter().all(|name| name != node.name())
        };
        let mut others = deployment.running().filter(|it| it.name() != node.name()).peekable();
        others.peek().is_some() && others.all(is_unconnected)
    }

    /// Forgets a member that `velodrome cluster status` shows at some node, and that no machine runs.
    fn forget_missing_member(&mut self) {
        let deployment = &*self.deployment;
        let runs = |name: &String| deployment.running().any(|it| it.name() == name);
        let missing_at = |at: usize| {
            let names =
                deployment.node(at).control().map(|it| it.member_names()).unwrap_or_default();
            names.into_iter().filter(|name| !runs(name)).map(move |name| (at, name))
        };
        let running = deployment.in_service().filter(|at| deployment.machines[*at].node.is_some());
        let mut missing: Vec<_> = running.flat_map(missing_at).collect();
        if !missing.is_empty() {
            let (at, name) =
                missing.swap_remove(deployment.world.draw(0..missing.len() as u64) as usize);
            self.submit(at, Operation::Forget { node: name.clone() }, format!("forgetting {name}"));
        }
    }

    fn submit(&mut self, at: usize, operation: Operation, cure: String) {
        let node = self.deployment.machines[at].node.as_ref();
        self.submitted = node.and_then(|node| Submitted::new(node, operation));
        if self.named.insert(cure.clone()) {
            // The next cure need not wait.
            self.record_cure(&cure);
            self.cured_at -= PATIENCE;
        }
    }

    fn record_cure(&mut self, cure: &str) {
        self.cured_at = self.deployment.world.now();
        tracing::warn!(now = ?self.cured_at, "{cure}");
    }
}

/// Checks the keys of a cluster that serves, and ends the clients' writes.
pub(super) fn check_keys(deployment: &mut Deployment) -> Result<(), String> {
    deployment.clients.iter_mut().for_each(|client| client.is_auditor = true);
    deployment.wait(|it| it.clients.iter().all(|client| !client.is_writing(&it.history)))?;
    let from = deployment.history.len();
    deployment
        .wait(|it| it.history.audit(from).is_some())
        .map_err(|it| format!("no read succeeds {it}"))?;
    deployment.clients.clear();
    let orders = deployment.history.audit(from).expect("it has succeeded");
    deployment.history.check_origins(&orders)?;
    if deployment.losses.allows_early_reads() {
        deployment.history.forget_early_reads(&orders);
    }
    if deployment.losses.excuse().is_none() {
        deployment.history.check_serializable(&orders)?;
    }
    deployment.wait(|it| differing_replicas(it).is_none()).map_err(|it| {
        format!(
            "the replicas of {} differ {it}",
            differing_replicas(deployment).unwrap_or_default()
        )
    })
}

/// A key whose replicas differ.
fn differing_replicas(deployment: &Deployment) -> Option<String> {
    let cluster = deployment.running().find_map(Node::cluster)?;
    let items: Vec<_> = deployment.running().map(|node| (node.member(), node.items())).collect();
    let (_, key) = items.iter().flat_map(|(_, items)| items.keys()).find(|item| {
        let holders: Vec<_> = cluster.holders(item.0.group()).map(Some).collect();
        let values = items
            .iter()
            .filter(|(member, _)| holders.contains(member))
            .map(|(_, it)| it.get(*item));
        values.collect::<BTreeSet<_>>().len() > 1
    })?;
    Some(String::from_utf8_lossy(key).into_owned())
}

/// Checks that the operations have ended, and that the nodes agree on their results.
pub(super) fn check_operations(
    deployment: &mut Deployment,
    submitted: &[Submitted],
) -> Result<(), String> {
    let may_have_lost_entries = deployment.losses.may_have_lost_entries();
    if let Some(revision) = deployment.fork.filter(|_| !may_have_lost_entries) {
        return Err(format!("two nodes had different states at revision {revision}"));
    }
    for one @ Submitted { operation, .. } in submitted {
        deployment
            .wait(|_| !one.is_pending())
            .map_err(|_| format!("{operation:?} has not ended"))?;
        if one.is_acknowledged() && !may_have_lost_entries {
            let found = deployment.wait(|it| it.running().all(|node| has_created(node, operation)));
            found.map_err(|_| format!("{operation:?} was acknowledged, and is lost"))?;
        }
    }
    let shared = |node: &Node| {
        let state = node.state();
        let mut settings = cluster_wide::compared(&state.config());
        settings.retain(|name, _| cluster_wide::sharing(name).is_some());
        (
            settings,
            state.users.get().to_cluster().rules,
            state.script_store.get(),
            state.indexes.get(),
        )
    };
    let agree = |it: &Deployment| {
        it.running().map(shared).collect::<Vec<_>>().windows(2).all(|it| it[0] == it[1])
    };
    let agreed = deployment.wait(agree);
    agreed.map_err(|_| {
        format!("the nodes differ: {:?}", deployment.running().map(shared).collect::<Vec<_>>())
    })
}
