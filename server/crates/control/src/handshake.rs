//! The handshake between nodes: mutual authentication with the cluster secret, and a compatibility
//! check.
//!
//! ```text
//!   initiator                      responder
//!     Hello (with a nonce)  ──────►
//!                           ◄──────  Hello (with a nonce), MAC
//!     MAC, proofs           ──────►
//!                           ◄──────  proof, status
//! ```
//!
//! Each MAC is an HMAC over both `Hello`s, so it cannot be replayed on another connection. No byte
//! after the status is read here: those belong to the connection's next owner.
//!
//! The proofs are MACs under passwords, and are sent only without a cluster secret (`passwords.rs`).
//! The responder returns one only for a password that the initiator has proved.
//!
//! New fields follow the `Hello`, where earlier releases ignore them.

use std::io;

use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use velodrome_ring::NodeId;
use velodrome_ring::replication::Member;
use velodrome_tls::peers::session_binding;

use crate::features::Features;
use crate::local::{LocalNode, lock};
use crate::membership::{Call, Founder};
use crate::message::{Undecodable, read_optional, write};
use crate::passwords::PROOFS_MAX;
use crate::platform::PeerStream;
use crate::secrets::Keys;
use crate::status::Build;

/// Nodes with different versions reject each other, so this never changes. Releases negotiate
/// through `features` instead.
const VERSION: u16 = 4;
const MAGIC: [u8; 4] = *b"VELO";
/// Maximum size of a `Hello`. Larger ones are rejected before they are read.
const HELLO_BYTES_MAX: usize = 1024;
const MAC_BYTES: usize = 32;
/// What the initiator and the responder sign, so that neither MAC can be reflected.
const ROLES: [&[u8]; 2] = [b"caller", b"answerer"];
/// TLS record types: the first byte that a node with TLS sends to one without.
const TLS_ALERT: u8 = 21;
const TLS_HANDSHAKE: u8 = 22;
/// Maximum clock skew between a cluster and a joining node. With a wrong clock, EXPIREAT and
/// similar commands would expire keys too early or too late.
const CLOCK_SKEW_MS_MAX: u64 = 5000;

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
    /// Encoded after the features.
    #[serde(skip)]
    pub(crate) build: Build,
    /// Encoded after the build.
    #[serde(skip)]
    pub(crate) call: Option<Call>,
    /// What its peers must have. Encoded after the call; release 0.4.0 does not send it.
    #[serde(skip)]
    pub(crate) required: Features,
    /// Encoded after those; release 0.4.0 does not send it.
    #[serde(skip)]
    pub(crate) founder: Founder,
    /// Not sent: the handshake has shown that both nodes know the same secret or password.
    #[serde(skip)]
    pub(crate) knows_password: bool,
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
pub(crate) enum HandshakeError {
    #[error("it has another secret: give all nodes the same cluster secret")]
    Secret,
    #[error("it runs an incompatible version of Velodrome: upgrade one of the two nodes")]
    Version,
    #[error(
        "its clock is more than 5 seconds off: synchronize the clocks, for example with chrony"
    )]
    ClockSkew,
    #[error(
        "it belongs to another cluster than this node: check --peers and --join, or choose an empty --data-dir"
    )]
    Cluster,
    #[error("it does not know this node yet")]
    UnknownMember,
    #[error(
        "it runs a release older than 0.4.0, which cannot share a cluster with this one: upgrade all nodes to 0.4.0 first"
    )]
    Outdated,
    #[error(
        "it runs a later release, whose data and messages this one would misread: upgrade this node, without skipping a release"
    )]
    Newer,
    #[error(
        "the cluster has a password and no cluster secret, and the two nodes share no password: give \
         the node one that the cluster accepts, or all nodes a cluster secret"
    )]
    Password,
    #[error("{0}")]
    Transport(String),
}

impl HandshakeError {
    const CODES: [HandshakeError; 6] = [
        HandshakeError::Secret,
        HandshakeError::Version,
        HandshakeError::ClockSkew,
        HandshakeError::Cluster,
        HandshakeError::UnknownMember,
        HandshakeError::Password,
    ];

    /// Whether the error persists until an operator intervenes.
    pub(crate) fn is_permanent(&self) -> bool {
        !matches!(self, HandshakeError::UnknownMember | HandshakeError::Transport(_))
    }

    /// The status byte that reports this error to the peer; 0 means success.
    fn code(&self) -> u8 {
        // The peer finds out by itself which of the two is older, if its release can.
        let is_release = matches!(self, HandshakeError::Outdated | HandshakeError::Newer);
        let error = if is_release { &HandshakeError::Version } else { self };
        let at = HandshakeError::CODES.iter().position(|known| known == error);
        at.map_or(u8::MAX, |at| at as u8 + 1)
    }

    /// Decodes the peer's handshake status byte.
    fn of_code(code: u8) -> Result<(), HandshakeError> {
        let Some(at) = usize::from(code).checked_sub(1) else { return Ok(()) };
        let unknown = || {
            HandshakeError::Transport("it rejected the connection for an unknown reason".to_owned())
        };
        Err(HandshakeError::CODES.get(at).cloned().unwrap_or_else(unknown))
    }
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> HandshakeError {
        HandshakeError::Transport(error.to_string())
    }
}

/// Performs the initiator's side of the handshake. Returns the peer's `Hello`.
pub(crate) async fn initiate(
    stream: &mut PeerStream,
    local: &LocalNode,
    own: &Hello,
) -> Result<Hello, HandshakeError> {
    let keys = local.keys(&session_binding(stream)?);
    let hello_bytes = encode(own);
    write(stream, &hello_bytes).await?;
    let (mut other, reply) = receive(stream).await?;
    let [ours, theirs] = ROLES.map(|role| transcript(role, &hello_bytes, &reply));
    let mut mac = [0; MAC_BYTES];
    stream.read_exact(&mut mac).await?;
    // Send our MAC even if the peer's is wrong, so that both sides detect the mismatch.
    write(stream, &keys.sign(&[&ours])).await?;
    if !keys.verify(&[&theirs], &mac) {
        return Err(HandshakeError::Secret);
    }
    check_release(own, &other)?;
    other.knows_password = local.has_secret();
    if let Some(passwords) = password_keys(stream, local, &other)? {
        send_proofs(stream, passwords.iter(), &ours).await?;
        let proofs = receive_proofs(stream).await?;
        other.knows_password = proved(&passwords, &theirs, &proofs).is_some();
    }
    let status = HandshakeError::of_code(stream.read_u8().await?);
    match status.and_then(|()| check(own, &other)).and_then(|()| check_password(local, &other)) {
        // It stops if it has founded that cluster by mistake (`membership/callers.rs`), and this node must not.
        Err(HandshakeError::Cluster) if local.is_member(other.node) => {
            Err(HandshakeError::Transport("it is in another cluster now".to_owned()))
        }
        status => status.map(|()| other),
    }
}

/// Performs the responder's side of the handshake. `authorise` sees every authenticated peer, even
/// one of another cluster, and may reject it.
pub(crate) async fn reply(
    stream: &mut PeerStream,
    local: &LocalNode,
    own: &Hello,
    authorise: impl FnOnce(&Hello) -> Result<(), HandshakeError>,
) -> Result<Hello, HandshakeError> {
    let keys = local.keys(&session_binding(stream)?);
    let received = receive(stream).await;
    let reply = encode(own);
    write(stream, &reply).await?;
    // Fail only after sending our `Hello`, so that the initiator also detects a version mismatch.
    let (mut other, hello_bytes) = received?;
    let [theirs, ours] = ROLES.map(|role| transcript(role, &hello_bytes, &reply));
    write(stream, &keys.sign(&[&ours])).await?;
    let mut mac = [0; MAC_BYTES];
    stream.read_exact(&mut mac).await?;
    let mut status = match keys.verify(&[&theirs], &mac) {
        true => check_release(own, &other),
        false => Err(HandshakeError::Secret),
    };
    if status.is_ok() {
        other.knows_password = local.has_secret();
        if let Some(passwords) = password_keys(stream, local, &other)? {
            let shared = proved(&passwords, &theirs, &receive_proofs(stream).await?);
            send_proofs(stream, shared.into_iter(), &ours).await?;
            other.knows_password = shared.is_some();
        }
        let authorised = check_password(local, &other).map(|()| authorise(&other));
        status = authorised.and_then(|authorised| check(own, &other).and(authorised));
    }
    write(stream, &[status.as_ref().map_or_else(HandshakeError::code, |()| 0)]).await?;
    status.map(|()| other)
}

/// The keys of the passwords that this node knows, if the handshake with this peer has proofs.
fn password_keys(
    stream: &PeerStream,
    local: &LocalNode,
    other: &Hello,
) -> io::Result<Option<Vec<Keys>>> {
    if local.has_secret() {
        return Ok(None);
    }
    let is_member = local.is_member(other.node);
    let (hashes, binding) = (lock(&local.passwords).keys(is_member), session_binding(stream)?);
    Ok(Some(hashes.iter().map(|hash| Keys::new([hash.as_str()], &binding)).collect()))
}

async fn send_proofs(
    stream: &mut PeerStream,
    keys: impl ExactSizeIterator<Item = &Keys>,
    transcript: &[u8],
) -> io::Result<()> {
    let mut bytes = vec![keys.len() as u8];
    bytes.extend(keys.flat_map(|key| key.sign(&[transcript])));
    write(stream, &bytes).await
}

async fn receive_proofs(stream: &mut PeerStream) -> io::Result<Vec<u8>> {
    let count = usize::from(stream.read_u8().await?);
    if count > PROOFS_MAX {
        return Err(io::Error::other("its handshake is too long"));
    }
    let mut proofs = vec![0; count * MAC_BYTES];
    stream.read_exact(&mut proofs).await.map(|_| proofs)
}

/// The key under which one of the proofs was made.
fn proved<'a>(keys: &'a [Keys], transcript: &[u8], proofs: &[u8]) -> Option<&'a Keys> {
    keys.iter().find(|key| proofs.chunks(MAC_BYTES).any(|mac| key.verify(&[transcript], mac)))
}

/// Rejects a peer that knows neither a secret nor a password, while the cluster has a password.
pub(crate) fn check_password(local: &LocalNode, other: &Hello) -> Result<(), HandshakeError> {
    let is_missing = !other.knows_password && lock(&local.passwords).are_required();
    if is_missing { Err(HandshakeError::Password) } else { Ok(()) }
}

/// Checks that each node has the features that the other requires. It precedes the proofs, which an
/// outdated peer would not send.
fn check_release(own: &Hello, other: &Hello) -> Result<(), HandshakeError> {
    if !other.features.contains(own.required) {
        return Err(HandshakeError::Outdated);
    }
    if own.features.contains(other.required) { Ok(()) } else { Err(HandshakeError::Newer) }
}

/// Checks that two nodes belong to the same cluster or, if one is joining, that their clocks agree.
fn check(own: &Hello, other: &Hello) -> Result<(), HandshakeError> {
    // Clock skew is checked only on joining; it never splits an existing cluster.
    let joining = own.cluster == 0 || other.cluster == 0;
    if !joining && own.cluster != other.cluster {
        return Err(HandshakeError::Cluster);
    }
    if joining && own.wall_ms.abs_diff(other.wall_ms) > CLOCK_SKEW_MS_MAX {
        return Err(HandshakeError::ClockSkew);
    }
    Ok(())
}

fn encode(hello: &Hello) -> Vec<u8> {
    let Hello { features, build, call, required, founder, .. } = hello;
    let body = postcard::to_vec(&(hello, features, build, call, required, founder));
    let body = body.expect("it is plain data");
    [&MAGIC[..], &VERSION.to_le_bytes(), &(body.len() as u16).to_le_bytes(), &body].concat()
}

/// Receives a `Hello`, and returns it with its raw bytes.
async fn receive(stream: &mut PeerStream) -> Result<(Hello, Vec<u8>), HandshakeError> {
    let mut header = [0; 8];
    stream.read_exact(&mut header).await?;
    let [m0, m1, m2, m3, v0, v1, l0, l1] = header;
    if [m0, m1, m2, m3] != MAGIC {
        let text = match m0 {
            TLS_ALERT | TLS_HANDSHAKE => "it speaks TLS: set --tls-cluster on all nodes or on none",
            _ => "it is not a Velodrome peer port",
        };
        return Err(HandshakeError::Transport(text.to_owned()));
    }
    if u16::from_le_bytes([v0, v1]) != VERSION {
        return Err(HandshakeError::Version);
    }
    let len = usize::from(u16::from_le_bytes([l0, l1]));
    if len > HELLO_BYTES_MAX {
        return Err(HandshakeError::Transport("its handshake is too long".to_owned()));
    }
    let mut hello_bytes = header.to_vec();
    hello_bytes.resize(header.len() + len, 0);
    stream.read_exact(&mut hello_bytes[header.len()..]).await?;
    let hello = decode(&hello_bytes[header.len()..]);
    let hello =
        hello.map_err(|_| HandshakeError::Transport("its handshake is malformed".to_owned()))?;
    Ok((hello, hello_bytes))
}

fn decode(body: &[u8]) -> Result<Hello, Undecodable> {
    let (hello, rest) = postcard::take_from_bytes::<Hello>(body)?;
    let (features, rest) = read_optional::<Features>(rest)?;
    if !features.contains(Features::REQUIRED) {
        // `check_release` refuses it, and names the cure.
        return Ok(Hello { features, ..hello });
    }
    let ((build, call), rest) = postcard::take_from_bytes(rest)?;
    let (required, rest) = read_optional(rest)?;
    let (founder, _) = read_optional(rest)?;
    Ok(Hello { features, build, call, required, founder, ..hello })
}

/// What each side signs to prove that it knows the cluster secret.
fn transcript(role: &[u8], hello_bytes: &[u8], reply: &[u8]) -> Vec<u8> {
    let framed = |part: &[u8]| [&(part.len() as u64).to_le_bytes(), part].concat();
    [role, hello_bytes, reply].map(framed).concat()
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
            features: Features::REQUIRED,
            build: Build::default(),
            call: None,
            required: Features::default(),
            founder: Founder::Any,
            knows_password: false,
        };
        let fields = b"\x01a\x02\x03\x04\x05\x01\x06\x07\x08\x09\x0a\xac\x02";
        let features_build_and_call = b"\xff\xff\xff\xff\xff\xff\x07\x00\x00\x00";
        let previous_release = [&fields[..], &[11; 16], features_build_and_call].concat();
        assert_eq!(decode(&previous_release), Ok(hello.clone()));
        let hello_bytes = encode(&hello);
        let body =
            hello_bytes.strip_prefix(b"VELO\x04\x00\x2a\x00").expect("magic, version, length");
        assert!(body.starts_with(&previous_release), "new fields come last");
        let (features, required) = (Features::SUPPORTED, Features::REQUIRED);
        let founder = Founder::Only(NodeId(12));
        let current = Hello { features, required, founder, build: Build::own(), ..hello };
        let mut later = encode(&current).split_off(8);
        later.extend(b"a field of a later release");
        assert_eq!(decode(&later), Ok(current));
    }

    #[test]
    fn releases_that_would_misread_each_other_are_refused() {
        let hello = |tail: &[&[u8]]| {
            let tail: Vec<u8> = tail.concat();
            let body = [b"\x01a\x02\x03\x04\x05\x00\x06", &[7; 16][..], &tail[..]].concat();
            decode(&body).expect("it is well-formed")
        };
        let previous = hello(&[b"\xff\xff\xff\xff\xff\xff\x07\x00\x00\x00"]);
        let (features, required) = (Features::SUPPORTED, Features::REQUIRED);
        let own = Hello { features, required, ..previous.clone() };
        assert_eq!(check_release(&own, &previous), Ok(()));
        let release_0_3 = b"\xff\xff\xff\xff\xff\x3f\x00\x00";
        for older in [&b""[..], b"\xff\xff\xff\x01", b"\xff\xff\xff\xff\x3f\x00\x00", release_0_3] {
            assert_eq!(check_release(&own, &hello(&[older])), Err(HandshakeError::Outdated));
        }
        let all_63_bits = b"\xff\xff\xff\xff\xff\xff\xff\xff\x7f";
        let later = hello(&[all_63_bits, b"\x00\x00\x00", all_63_bits]);
        assert_eq!(check_release(&own, &later), Err(HandshakeError::Newer));
        assert_eq!(check_release(&own, &Hello { required: features, ..later }), Ok(()));
        for refusal in [HandshakeError::Outdated, HandshakeError::Newer] {
            assert!(refusal.is_permanent());
            assert_eq!(HandshakeError::of_code(refusal.code()), Err(HandshakeError::Version));
        }
    }
}
