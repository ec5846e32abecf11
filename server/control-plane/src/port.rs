//! The peer port, which accepts RPC connections and links from other nodes.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use velodrome_ring::NodeId;
use velodrome_tls::peers;
use velodrome_tls::peers::PeerStream;

use super::handshake::{self, Hello, Purpose, Refusal};
use super::local::Local;
use super::message::{self, Request, Response};
use super::peer::prepare;
use super::{links, raft, recovery, relay};
use crate::news::Ask;

/// Maximum connections that are in their handshake or carry requests. Further ones are closed.
const CONNECTIONS_MAX: usize = 1024;
/// How long a handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum concurrent requests per connection.
const REQUESTS_MAX: usize = 64;
/// The delay after `accept` fails, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections until the task is cancelled.
pub(crate) async fn serve(local: Arc<Local>, listener: TcpListener) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let Ok(permit) = connections.clone().try_acquire_owned() else { continue };
                tokio::spawn(welcome(local.clone(), stream, permit));
            }
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection on the peer port");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn welcome(local: Arc<Local>, stream: TcpStream, permit: OwnedSemaphorePermit) {
    let from = stream.peer_addr().map_or_else(|_| "?".to_owned(), |from| from.to_string());
    let mut first = [0];
    if matches!(timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut first)).await, Ok(Ok(1)))
        && first[0] == relay::MARK
    {
        if let Err(error) = relay::serve(&local, stream).await {
            tracing::debug!(from, %error, "relay failed");
        }
        return drop(permit);
    }
    let own = local.hello(Purpose::Control);
    let handshake = async {
        prepare(&stream)?;
        let mut stream = peers::accept(stream, local.setup.certificates.as_deref()).await?;
        let judge = |other: &Hello| judge(&local, other);
        let other = handshake::answer(&mut stream, &local.secret, &own, judge).await?;
        Ok::<_, Refusal>((stream, other))
    };
    match timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok((stream, Hello { purpose: Purpose::Control, node, .. }))) => {
            serve_requests(&local, node, stream).await;
        }
        Ok(Ok((stream, Hello { purpose: Purpose::Link { number, from, .. }, features, .. }))) => {
            links::hand_over(&local, (from, features), number, stream);
        }
        Ok(Err(refusal)) if refusal.is_lasting() => {
            tracing::warn!("rejected a node at {from}: {refusal}");
        }
        Ok(Err(refusal)) => tracing::debug!(from, %refusal, "handshake failed"),
        Err(_) => tracing::debug!(from, "handshake timed out"),
    }
    drop(permit);
}

/// Accepts a link only between the current incarnations of two members.
fn judge(local: &Local, other: &Hello) -> Result<(), Refusal> {
    let Purpose::Link { from, to, .. } = other.purpose else { return Ok(()) };
    let seat = local.seat().filter(|seat| seat.member == to).ok_or(Refusal::NotYet)?;
    let cluster = seat.machine.cluster();
    let known = cluster.nodes.get(&from.node).filter(|node| node.info.member == from);
    known.filter(|_| from.node == other.node).map(|_| ()).ok_or(Refusal::NotYet)
}

/// Serves requests until the connection closes.
async fn serve_requests(local: &Arc<Local>, node: NodeId, stream: PeerStream) {
    let (incoming, outgoing) = tokio::io::split(stream);
    let mut incoming = BufReader::new(incoming);
    let outgoing = Arc::new(Mutex::new(outgoing));
    let requests = Arc::new(Semaphore::new(REQUESTS_MAX));
    while let Ok((id, request)) = message::receive::<Request>(&mut incoming).await {
        if !matches!(request, Request::Figures(_)) {
            local.heard_from(node);
        }
        let Ok(permit) = requests.clone().acquire_owned().await else { return };
        let (local, outgoing) = (local.clone(), outgoing.clone());
        tokio::spawn(async move {
            let response = answer(&local, node, request).await;
            if let Ok(frame) = message::encode(id, &response) {
                // If this fails, the connection has closed, which also ends the loop above.
                let _ = message::send(&mut *outgoing.lock().await, &frame).await;
            }
            drop(permit);
        });
    }
}

async fn answer(local: &Arc<Local>, sender: NodeId, request: Request) -> Response {
    match request {
        Request::Raft { cluster, to, rpc } => match local.seat() {
            Some(seat) if seat.cluster == cluster && seat.raft_id == to => {
                let response = raft::answer(&seat, rpc).await;
                if matches!(response, Response::Append(_) | Response::Snapshot(_)) {
                    local.led();
                }
                response
            }
            _ => Response::Failed("the node's Raft id has changed".to_owned()),
        },
        Request::Lead { order, passed_on } => local.lead(order, passed_on).await,
        Request::State { asker } => match local.seat() {
            Some(seat) => recovery::state(local, &seat, asker),
            None => Response::Failed("this node has not joined yet".to_owned()),
        },
        Request::CatchUp { revision } => crate::catch_up::answer(local, revision).await,
        Request::Costs => Response::Costs(local.shards.costs_us()),
        Request::Figures(figures) => {
            local.shards.note_figures(sender, figures);
            Response::Noted
        }
        Request::LinkLost { from, link } => {
            // Dropping is safe: the shards at both ends may report the same loss.
            let _ = local.asks.try_send(Ask::LinkLost { peer: from, link });
            Response::Done
        }
    }
}
