//! Relays a connection between two nodes that cannot reach each other directly.
//!
//! ```text
//!   request:   mark:1 │ node:8 │ nonce:16 │ MAC:32
//!   response:  one byte; from then on, bytes are forwarded unread in both directions
//! ```
//!
//! The two nodes authenticate and encrypt end to end, as on any other connection. The MAC only
//! keeps outsiders from using this node as a proxy; a replayed request gets no further than the
//! handshake.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional_with_sizes};
use tokio::time::timeout;
use velodrome_ring::NodeId;

use super::handshake::HandshakeError;
use super::local::LocalNode;
use super::peer::configure_socket;
use super::platform::Socket;

/// The first byte of a relay request. The cluster handshake and TLS start with other bytes.
pub(crate) const MARK: u8 = b'R';
/// Precedes the request in its MAC.
const PURPOSE: &[u8] = b"velodrome: relay";
const SIGNED_BYTES: usize = 1 + 8 + 16;
const REQUEST_BYTES: usize = SIGNED_BYTES + 32;
/// The timeout for each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
const BUFFER_BYTES: usize = 64 << 10;

/// Connects to `node` through the relay at `relay_address`.
pub(crate) async fn connect(
    local: &LocalNode,
    relay_address: &str,
    node: NodeId,
) -> Result<Box<dyn Socket>, HandshakeError> {
    let exchange = async {
        let mut stream = local.platform.connect(relay_address).await?;
        configure_socket(&*stream)?;
        let signed = [&[MARK][..], &node.0.to_le_bytes(), &local.nonce()].concat();
        let mac = local.keys(&[]).sign(&[PURPOSE, &signed]);
        stream.write_all(&[&signed, &mac[..]].concat()).await?;
        stream.read_u8().await?;
        io::Result::Ok(stream)
    };
    let timed_out =
        |_| HandshakeError::Transport(format!("the relay {relay_address} cannot reach it either"));
    Ok(timeout(2 * STEP_TIMEOUT, exchange).await.map_err(timed_out)??)
}

/// Relays between two nodes until the connection closes.
pub(crate) async fn serve(local: &LocalNode, mut inbound: Box<dyn Socket>) -> io::Result<()> {
    configure_socket(&*inbound)?;
    let mut request = [0; REQUEST_BYTES];
    timeout(STEP_TIMEOUT, inbound.read_exact(&mut request)).await??;
    let (signed, mac) = request.split_at(SIGNED_BYTES);
    if !local.keys(&[]).verify(&[PURPOSE, signed], mac) {
        return Err(io::Error::other(HandshakeError::Secret));
    }
    let node =
        signed[1..9].try_into().map_or(NodeId::default(), |id| NodeId(u64::from_le_bytes(id)));
    let address = local.address_of(node).ok_or(io::ErrorKind::NotFound)?;
    let mut outbound = timeout(STEP_TIMEOUT, local.platform.connect(&address)).await??;
    configure_socket(&*outbound)?;
    inbound.write_u8(0).await?;
    copy_bidirectional_with_sizes(&mut inbound, &mut outbound, BUFFER_BYTES, BUFFER_BYTES).await?;
    Ok(())
}
