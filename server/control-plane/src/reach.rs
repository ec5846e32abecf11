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
use velodrome_tls::peers::PeerStream;

use super::handshake::{Hello, Purpose, Refusal};
use super::local::Local;
use super::peer::{connect, greet};
use super::relay;

/// How long the direct attempt runs before the fallbacks start in parallel.
pub(crate) const HEAD_START: Duration = Duration::from_millis(300);
/// Maximum number of relays to try.
const RELAYS_MAX: usize = 2;

/// A connection to another node.
pub(crate) struct Reached {
    pub(crate) stream: PeerStream,
    pub(crate) hello: Hello,
    /// The connection goes through a third node.
    pub(crate) is_relayed: bool,
}

type Way = Result<Reached, Refusal>;

/// Opens a connection to `node`, which was last known to be at `address`.
pub(crate) async fn reach(
    local: &Arc<Local>,
    node: NodeId,
    address: &str,
    purpose: Purpose,
    head_start: Duration,
) -> Way {
    let mut ways = JoinSet::new();
    ways.spawn(directly(local.clone(), node, address.to_owned(), purpose));
    let (mut others_wait, mut first_refusal) = (true, None);
    let patience = sleep(head_start);
    tokio::pin!(patience);
    loop {
        let ended = tokio::select! {
            Some(ended) = ways.join_next() => Some(ended),
            () = &mut patience, if others_wait => None,
            else => None,
        };
        let is_late = ended.is_none() || ways.is_empty();
        match ended {
            Some(Ok(Ok(reached))) => return Ok(reached),
            Some(Ok(Err(refusal))) => {
                let refusal = first_refusal.get_or_insert(refusal);
                // The node itself rejected the connection, so other routes would not help.
                if !matches!(refusal, Refusal::Broken(_)) {
                    return Err(refusal.clone());
                }
            }
            Some(Err(_)) | None => {}
        }
        if is_late && std::mem::take(&mut others_wait) {
            for address in local.other_addresses(node, address) {
                ways.spawn(directly(local.clone(), node, address, purpose));
            }
            for between in local.relays_to(node).into_iter().take(RELAYS_MAX) {
                ways.spawn(through(local.clone(), node, between, purpose));
            }
        }
        if ways.is_empty() {
            let nobody = || Refusal::Broken("it is not responding".to_owned());
            return Err(first_refusal.unwrap_or_else(nobody));
        }
    }
}

async fn directly(local: Arc<Local>, node: NodeId, address: String, purpose: Purpose) -> Way {
    let (stream, hello) = connect(&local, &address, purpose).await?;
    check(node, Reached { stream, hello, is_relayed: false })
}

async fn through(local: Arc<Local>, node: NodeId, between: String, purpose: Purpose) -> Way {
    let stream = relay::ask(&local, &between, node).await?;
    let (stream, hello) = greet(&local, stream, purpose).await?;
    check(node, Reached { stream, hello, is_relayed: true })
}

fn check(node: NodeId, reached: Reached) -> Way {
    match reached.hello.node == node {
        true => Ok(reached),
        false => {
            let name = &reached.hello.name;
            Err(Refusal::Broken(format!("another node has its address now: {name}")))
        }
    }
}
