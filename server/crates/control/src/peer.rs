//! The RPC client for another node's control thread.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::BufReader;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use velodrome_ring::NodeId;
use velodrome_tls::peers;

use super::calls::{self, CALL_INTERVAL};
use super::handshake::{self, HandshakeError, Hello, Purpose};
use super::local::{LocalNode, lock};
use super::message::{self, Request, Response};
use super::platform::{PeerStream, Socket};
use super::reach::{HEAD_START, PeerConnection, reach};

/// Maximum requests queued for one node. Further ones fail.
const REQUESTS_MAX: usize = 256;
/// The timeout for connecting, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The TCP user timeout: how long sent bytes may stay unacknowledged before the connection counts
/// as broken and another route is tried.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(1);
/// The delay before reconnecting after a failure.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// How long a relayed connection is used before a direct one is tried again.
const RELAYED_MAX: Duration = Duration::from_secs(30);

/// A client for another control thread. It connects on the first request and reconnects after
/// failures. To a member it connects without a request too (`calls.rs`). Cancelling a request leaves
/// the connection open.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) address: String,
    calls: mpsc::Sender<Call>,
}

struct Call {
    request: Request,
    response_tx: oneshot::Sender<Response>,
}

/// Requests that await their responses, by id, and when they were sent.
type PendingCalls = Arc<Mutex<BTreeMap<u64, (oneshot::Sender<Response>, Instant)>>>;

impl Peer {
    pub(crate) fn new(local: Arc<LocalNode>, node: NodeId, address: String) -> Peer {
        let (calls, incoming) = mpsc::channel(REQUESTS_MAX);
        tokio::spawn(keep_connected(local, node, address.clone(), incoming));
        Peer { address, calls }
    }

    /// Sends a request and waits for the response.
    pub(crate) async fn call(&self, request: Request) -> io::Result<Response> {
        let (response_tx, response_rx) = oneshot::channel();
        let full = |_| io::Error::other("too many requests are queued for this node");
        self.calls.try_send(Call { request, response_tx }).map_err(full)?;
        let lost = |_| io::Error::other(format!("no connection to {}", self.address));
        response_rx.await.map_err(lost)
    }

    /// Like `call`, but `None` unless the response arrives in time.
    pub(crate) async fn call_within(self, limit: Duration, request: Request) -> Option<Response> {
        timeout(limit, self.call(request)).await.ok()?.ok()
    }
}

/// Opens a connection to `address` and performs the handshake.
pub(crate) async fn connect(
    local: &LocalNode,
    address: &str,
    own: Hello,
) -> Result<(PeerStream, Hello), HandshakeError> {
    let handshake = async {
        let stream = local.platform.connect(address).await?;
        let (location, source) = (stream.peer_address()?, stream.local_address()?);
        let (stream, other) = authenticate(local, stream, own).await?;
        local.set_location(other.node, location);
        local.record_discovery(address, &other, source.ip());
        Ok((stream, other))
    };
    let timed_out = |_| HandshakeError::Transport("it is not responding".to_owned());
    timeout(CONNECT_TIMEOUT, handshake).await.map_err(timed_out)?
}

/// Performs the TLS and cluster handshakes on a new connection.
pub(crate) async fn authenticate(
    local: &LocalNode,
    stream: Box<dyn Socket>,
    own: Hello,
) -> Result<(PeerStream, Hello), HandshakeError> {
    configure_socket(&*stream)?;
    let mut stream = peers::connect(stream, local.config.certificates.as_deref()).await?;
    let other = handshake::initiate(&mut stream, local, &own).await?;
    local.record_build(&other);
    Ok((stream, other))
}

/// Sets the socket options for all connections between nodes.
pub(crate) fn configure_socket(stream: &dyn Socket) -> io::Result<()> {
    // Without this, TCP's retransmission backoff makes a connection that was partitioned for 10 s
    // take as long again to recover.
    stream.set_unacknowledged_max(UNACKNOWLEDGED_MAX)
}

/// The task behind a `Peer`: connects on demand, sends its RPC requests, and reconnects after
/// failures. Runs until all handles of the peer are dropped.
async fn keep_connected(
    local: Arc<LocalNode>,
    node: NodeId,
    address: String,
    mut calls: mpsc::Receiver<Call>,
) {
    let (mut last_error, mut head_start) = (None, HEAD_START);
    loop {
        let first = match timeout(CALL_INTERVAL - RECONNECT_DELAY, calls.recv()).await {
            Ok(None) => return,
            Ok(call) => call,
            Err(_) if local.is_member(node) => None,
            Err(_) => continue,
        };
        let reached = tokio::select! {
            reached = reach(&local, node, &address, Purpose::Control, head_start) => reached,
            never = calls::repeat(&local, node, &address) => never,
        };
        match reached {
            Ok(PeerConnection { stream, is_relayed, .. }) => {
                last_error = None;
                head_start = if is_relayed { Duration::ZERO } else { HEAD_START };
                let connection = run_connection(&local, node, stream, first, &mut calls);
                match is_relayed {
                    true => _ = timeout(RELAYED_MAX, connection).await,
                    false => connection.await,
                }
            }
            Err(error) => {
                // Log each distinct error once.
                if error.is_permanent() && last_error.as_ref() != Some(&error) {
                    tracing::error!("node {address} cannot be used: {error}");
                }
                last_error = Some(error);
            }
        }
        let retry_at = Instant::now() + RECONNECT_DELAY;
        // Fail requests during the delay immediately, instead of queueing them for the next
        // attempt.
        while let Ok(Some(_)) = tokio::time::timeout_at(retry_at, calls.recv()).await {}
    }
}

/// Sends requests until the connection breaks or all handles are dropped.
async fn run_connection(
    local: &Arc<LocalNode>,
    node: NodeId,
    stream: PeerStream,
    mut first: Option<Call>,
    calls: &mut mpsc::Receiver<Call>,
) {
    let (incoming, mut outgoing) = tokio::io::split(stream);
    let mut incoming = BufReader::new(incoming);
    let pending = PendingCalls::default();
    // Dropping it ends the task and closes the socket, also when this future is cancelled.
    let mut receiver = JoinSet::new();
    receiver.spawn({
        let (local, pending) = (local.clone(), pending.clone());
        async move {
            while let Ok((id, response)) = message::receive::<Response>(&mut incoming).await {
                // A failure may come from a namesake in another cluster, at the node's address.
                if !matches!(
                    response,
                    Response::MetricsAck | Response::Vitals(_) | Response::Failed(_)
                ) {
                    local.record_contact(node);
                }
                // The requester is gone if the request timed out.
                if let Some((requester, sent_at)) = lock(&pending).remove(&id) {
                    local.record_answer(node, sent_at);
                    _ = requester.send(response);
                }
            }
        }
    });
    for id in 1.. {
        let next = match first.take() {
            Some(call) => Some(call),
            None => tokio::select! {
                next = calls.recv() => next,
                _ = receiver.join_next() => None,
            },
        };
        let Some(Call { request, response_tx }) = next else { break };
        lock(&pending).retain(|_, (requester, _)| !requester.is_closed());
        lock(&pending).insert(id, (response_tx, Instant::now()));
        if let Err(error) = message::send(&mut outgoing, id, request).await {
            tracing::debug!(%error, "a request could not be sent");
            break;
        }
    }
}
