//! Links: this shard's connections to other nodes.
//!
//! A link carries frames in both directions. A frame contains one message batch, or is empty and
//! serves as a heartbeat.
//!
//! ```text
//!   len:4 │ to:2 │ from:2 │ batch: `len` bytes
//! ```
//!
//! `to` and `from` are cores of the two nodes. Any link between two nodes can carry batches for any
//! core; the receiving shard forwards them. Large payloads are sent in chunks (`cluster/lane.rs`).
//! When a link closes or times out, every request pending on that node fails immediately.
//!
//! An empty frame has no receiving core. Unless its `to` is 0, that is the code of the largest
//! [`ReplyClass`] for which its sender has memory. Release 0.4.0 takes it for a heartbeat.

use std::collections::BTreeSet;

use velodrome_ids::ShardId;
use velodrome_net::ConnId;
use velodrome_protocol::resp::Proto;
use velodrome_ring::replication::Member;
use velodrome_transactions::Reply;

use crate::cluster::callers::Callers;
use crate::cluster::lane::BulkLane;
use crate::cluster::slices::{SliceReceiver, SliceSender};
use crate::limits::{CHUNK_BYTES, LINK_CORK_BYTES_MAX, LINK_CORK_TURNS_MAX, LINK_CORK_US_MAX};
use crate::mail::batch::MessageBatch;
use crate::mail::reply_memory::ReplyClass;
use crate::session::wire::Wire;

pub(crate) const HEADER_LEN: usize = 8;
const LOST_WRITE: &str = "UNCERTAIN The node that has this key stopped responding: the command \
    may or may not have run";
pub(crate) const LOST_READ: &str =
    "TRYAGAIN The node that has this key stopped responding; try again";

/// The links that end at one shard.
#[derive(Debug)]
pub(crate) struct Links {
    pub(crate) all: Vec<Link>,
    /// When this shard last checked the links for timeouts.
    pub(crate) checked_ms: u64,
    /// Payloads of at least this size are sent in chunks of this size.
    pub(crate) chunk_bytes: usize,
    /// Bytes queued in all bulk lanes.
    pub(crate) lanes_bytes: usize,
    /// The number of values sent to other nodes in slices.
    pub(crate) sliced_count: u64,
    /// How many nodes are linked.
    peer_count: usize,
}

impl Default for Links {
    fn default() -> Self {
        Self {
            all: Vec::new(),
            checked_ms: 0,
            chunk_bytes: CHUNK_BYTES,
            lanes_bytes: 0,
            sliced_count: 0,
            peer_count: 0,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) conn: ConnId,
    pub(crate) peer: Member,
    pub(crate) number: u16,
    /// An incomplete received frame.
    pub(crate) received: Vec<u8>,
    /// An incomplete frame that is being reassembled from chunks.
    pub(crate) chunks: Vec<u8>,
    /// Large outgoing payloads.
    pub(crate) lane: BulkLane,
    pub(crate) slice_sender: SliceSender,
    pub(crate) slice_receiver: SliceReceiver,
    pub(crate) received_ms: u64,
    /// When the first bytes arrived.
    pub(crate) first_received_ms: Option<u64>,
    pub(crate) sent_ms: u64,
    /// When this node last sent its clock to the peer.
    pub(crate) clock_sent_ms: u64,
    /// How far this node's clock is ahead of the peer's, once known.
    pub(crate) clock_offset_ms: Option<i64>,
    /// Until this time the peer may be busy processing large frames from this node.
    pub(crate) busy_until_ms: u64,
    /// The peer is not reading, and the output buffer is full.
    pub(crate) is_full: bool,
    /// The largest replies that the peer accepts, and those that it has been told this node accepts.
    pub(crate) peer_accepts: ReplyClass,
    pub(crate) own_accepts: ReplyClass,
    /// For how many turns its output has been corked.
    pub(crate) corked_turns: u8,
    pub(crate) callers: Callers,
}

impl Link {
    /// Updates the clock offset from a reading of the peer's clock. Every sample includes network
    /// delay, so the smallest is the most accurate. The estimate may rise by 1 ms per sample to
    /// follow clock drift.
    pub(crate) fn update_clock_offset(&mut self, now_ms: u64, peer_ms: u64) {
        let clock_offset_ms = |own_ms: u64| own_ms.wrapping_sub(peer_ms).cast_signed();
        self.clock_offset_ms = Some(match self.clock_offset_ms {
            Some(known_ms) => clock_offset_ms(now_ms).min(known_ms + 1),
            // The first message may have been buffered until this shard learned of the peer.
            None => clock_offset_ms(self.first_received_ms.unwrap_or(now_ms)),
        });
    }

    /// Writes a batch to `out`, diverting its large entries to the bulk lane. `sliced_count`
    /// supplies transfer numbers for large values.
    pub(crate) fn post(
        &mut self,
        batch: &mut MessageBatch,
        (to, from): (ShardId, ShardId),
        sliced_count: &mut u64,
        out: &mut Vec<u8>,
    ) {
        if let Some(mut large) = self.lane.split_off_large(batch) {
            large.append_cores(to);
            let transfers = self.slice_sender.detach(&mut large, to, sliced_count);
            self.lane.push(transfers, &mut large, (to, from));
        }
        if !batch.is_empty() {
            batch.append_cores(to);
            write_frame(out, to, from, |out| batch.write(out));
        }
    }

    /// The largest reply that may be produced for the peer, after `fresh_bytes` that are not posted yet.
    /// A short queue keeps the link busy, and lets replication pass.
    pub(crate) fn largest_reply(
        &self,
        fresh_bytes: usize,
        window_bytes: usize,
        wire: &impl Wire,
    ) -> ReplyClass {
        let unsent_bytes = wire.unsent_bytes(self.conn) + fresh_bytes;
        // The lane keeps a few chunks in the output, even if they are not replies.
        let unsent_bytes = unsent_bytes.saturating_sub(4 * CHUNK_BYTES);
        let class = if unsent_bytes + self.lane.reply_bytes() < window_bytes {
            ReplyClass::Huge
        } else if unsent_bytes + self.lane.waiting_reply_bytes() < 2 * window_bytes {
            ReplyClass::Medium
        } else {
            ReplyClass::Small
        };
        class.min(self.peer_accepts)
    }

    /// Tells the peer the largest replies that this node accepts, if that has changed.
    pub(crate) fn limit_replies(&mut self, class: ReplyClass, wire: &mut impl Wire) {
        if class != self.own_accepts
            && let Some(out) = wire.output(self.conn)
        {
            self.own_accepts = class;
            write_frame(out, ShardId::new(class.code()), ShardId::FIRST, |_| {});
        }
    }

    /// Must be called in every turn. If that turn's output `may_wait`, the next turn's requests share its
    /// send. With 50 clients on four nodes, this saves a fifth of the CPU time of GET.
    pub(crate) fn update_cork(&mut self, may_wait: bool, wire: &mut impl Wire) {
        if may_wait
            && self.corked_turns < LINK_CORK_TURNS_MAX
            && wire.unsent_bytes(self.conn) <= LINK_CORK_BYTES_MAX
        {
            self.corked_turns += 1;
            wire.cork(self.conn, Some(LINK_CORK_US_MAX));
        } else if std::mem::take(&mut self.corked_turns) > 0 {
            wire.uncork(self.conn);
        }
    }
}

impl Links {
    /// Must be called after a link was added or removed.
    pub(crate) fn count_peers(&mut self) {
        let peers: BTreeSet<Member> = self.all.iter().map(|link| link.peer).collect();
        self.peer_count = peers.len();
    }

    #[inline]
    pub(crate) fn peer_count(&self) -> usize {
        self.peer_count
    }

    /// Whether output waits for the next turn, which must therefore begin at once.
    #[inline]
    pub(crate) fn has_corked(&self) -> bool {
        self.all.iter().any(|link| link.corked_turns > 0)
    }

    /// Whether a connection is a link.
    #[inline]
    pub(crate) fn contains(&self, conn: ConnId) -> bool {
        self.all.iter().any(|link| link.conn == conn)
    }

    pub(crate) fn get_mut(&mut self, conn: ConnId) -> Option<&mut Link> {
        self.all.iter_mut().find(|link| link.conn == conn)
    }

    /// The links to a node, oldest first.
    #[inline]
    pub(crate) fn to(&self, peer: Member) -> impl Iterator<Item = &Link> {
        self.all.iter().filter(move |link| link.peer == peer)
    }
}

/// The error reply to a request that was pending on a node that became unreachable.
pub(crate) fn node_lost_reply(writes: bool, proto: Proto) -> Vec<u8> {
    Reply::of(proto, |out| out.error(if writes { LOST_WRITE } else { LOST_READ })).bytes
}

/// Appends a link frame from core `from` to core `to`; `write` produces its payload.
pub(crate) fn write_frame(
    out: &mut Vec<u8>,
    to: ShardId,
    from: ShardId,
    write: impl FnOnce(&mut Vec<u8>),
) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_LEN]);
    write(out);
    let header = frame_header(out.len() - start - HEADER_LEN, to, from);
    out[start..start + HEADER_LEN].copy_from_slice(&header);
}

pub(super) fn frame_header(len: usize, to: ShardId, from: ShardId) -> [u8; HEADER_LEN] {
    (u64::from(len as u32) | u64::from(to.number()) << 32 | u64::from(from.number()) << 48)
        .to_le_bytes()
}
