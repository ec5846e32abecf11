//! Performs the actions of the `Membership` state machine, and reports their outcomes to it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::event::ControlRequest;
use crate::local::{LocalNode, RaftContext};
use crate::membership::{self, NAME_TAKEN};
use crate::platform::Datagrams;
use crate::raft_log::RaftLog;
use crate::{bootstrap, member, name, recovery};

pub(crate) type Action = membership::Action<RaftContext>;
pub(crate) type Event = membership::Event<RaftContext>;

/// How long to wait for Raft to shut down, which a full disk can block.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// What the actions need besides the node.
pub(crate) struct Participant {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) gossip: Arc<dyn Datagrams>,
    /// The Raft log of an earlier process, until Raft runs on it.
    pub(crate) stored: Option<RaftLog>,
    pub(crate) requests: mpsc::Receiver<ControlRequest>,
}

impl Participant {
    /// Performs the actions of each step, until those of a later one arrive.
    pub(crate) async fn run(mut self, mut steps: mpsc::UnboundedReceiver<Vec<Action>>) {
        let mut next = steps.recv().await;
        while let Some(actions) = next {
            next = tokio::select! {
                biased;
                later = steps.recv() => later,
                () = self.perform_all(actions) => steps.recv().await,
            };
        }
    }

    async fn perform_all(&mut self, actions: Vec<Action>) {
        for action in actions {
            match self.perform(action).await {
                Ok(None) => {}
                Ok(Some(event)) => return self.local.step(event),
                Err(reason) => return self.local.step(Event::Failed(reason)),
            }
        }
    }

    /// An error tells the operator what to change.
    async fn perform(&mut self, action: Action) -> Result<Option<Event>, String> {
        let local = &self.local;
        let event = match action {
            Action::ProbePeers => Event::PeersProbed(bootstrap::probe_peers(local).await?),
            Action::ProbeCallers(callers) => {
                Event::CallersProbed(bootstrap::probe_callers(local, callers).await)
            }
            Action::Found { cluster, others } => {
                Event::Running(bootstrap::found(local, cluster, others).await?)
            }
            Action::Join(contact) => bootstrap::join(local, contact).await?,
            Action::StartRaft { cluster, member, raft_id } => {
                Event::Running(bootstrap::start_anew(local, cluster, member, raft_id).await?)
            }
            Action::Resume => {
                let raft_log = self.stored.take().expect("the cluster id was that of a Raft log");
                bootstrap::resume(local, raft_log).await?
            }
            Action::Rejoin(context) => bootstrap::rejoin(local, context).await?,
            Action::Serve(context) => {
                // They were for an earlier Raft node, or for none. The shards repeat what matters.
                while self.requests.try_recv().is_ok() {}
                member::serve(local, &context, &self.gossip, &mut self.requests).await
            }
            Action::RestartRaft { raft, forces_quorum } => {
                Event::Running(recovery::restart_raft(local, raft, forces_quorum).await?)
            }
            Action::Erase(context) => Event::Erased(bootstrap::erase(local, &context).await),
            Action::Warn(warning) => {
                tracing::warn!("{warning}");
                return Ok(None);
            }
            Action::Sleep(time) => {
                sleep(time).await;
                return Ok(None);
            }
            Action::AskToStay(contact) => {
                bootstrap::ask_to_stay(local, &contact).await;
                return Ok(None);
            }
            Action::WriteLeftMarker => {
                bootstrap::write_left_marker(local);
                return Ok(None);
            }
            Action::StopRaft(context) => {
                stop_raft(&context).await;
                return Ok(None);
            }
            Action::Rename => {
                rename(local).await;
                return Ok(None);
            }
            Action::RestartProcess => {
                local.shards.restart_as(local.info.name.clone());
                return Ok(None);
            }
            Action::Exit(outcome) => {
                local.shards.on_exit(outcome);
                return Ok(None);
            }
        };
        Ok(Some(event))
    }
}

pub(crate) async fn stop_raft(context: &RaftContext) {
    // Dropping the runtime stops Raft anyway.
    _ = timeout(SHUTDOWN_TIMEOUT, context.raft.shutdown()).await;
}

async fn rename(local: &Arc<LocalNode>) {
    match name::find_free(local).await {
        Some(name) => {
            tracing::warn!("another node has the name of this one: restarting as node {name}");
            local.shards.restart_as(name);
        }
        None => local.shards.on_exit(Err(NAME_TAKEN.to_owned())),
    }
}
