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

use hmac::Mac;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional_with_sizes};
use tokio::net::TcpStream;
use tokio::time::timeout;
use velodrome_ring::NodeId;

use super::handshake::{Refusal, keyed};
use super::local::Local;
use super::peer::prepare;

/// The first byte of a relay request. The cluster handshake and TLS start with other bytes.
pub(crate) const MARK: u8 = b'R';
const SIGNED_BYTES: usize = 1 + 8 + 16;
const REQUEST_BYTES: usize = SIGNED_BYTES + 32;
/// The timeout for each step.
const STEP_MAX: Duration = Duration::from_secs(1);
const BUFFER_BYTES: usize = 64 << 10;

/// Connects to `node` through the relay at `relay_address`.
pub(crate) async fn ask(local: &Local, between: &str, node: NodeId) -> Result<TcpStream, Refusal> {
    let exchange = async {
        let mut stream = TcpStream::connect(between).await?;
        prepare(&stream)?;
        let mut request = vec![MARK];
        request.extend_from_slice(&node.0.to_le_bytes());
        request.extend_from_slice(&local.nonce());
        let proof = prove(local, &request).finalize();
        request.extend_from_slice(&proof.into_bytes());
        stream.write_all(&request).await?;
        stream.read_u8().await?;
        io::Result::Ok(stream)
    };
    let late = |_| Refusal::Broken(format!("the relay {between} cannot reach it either"));
    Ok(timeout(2 * STEP_MAX, exchange).await.map_err(late)??)
}

/// Relays between two nodes until the connection closes.
pub(crate) async fn serve(local: &Local, mut near: TcpStream) -> io::Result<()> {
    prepare(&near)?;
    let mut request = [0; REQUEST_BYTES];
    timeout(STEP_MAX, near.read_exact(&mut request)).await??;
    let (signed, proof) = request.split_at(SIGNED_BYTES);
    prove(local, signed).verify_slice(proof).map_err(io::Error::other)?;
    let node =
        signed[1..9].try_into().map_or(NodeId::default(), |id| NodeId(u64::from_le_bytes(id)));
    let address = local.address_of(node).ok_or(io::ErrorKind::NotFound)?;
    let mut far = timeout(STEP_MAX, TcpStream::connect(address)).await??;
    prepare(&far)?;
    near.write_u8(0).await?;
    copy_bidirectional_with_sizes(&mut near, &mut far, BUFFER_BYTES, BUFFER_BYTES).await?;
    Ok(())
}

fn prove(local: &Local, signed: &[u8]) -> hmac::Hmac<sha2::Sha256> {
    let mut proof = keyed(&local.secret);
    proof.update(b"velodrome: relay");
    proof.update(signed);
    proof
}
