//! Connects to another node, with fallbacks.
//!
//! The node's known address is tried first. If it does not respond, the node may have restarted
//! with a new IP address, to which one of the names in `--peers` now resolves. Or there is a
//! partial partition, and a third node can relay the connection.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use velodrome_ring::NodeId;

use super::calls::call_to;
use super::handshake::{HandshakeError, Hello, Purpose};
use super::local::LocalNode;
use super::peer::{authenticate, connect};
use super::platform::PeerStream;
use super::relay;

/// How long the direct attempt runs before the fallbacks start in parallel.
pub(crate) const HEAD_START: Duration = Duration::from_millis(300);
/// Maximum number of relays to try.
const RELAYS_MAX: usize = 2;

/// A connection to another node.
pub(crate) struct PeerConnection {
    pub(crate) stream: PeerStream,
    pub(crate) hello: Hello,
    /// The connection goes through a third node.
    pub(crate) is_relayed: bool,
}

type Attempt = Result<PeerConnection, HandshakeError>;

/// Opens a connection to `node`, which was last known to be at `address`. If that fails or takes
/// longer than `head_start`, other configured addresses and relays are tried in parallel.
pub(crate) async fn reach(
    local: &Arc<LocalNode>,
    node: NodeId,
    address: &str,
    purpose: Purpose,
    head_start: Duration,
) -> Attempt {
    let mut attempts = JoinSet::new();
    let attempt =
        |address, is_relayed| try_route(local.clone(), node, address, is_relayed, purpose);
    attempts.spawn(attempt(address.to_owned(), false));
    let (mut fallbacks_pending, mut first_error) = (true, None);
    let head_start_timer = sleep(head_start);
    tokio::pin!(head_start_timer);
    loop {
        let ended = tokio::select! {
            Some(ended) = attempts.join_next() => Some(ended),
            () = &mut head_start_timer, if fallbacks_pending => None,
            else => None,
        };
        let is_late = ended.is_none() || attempts.is_empty();
        match ended {
            Some(Ok(Ok(connection))) => return Ok(connection),
            Some(Ok(Err(error))) => {
                let error = first_error.get_or_insert(error);
                // The node itself rejected the connection, so other routes would not help.
                if !matches!(error, HandshakeError::Transport(_)) {
                    return Err(error.clone());
                }
            }
            Some(Err(_)) | None => {}
        }
        if is_late && std::mem::take(&mut fallbacks_pending) {
            for address in local.other_addresses(node, address) {
                attempts.spawn(attempt(address, false));
            }
            for relay_address in local.relays_to(node).into_iter().take(RELAYS_MAX) {
                attempts.spawn(attempt(relay_address, true));
            }
        }
        if attempts.is_empty() {
            let no_response = || HandshakeError::Transport("it is not responding".to_owned());
            return Err(first_error.unwrap_or_else(no_response));
        }
    }
}

/// Connects to `node` at `address`, or through the relay there. Fails if another node responds.
async fn try_route(
    local: Arc<LocalNode>,
    node: NodeId,
    address: String,
    is_relayed: bool,
    purpose: Purpose,
) -> Attempt {
    let own = || Hello { call: call_to(&local, node, &address), ..local.hello(purpose) };
    let (stream, hello) = match is_relayed {
        true => authenticate(&local, relay::connect(&local, &address, node).await?, own()).await?,
        false => connect(&local, &address, own()).await?,
    };
    if hello.node != node {
        let reason = format!("another node has its address now: {}", hello.name);
        return Err(HandshakeError::Transport(reason));
    }
    Ok(PeerConnection { stream, hello, is_relayed })
}
