//! The handshake between nodes: mutual authentication with the cluster secret, and a compatibility
//! check.
//!
//! ```text
//!   initiator                      responder
//!     Hello (with a nonce)  ──────►
//!                           ◄──────  Hello (with a nonce), MAC
//!     MAC                   ──────►
//!                           ◄──────  status
//! ```
//!
//! Each MAC is an HMAC over both `Hello`s, so it cannot be replayed on another connection. No byte
//! after the status is read here: those belong to the connection's next owner.
//!
//! Fields that the previous release does not know follow the `Hello`, where it ignores them.

use std::io;

use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use velodrome_ring::NodeId;
use velodrome_ring::replication::Member;
use velodrome_tls::peers::{PeerStream, bound_secret};

use crate::features::Features;

/// Nodes with different versions reject each other, so this never changes. Releases negotiate
/// through `features` instead.
const VERSION: u16 = 4;
const MAGIC: [u8; 4] = *b"VELO";
/// Maximum size of a `Hello`. Larger ones are rejected before they are read.
const HELLO_BYTES_MAX: usize = 1024;
const PROOF_BYTES: usize = 32;
/// TLS record types: the first byte that a node with TLS sends to one without.
const TLS_ALERT: u8 = 21;
const TLS_HANDSHAKE: u8 = 22;
/// Maximum clock skew between a cluster and a joining node. With a wrong clock, EXPIREAT and
/// similar commands would expire keys too early or too late.
const CLOCKS_APART_MS_MAX: u64 = 5000;

/// What a node sends about itself before it is authenticated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) name: String,
    pub(crate) node: NodeId,
    /// Differs between processes, even if they have the same name.
    pub(crate) process: Process,
    /// The cluster that the node belongs to, or 0.
    pub(crate) cluster: u128,
    pub(crate) purpose: Purpose,
    pub(crate) wall_ms: u64,
    /// Makes each handshake unique.
    pub(crate) nonce: [u8; 16],
    /// Encoded separately, after the struct.
    #[serde(skip)]
    pub(crate) features: Features,
}

/// Identifies a process. One that started later compares greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) started_wall_ms: u64,
    pub(crate) random: u64,
}

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// Requests from one control thread to another.
    Control,
    /// Messages between shards.
    Link { number: u16, from: Member, to: Member },
}

/// Why a connection between two nodes failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("it has another secret: give all nodes the same cluster secret")]
    Secret,
    #[error("it runs an incompatible version of Velodrome: upgrade one of the two nodes")]
    Version,
    #[error(
        "its clock is more than 5 seconds off: synchronize the clocks, for example with chrony"
    )]
    Clocks,
    #[error(
        "it belongs to another cluster than this node: check --peers and --join, or choose an empty --data-dir"
    )]
    Cluster,
    #[error("it does not know this node yet")]
    NotYet,
    #[error("{0}")]
    Broken(String),
}

impl Refusal {
    const CODES: [Refusal; 5] =
        [Refusal::Secret, Refusal::Version, Refusal::Clocks, Refusal::Cluster, Refusal::NotYet];

    /// Whether the error persists until an operator intervenes.
    pub(crate) fn is_lasting(&self) -> bool {
        !matches!(self, Refusal::NotYet | Refusal::Broken(_))
    }

    fn code(&self) -> u8 {
        let at = Refusal::CODES.iter().position(|known| known == self);
        at.map_or(u8::MAX, |at| at as u8 + 1)
    }

    fn of_code(code: u8) -> Result<(), Refusal> {
        let Some(at) = usize::from(code).checked_sub(1) else { return Ok(()) };
        let unknown =
            || Refusal::Broken("it rejected the connection for an unknown reason".to_owned());
        Err(Refusal::CODES.get(at).cloned().unwrap_or_else(unknown))
    }
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Refusal {
        Refusal::Broken(error.to_string())
    }
}

/// Performs the initiator's side of the handshake. Returns the peer's `Hello`.
pub(crate) async fn call(
    stream: &mut PeerStream,
    secret: &[u8],
    own: &Hello,
) -> Result<Hello, Refusal> {
    let secret = &bound_secret(secret, stream)?;
    let greeting = encode(own)?;
    stream.write_all(&greeting).await?;
    stream.flush().await?;
    let (other, answer) = receive(stream).await?;
    let mut proof = [0; PROOF_BYTES];
    stream.read_exact(&mut proof).await?;
    let ours = prove(secret, b"caller", &greeting, &answer);
    // Send our MAC even if the peer's is wrong, so that both sides detect the mismatch.
    stream.write_all(&ours.finalize().into_bytes()).await?;
    stream.flush().await?;
    let theirs = prove(secret, b"answerer", &greeting, &answer);
    theirs.verify_slice(&proof).map_err(|_| Refusal::Secret)?;
    Refusal::of_code(stream.read_u8().await?)?;
    check(own, &other)?;
    Ok(other)
}

/// Performs the responder's side of the handshake. `authorise` may reject the peer.
pub(crate) async fn answer(
    stream: &mut PeerStream,
    secret: &[u8],
    own: &Hello,
    judge: impl FnOnce(&Hello) -> Result<(), Refusal>,
) -> Result<Hello, Refusal> {
    let secret = &bound_secret(secret, stream)?;
    let received = receive(stream).await;
    let answer = encode(own)?;
    stream.write_all(&answer).await?;
    stream.flush().await?;
    // Fail only after sending our `Hello`, so that the initiator also detects a version mismatch.
    let (other, greeting) = received?;
    let ours = prove(secret, b"answerer", &greeting, &answer);
    stream.write_all(&ours.finalize().into_bytes()).await?;
    stream.flush().await?;
    let mut proof = [0; PROOF_BYTES];
    stream.read_exact(&mut proof).await?;
    let theirs = prove(secret, b"caller", &greeting, &answer);
    let verdict = match theirs.verify_slice(&proof) {
        Ok(()) => check(own, &other).and_then(|()| judge(&other)),
        Err(_) => Err(Refusal::Secret),
    };
    stream.write_u8(verdict.as_ref().map_or_else(Refusal::code, |()| 0)).await?;
    stream.flush().await?;
    verdict.map(|()| other)
}

/// Checks that two nodes are compatible.
fn check(own: &Hello, other: &Hello) -> Result<(), Refusal> {
    // Clock skew is checked only on joining; it never splits an existing cluster.
    let joining = own.cluster == 0 || other.cluster == 0;
    if !joining && own.cluster != other.cluster {
        return Err(Refusal::Cluster);
    }
    if joining && own.wall_ms.abs_diff(other.wall_ms) > CLOCKS_APART_MS_MAX {
        return Err(Refusal::Clocks);
    }
    Ok(())
}

fn encode(hello: &Hello) -> Result<Vec<u8>, Refusal> {
    let body = postcard::to_stdvec(hello).and_then(|body| hello.features.write(body));
    let body = body.map_err(|error| Refusal::Broken(error.to_string()))?;
    let mut greeting = Vec::with_capacity(8 + body.len());
    greeting.extend_from_slice(&MAGIC);
    greeting.extend_from_slice(&VERSION.to_le_bytes());
    greeting.extend_from_slice(&(body.len() as u16).to_le_bytes());
    greeting.extend_from_slice(&body);
    Ok(greeting)
}

/// Receives a `Hello`, and returns it with its raw bytes.
async fn receive(stream: &mut PeerStream) -> Result<(Hello, Vec<u8>), Refusal> {
    let mut head = [0; 8];
    stream.read_exact(&mut head).await?;
    let [m0, m1, m2, m3, v0, v1, l0, l1] = head;
    if [m0, m1, m2, m3] != MAGIC {
        let text = match m0 {
            TLS_ALERT | TLS_HANDSHAKE => "it speaks TLS: set --tls-cluster on all nodes or on none",
            _ => "it is not a Velodrome peer port",
        };
        return Err(Refusal::Broken(text.to_owned()));
    }
    if u16::from_le_bytes([v0, v1]) != VERSION {
        return Err(Refusal::Version);
    }
    let len = usize::from(u16::from_le_bytes([l0, l1]));
    if len > HELLO_BYTES_MAX {
        return Err(Refusal::Broken("its handshake is too long".to_owned()));
    }
    let mut greeting = head.to_vec();
    greeting.resize(head.len() + len, 0);
    stream.read_exact(&mut greeting[head.len()..]).await?;
    let hello = decode(&greeting[head.len()..]);
    let hello = hello.map_err(|_| Refusal::Broken("its handshake is malformed".to_owned()))?;
    Ok((hello, greeting))
}

fn decode(body: &[u8]) -> postcard::Result<Hello> {
    let (hello, rest) = postcard::take_from_bytes::<Hello>(body)?;
    Ok(Hello { features: Features::read(rest)?, ..hello })
}

fn prove(secret: &[u8], role: &[u8], greeting: &[u8], answer: &[u8]) -> Hmac<Sha256> {
    let mut proof = keyed(secret);
    for part in [role, greeting, answer] {
        proof.update(&(part.len() as u64).to_le_bytes());
        proof.update(part);
    }
    proof
}

/// An HMAC keyed with the cluster secret.
pub(crate) fn keyed(secret: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(secret).expect("an HMAC takes keys of any length")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hello_is_compatible_with_the_previous_release() {
        let member = |node, incarnation| Member { node: NodeId(node), incarnation };
        let hello = Hello {
            name: "a".to_owned(),
            node: NodeId(2),
            process: Process { started_wall_ms: 3, random: 4 },
            cluster: 5,
            purpose: Purpose::Link { number: 6, from: member(7, 8), to: member(9, 10) },
            wall_ms: 300,
            nonce: [11; 16],
            features: Features::UNKNOWN,
        };
        let of_before =
            [b"\x01a\x02\x03\x04\x05\x01\x06\x07\x08\x09\x0a\xac\x02", &[11; 16][..]].concat();
        let greeting = encode(&hello).expect("it is plain data");
        let body = greeting.strip_prefix(b"VELO\x04\x00\x28\x00").expect("magic, version, length");
        assert_eq!(decode(body), Ok(hello.clone()));
        assert_eq!(body.strip_prefix(&of_before[..]).map(<[u8]>::len), Some(10), "the rest is new");
        let features = Features::default();
        assert_eq!(decode(&of_before), Ok(Hello { features, ..hello }));
    }
}
