//! The peer port, which accepts RPC connections and links from other nodes.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::BufReader;
use tokio::sync::{Mutex, OwnedSemaphorePermit as Permit, Semaphore};
use tokio::time::{Instant, timeout};
use velodrome_ring::NodeId;
use velodrome_tls::peers;

use super::handshake::{self, HandshakeError, Hello, Purpose};
use super::local::{LocalNode, RaftContext};
use super::message::{self, Request, Response};
use super::participate::Event;
use super::peer::configure_socket;
use super::platform::{Listener, PeerStream, Socket};
use super::raft::types::{Rpc, VoteResponse};
use super::rejections::Rejections;
use super::vitals::is_raft_hung;
use super::{calls, links, recovery, relay, settings};
use crate::event::ControlRequest;

/// Maximum connections that are in their handshake or carry requests. Further ones are closed.
const CONNECTIONS_MAX: usize = 1024;
/// How long a handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum concurrent requests per connection.
const REQUESTS_MAX: usize = 64;
/// The delay after `accept` fails, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepts connections until the task is cancelled.
pub(crate) async fn serve(local: Arc<LocalNode>, mut listener: Box<dyn Listener>) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let rejections = Arc::new(Rejections::default());
    loop {
        match listener.accept().await {
            Ok(stream) => {
                let Ok(permit) = connections.clone().try_acquire_owned() else { continue };
                tokio::spawn(handle_connection(local.clone(), rejections.clone(), stream, permit));
            }
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection on the peer port");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn handle_connection(
    local: Arc<LocalNode>,
    rejections: Arc<Rejections>,
    mut stream: Box<dyn Socket>,
    _permit: Permit,
) {
    let address = stream.peer_address().ok();
    let from = address.map_or_else(|| "?".to_owned(), |it| it.to_string());
    if timeout(HANDSHAKE_TIMEOUT, stream.peek_byte()).await == Ok(Some(relay::MARK)) {
        if let Err(error) = relay::serve(&local, stream).await {
            tracing::debug!(from, %error, "relay failed");
        }
        return;
    }
    let own = local.hello(Purpose::Control);
    let handshake = async {
        configure_socket(&*stream)?;
        let mut stream = peers::accept(stream, local.config.certificates.as_deref()).await?;
        let authorise = |other: &Hello| {
            calls::receive(&local, other);
            authorise(&local, other)
        };
        let other = handshake::reply(&mut stream, &local, &own, authorise).await?;
        Ok::<_, HandshakeError>((stream, other))
    };
    match timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok((stream, other @ Hello { purpose: Purpose::Control, .. }))) => {
            serve_requests(&local, &other, stream).await;
        }
        Ok(Ok((stream, Hello { purpose: Purpose::Link { number, from, .. }, .. }))) => {
            links::pass_to_shard(&local, from, number, stream);
        }
        Ok(Err(error))
            if error.is_permanent()
                && rejections.admit(address.map(|it| it.ip()), &error, Instant::now()) =>
        {
            tracing::warn!("rejected a node at {from}: {error}");
        }
        Ok(Err(error)) => tracing::debug!(from, refusal = %error, "handshake failed"),
        Err(_) => tracing::debug!(from, "handshake timed out"),
    }
}

/// Accepts a link only between the current incarnations of two members.
fn authorise(local: &LocalNode, other: &Hello) -> Result<(), HandshakeError> {
    let Purpose::Link { from, to, .. } = other.purpose else { return Ok(()) };
    let context = local.member().filter(|it| it.member == to);
    let is_known = context.and(local.shards_cluster()).is_some_and(|it| it.is_member(from));
    if is_known && from.node == other.node { Ok(()) } else { Err(HandshakeError::UnknownMember) }
}

/// Serves requests until the connection closes.
async fn serve_requests(local: &Arc<LocalNode>, other: &Hello, stream: PeerStream) {
    let node = other.node;
    let (incoming, outgoing) = tokio::io::split(stream);
    let mut incoming = BufReader::new(incoming);
    let outgoing = Arc::new(Mutex::new(outgoing));
    let requests = Arc::new(Semaphore::new(REQUESTS_MAX));
    while let Ok((id, request)) = message::receive::<Request>(&mut incoming).await {
        // Since the handshake, this node may have got a cluster, or that a password.
        let cluster = local.cluster_id();
        let is_foreign = cluster != 0 && other.cluster != 0 && other.cluster != cluster;
        if is_foreign || handshake::check_password(local, other).is_err() {
            return;
        }
        if cluster == 0 {
            local.step(Event::Heard { name: other.name.clone() });
        }
        local.record_heard(node);
        if !matches!(request, Request::Metrics(_) | Request::Vitals(..)) {
            local.record_contact(node);
        }
        let Ok(permit) = requests.clone().acquire_owned().await else { return };
        let (local, outgoing) = (local.clone(), outgoing.clone());
        tokio::spawn(async move {
            let response = handle_request(&local, node, request).await;
            // If the connection has closed, that also ends the loop above.
            let _ = message::send(&mut *outgoing.lock().await, id, response).await;
            drop(permit);
        });
    }
}

async fn handle_request(local: &Arc<LocalNode>, sender: NodeId, request: Request) -> Response {
    match request {
        Request::Raft { cluster, to, rpc } => match local.context() {
            Some(context) if context.cluster == cluster && context.raft_id == to => {
                handle_rpc(local, &context, sender, rpc).await
            }
            _ => Response::Failed("the node's Raft id has changed".to_owned()),
        },
        Request::ToLeader { command, forwarded } => local.send_to_leader(command, forwarded).await,
        Request::State { requester } => match local.context() {
            Some(context) => recovery::state(local, &context, requester),
            None => Response::Failed("this node has not joined yet".to_owned()),
        },
        Request::CatchUp { revision } => crate::catch_up::respond(local, revision).await,
        Request::Abandon(node) => {
            local.abandon(node);
            Response::Done
        }
        Request::Settings => Response::Settings(settings::own_values(local)),
        Request::SaveSettings => settings::save_cluster_wide(local).await,
        Request::FlushScripts => {
            local.shards.flush_scripts();
            Response::Done
        }
        Request::Vitals(member, vitals) => crate::vitals::respond(local, member, vitals),
        Request::Committed { after } => {
            Response::Committed(local.context().and_then(|it| it.machine.encode_if_after(after)))
        }
        Request::CrossGroup => {
            Response::CrossGroup(local.node(), local.shards.cross_group_writes())
        }
        Request::Costs => Response::Costs(local.shards.costs_us()),
        Request::Metrics(metrics) => {
            local.shards.record_metrics(sender, metrics);
            Response::MetricsAck
        }
        Request::LinkLost { from, link } => {
            // Dropping is safe: the shards at both ends may report the same loss.
            let _ = local.requests.try_send(ControlRequest::LinkLost { peer: from, link });
            Response::Done
        }
    }
}

/// Passes a request to Raft, unless Raft would wrongly accept it.
pub(crate) async fn handle_rpc(
    local: &LocalNode,
    context: &RaftContext,
    sender: NodeId,
    rpc: Rpc,
) -> Response {
    let leader = context.raft.leader();
    let leader = leader.filter(|_| local.has_leader(context, recovery::LEADER_TIMEOUT));
    let is_member = || context.raft.membership().nodes.values().any(|it| it.node == sender);
    // A majority that was forgotten can still elect a leader, whose log contradicts this one.
    if leader.is_some() && !is_member() {
        return Response::Failed("the sender is not a member".to_owned());
    }
    if !matches!(rpc, Rpc::Vote(_)) {
        local.leader_seen();
    }
    let is_leader = leader.is_some_and(|(raft_id, _)| raft_id == context.raft_id);
    match rpc {
        // They would pile up, and block the connection.
        _ if is_raft_hung(local, context) => Response::Failed("the node's disk hangs".to_owned()),
        // Raft's own lease is too short for slow disks.
        Rpc::Vote(_) if is_leader && !local.abdicates() => Response::Vote(VoteResponse {
            vote: context.raft.vote(),
            vote_granted: false,
            last_log_id: context.raft_log.last(),
        }),
        rpc => context.raft.handle(rpc).await,
    }
}
