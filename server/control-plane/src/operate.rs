//! Executes administrative operations on the cluster.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use velodrome_access::users::{Edit, Users};
use velodrome_protocol::resp::Done;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::{Change, Cluster, NodeState};
use velodrome_ring::programs::Lesson;
use velodrome_ring::replication::Member;

use super::local::{Local, Seat};
use super::{capacity, catch_up, figures, recovery};
use crate::features::Features;
use crate::news::Operation;
use crate::status::{Council, WAITING, seen, status, without};

/// Maximum compare-and-set attempts when other nodes change the users concurrently.
const USERS_TRIES_MAX: usize = 10;
/// How long to wait for a committed change to be applied on this node.
const HEAR_WITHIN: Duration = Duration::from_secs(2);
const UNHEARD: &str = "the change is committed, but this node has not applied it yet";

/// Executes an operation. An error states the fix.
pub(crate) async fn run(local: &Arc<Local>, operation: Operation) -> Result<Done, String> {
    let seat = local.seat().ok_or(WAITING)?;
    let cluster = seat.machine.cluster();
    let has_leader = local.has_leader(&seat, recovery::PATIENCE);
    let told = match operation {
        Operation::Status => {
            let leader = seat.leader().filter(|_| has_leader);
            let council = Council {
                term: seat.raft.metrics().borrow().current_term,
                leader: leader.map(|(_, at)| at.node),
                voters: seat.machine.voters(),
            };
            status(&seen(&cluster, &local.silent(&seat)), seat.member.node, &council)
        }
        Operation::Failover { node } => {
            let node = find(&cluster, &node)?;
            let (member, name) = (node.info.member, &node.info.name);
            if !can_yield(&cluster, member) {
                return Err(format!(
                    "no other node has live replicas of the groups that {name} serves"
                ));
            }
            local.commit(vec![Change::Yield { member, is_yielding: true }]).await?;
            format!("node {name} hands over its primaries, and gets them back after a minute")
        }
        Operation::Leave { node, dry_run } => {
            let node = find(&cluster, &node)?;
            if cluster.nodes.values().filter(|state| !state.is_leaving).count() < 2 {
                return Err("this is the last node of the cluster: just stop it".to_owned());
            }
            let (leaver, memory_of) = (node.info.member.node, |it| local.shards.memory_of(it));
            if memory_of(local.node()).is_some() {
                // The other nodes' latest metrics may miss up to a second of writes.
                tokio::time::sleep(figures::PERIOD + figures::PERIOD / 4).await;
                capacity::check_leave(&cluster, leaver, memory_of)?;
            }
            if dry_run {
                return Ok(Done::Text(without(&cluster, node)));
            }
            local.commit(vec![Change::Leave(leaver)]).await?;
            format!("node {} migrates its groups away and then leaves", node.info.name)
        }
        Operation::Stay { node } if seat.machine.has_left(NodeId::of_name(&node)) => {
            local.commit(vec![Change::Stay(NodeId::of_name(&node))]).await?;
            format!("node {node} may rejoin: start it if it is not running")
        }
        Operation::Stay { node } => {
            let node = find(&cluster, &node)?;
            if !node.is_leaving {
                return Err(format!("node {} is not leaving", node.info.name));
            }
            local.commit(vec![Change::Stay(node.info.member.node)]).await?;
            format!("node {} stays, and gets its groups back", node.info.name)
        }
        Operation::Forget { node } => {
            let state = find(&cluster, &node)?;
            let (node, name) = (state.info.member.node, &state.info.name);
            if !state.is_down && !local.health(node).1 {
                return Err(format!("node {name} is running: let it leave, or stop it first"));
            }
            // The leader may have just lost its quorum, so the commit can still fail.
            if has_leader && local.commit(vec![Change::Forget(node)]).await.is_ok() {
                format!("node {name} is no longer a member")
            } else {
                local.give_up(node);
                format!("the remaining nodes will recover without {name} if they can")
            }
        }
        Operation::Users(edit) => return change_users(local, &seat, edit).await,
        Operation::Teach(lesson, done) => return teach(local, &seat, lesson).await.map(|()| done),
    };
    Ok(Done::Text(told))
}

/// Fails unless every member is known to support `feature`.
fn require(local: &Local, seat: &Seat, feature: Features, what: &str) -> Result<(), String> {
    let cluster = seat.machine.cluster();
    let is_known = local.all_know(cluster.nodes.values().map(|node| node.info.member), feature);
    is_known.then_some(()).ok_or_else(|| {
        format!(
            "some nodes do not support {what} yet: upgrade them, and wait until all nodes are \
             connected"
        )
    })
}

/// Changes the ACL users cluster-wide. Live nodes have applied the change when this returns.
async fn change_users(local: &Arc<Local>, seat: &Seat, edit: Edit) -> Result<Done, String> {
    let store = local.setup.users.clone();
    if edit == Edit::Save {
        let saved = tokio::task::spawn_blocking(move || store.save()).await;
        return saved.map_err(|error| error.to_string())?;
    }
    let (reader, wanted) = (store.clone(), edit.clone());
    let file = tokio::task::spawn_blocking(move || reader.file_for(&wanted)).await;
    let file = file.map_err(|error| error.to_string())??;
    let mut changes = seat.machine.changes();
    for _ in 0..USERS_TRIES_MAX {
        store.follow(&seat.machine.cluster().users);
        let mut users = Users::clone(&store.get());
        let done = users.edit(&edit, &file)?;
        // A node that does not support the rule would revoke all of the user's permissions.
        let has_rates = |users: &Users| users.iter().any(|user| user.rate.is_some());
        if has_rates(&users) && !has_rates(&store.get()) {
            require(local, seat, Features::RATES, "the rule rate=")?;
        }
        let list = users.to_cluster();
        local.commit(vec![Change::Users(list.clone())]).await?;
        let heard = changes.wait_for(|_| seat.machine.cluster().users.revision >= list.revision);
        match timeout(HEAR_WITHIN, heard).await {
            Ok(Ok(_)) => {}
            _ => return Err(UNHEARD.to_owned()),
        }
        if seat.machine.cluster().users == list {
            store.follow(&list);
            catch_up::wait_for_others(local, seat).await;
            return Ok(done);
        }
    }
    Err("too many concurrent changes to the users on other nodes: try again".to_owned())
}

/// Changes the functions or scripts cluster-wide. Live nodes have applied the change when this
/// returns.
async fn teach(local: &Arc<Local>, seat: &Seat, lesson: Lesson) -> Result<(), String> {
    let _keeping = match lesson {
        Lesson::Keep { .. } => Some(local.keeping_scripts.read().await),
        Lesson::Forget => {
            drop(local.keeping_scripts.write().await);
            None
        }
        _ => None,
    };
    let mut changes = seat.machine.changes();
    let cluster = seat.machine.cluster();
    if !cluster.programs.know(&lesson) {
        cluster.programs.clone().learn(lesson.clone())?;
        require(local, seat, Features::PROGRAMS, "functions")?;
        local.commit(vec![Change::Teach(lesson.clone())]).await?;
        let heard = changes.wait_for(|_| seat.machine.cluster().programs.know(&lesson));
        if !matches!(timeout(HEAR_WITHIN, heard).await, Ok(Ok(_))) {
            return Err(UNHEARD.to_owned());
        }
    }
    local.setup.programs.follow(&seat.machine.cluster().programs);
    catch_up::wait_for_others(local, seat).await;
    Ok(())
}

/// Whether a node is the primary of a group that another live replica could serve.
pub(crate) fn can_yield(cluster: &Cluster, member: Member) -> bool {
    let can_serve = |copy: &Member| {
        let state = cluster.nodes.get(&copy.node).filter(|state| state.info.member == *copy);
        state.is_some_and(|state| !state.is_down && !state.is_yielding)
    };
    cluster.groups.iter().map(|group| &group.configuration).any(|group| {
        group.primary == Some(member)
            && group.copies.iter().any(|copy| *copy != member && can_serve(copy))
    })
}

fn find<'a>(cluster: &'a Cluster, wanted: &str) -> Result<&'a NodeState, String> {
    let is_wanted =
        |node: &&NodeState| node.info.name == wanted || node.info.member.node.to_string() == wanted;
    cluster.nodes.values().find(is_wanted).ok_or_else(|| {
        let known: Vec<&str> = cluster.nodes.values().map(|node| node.info.name.as_str()).collect();
        format!("no node '{wanted}': the nodes are {}", known.join(", "))
    })
}
