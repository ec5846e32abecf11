//! The bulk lane: large payloads cross a link in chunks, to avoid head-of-line blocking.
//!
//! Each link has one lane, which is a queue of frames. They are sent chunk by chunk, each chunk
//! wrapped in a link frame and interleaved with ordinary traffic:
//!
//! ```text
//!   link  │ batch  │ chunk │ batch  │ batch  │ chunk │ batch  │ chunk │
//!                      └────────┬────────────────┴────────────────┘
//!   lane                  large batch
//! ```
//!
//! Small messages therefore overtake large ones. Order is preserved where it matters:
//! - A client's next request waits for the reply to a large one ([`Session::drain`]).
//! - While the lane has replication messages of a group, later ones of that group also use the
//!   lane. The same applies to pub/sub messages.
//! - Replies carry their index, and a transaction awaits the replies to one message before sending
//!   the next. The exception is a link failure, so all links to that node are closed together
//!   ([`Shard::lost`]).
//!
//! [`Session::drain`]: crate::session::Session::drain
//! [`Shard::lost`]: crate::shard::Shard::lost

use std::collections::VecDeque;

use hashbrown::HashMap;
use velodrome_engine::LongValue;
use velodrome_ids::{LogId, ShardId};
use velodrome_net::ConnId;

use crate::cluster::links::{frame_header, write_frame};
use crate::cluster::pieces::Pieces;
use crate::cluster::slices::Transfers;
use crate::mail::batch::{
    BatchEntry, ForwardedRequest, Message, MessageBatch, OpKind, Ticket, TransactionBatch,
};
use crate::mail::distributed::RemoteStep;
use crate::mail::replication::GroupMessage;
use crate::session::wire::Wire;

/// The destination core in the header of a frame that carries a chunk.
pub(crate) const CHUNK: ShardId = ShardId::new(u16::MAX);

/// An ordered stream: the replication messages of one log, or `None` for pub/sub.
type Stream = Option<LogId>;

const PUBSUB: Stream = None;

/// The large payloads that are queued on one link.
///
/// At 100 Mbit/s, a GET behind an 8 MB value takes 0.1 s instead of up to 1.4 s. Only a little is
/// passed to the kernel at a time, or everything would queue in the socket buffer.
#[derive(Debug, Default)]
pub(crate) struct BulkLane {
    /// The chunk size, which is also the threshold from which a payload is large.
    chunk_bytes: usize,
    /// The frames that have not been sent completely.
    frames: VecDeque<Frame>,
    /// Unsent bytes in `frames`, with the values of replies.
    bytes: usize,
    /// The length of the replies in `frames`.
    reply_bytes: usize,
    /// The length of the other strings that `frames` reference.
    strings_len: usize,
    /// The number of frames sent completely.
    frames_sent: u64,
    /// The sequence number of the last frame of each stream.
    last_frame: HashMap<Stream, u64>,
    /// The connection's total of sent bytes once the latest chunk has been sent.
    sent_offset: u64,
}

/// A frame, preceded by the slices of its large values.
#[derive(Debug)]
struct Frame {
    transfers: Transfers,
    /// The receiving core.
    to: ShardId,
    bytes: Pieces,
    reply_bytes: usize,
}

impl Frame {
    /// Appends the next slice to `out` in its own frame. Returns false if no slices are left.
    fn write_slice(&mut self, from: ShardId, chunk_bytes: usize, out: &mut Vec<u8>) -> bool {
        let Some(slice) = self.transfers.next_slice(chunk_bytes) else { return false };
        let mut batch = MessageBatch::default();
        batch.push_message(Message::Slice(slice));
        write_frame(out, CHUNK, from, |out| {
            write_frame(out, self.to, from, |out| batch.write(out))
        });
        true
    }
}

impl BulkLane {
    pub(crate) fn new(chunk_bytes: usize) -> Self {
        Self { chunk_bytes, ..Self::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Queued bytes that have not been sent.
    pub(crate) fn len_bytes(&self) -> usize {
        self.bytes
    }

    /// The same, with the strings that are only referenced. A queue of them would keep every
    /// overwritten version in memory.
    pub(crate) fn backlog_bytes(&self) -> usize {
        self.bytes + self.strings_len
    }

    /// The replies to clients in the frames that have not been sent completely.
    pub(crate) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// The bytes of replies to clients in the frames whose sending has not begun.
    pub(crate) fn waiting_reply_bytes(&self) -> usize {
        self.reply_bytes - self.frames.front().map_or(0, |frame| frame.reply_bytes)
    }

    /// Queues a batch that [`BulkLane::split_off_large`] returned, behind its detached values.
    pub(crate) fn push(
        &mut self,
        transfers: Transfers,
        large: &mut MessageBatch,
        (to, from): (ShardId, ShardId),
    ) {
        let bytes = Pieces::new(large, |len| frame_header(len, to, from));
        self.bytes += bytes.len() + transfers.replies_len();
        self.strings_len += transfers.strings_len();
        let reply_bytes = transfers.replies_len() + replies_len(large);
        self.reply_bytes += reply_bytes;
        self.frames.push_back(Frame { transfers, to, bytes, reply_bytes });
    }

    /// Moves the entries that must use the lane out of `batch`, and returns them as a batch that
    /// the caller must `push`. Returns `None` if there are none.
    pub(crate) fn split_off_large(&mut self, batch: &mut MessageBatch) -> Option<MessageBatch> {
        if !self.needs_split(batch) {
            return None;
        }
        let mut all = std::mem::take(batch);
        let mut large = MessageBatch::default();
        let mut at = 0;
        let next = self.frames_sent + self.frames.len() as u64;
        let chunk_bytes = self.chunk_bytes;
        while let Some(entry) = all.entries.pop_front() {
            match entry {
                BatchEntry::Requests(run) => {
                    let requests = &all.requests[at..at + run.count as usize];
                    at += requests.len();
                    for request in requests {
                        if request.is_large {
                            large.push_request(run.conn, run.caller, *request);
                            continue;
                        }
                        let args = batch.args.push_received(all.args.get(request.args));
                        let request = ForwardedRequest { args, ..*request };
                        batch.push_request(run.conn, run.caller, request);
                    }
                }
                BatchEntry::Replies { conn, count } => {
                    for at in all.take_replies(count) {
                        let (reply_index, bytes) = all.reply(at);
                        let to = if bytes.len() >= chunk_bytes { &mut large } else { &mut *batch };
                        to.reply_bytes.extend_from_slice(bytes);
                        to.push_reply(Ticket::Reply { conn, reply_index }, None);
                    }
                }
                BatchEntry::SingleReply { ticket, end, tail } => {
                    let bytes = all.next_reply(end);
                    let tail_len = tail.as_ref().map_or(0, |tail| tail.value.len());
                    let is_large = bytes.len() + tail_len >= chunk_bytes;
                    let to = if is_large { &mut large } else { &mut *batch };
                    to.reply_bytes.extend_from_slice(bytes);
                    to.push_reply(ticket, tail);
                }
                BatchEntry::Part { .. } => unreachable!("parts stay within their node"),
                BatchEntry::Message(message) => match *message {
                    Message::Replication(messages) => {
                        let (to_lane, inline): (Vec<_>, _) = messages.into_iter().partition(|it| {
                            let to_lane = self.accepts_group_message(it);
                            if to_lane {
                                self.last_frame.insert(Some(it.0), next);
                            }
                            to_lane
                        });
                        for (to, messages) in [(&mut large, to_lane), (&mut *batch, inline)] {
                            if !messages.is_empty() {
                                to.push_message(Message::Replication(messages));
                            }
                        }
                    }
                    message if self.accepts_message(&message) => {
                        if matches!(message, Message::Messages(_)) {
                            self.last_frame.insert(PUBSUB, next);
                        }
                        large.push_message(message);
                    }
                    message => batch.push_message(message),
                },
            }
        }
        if !large.requests.is_empty() {
            // Move the argument buffer instead of copying large arguments.
            large.args = all.args;
        }
        (!large.is_empty()).then_some(large)
    }

    /// Whether any entry of `batch` must be sent in chunks through the bulk lane. False positives
    /// are rare and harmless.
    fn needs_split(&self, batch: &MessageBatch) -> bool {
        let MessageBatch { args, reply_bytes, entries, requests, reply_spans, .. } = batch;
        let mut start = 0;
        let may_be_large = reply_bytes.len() >= self.chunk_bytes;
        let mut is_large = |end: u32| {
            let len = end - std::mem::replace(&mut start, end);
            len as usize >= self.chunk_bytes
        };
        args.len_bytes() >= self.chunk_bytes && requests.iter().any(|request| request.is_large)
            || may_be_large && reply_spans.iter().any(|span| is_large(span.end))
            || entries.iter().any(|entry| match entry {
                BatchEntry::Requests(_) | BatchEntry::Replies { .. } | BatchEntry::Part { .. } => {
                    false
                }
                BatchEntry::SingleReply { tail, .. } => {
                    let tail_len = tail.as_ref().map_or(0, |tail| tail.value.len());
                    may_be_large || reply_bytes.len() + tail_len >= self.chunk_bytes
                }
                BatchEntry::Message(message) => match &**message {
                    Message::Replication(all) => {
                        all.iter().any(|it| self.accepts_group_message(it))
                    }
                    message => self.accepts_message(message),
                },
            })
    }

    /// Whether a replication message must use the bulk lane: it is large, or would otherwise
    /// overtake an earlier one of its group.
    fn accepts_group_message(&self, (log, group_message): &GroupMessage) -> bool {
        // An entry of the shared log has a whole turn's changes.
        let chunks = if *log == LogId::SHARED { 4 } else { 1 };
        group_message.bytes() >= chunks * self.chunk_bytes || self.is_queued(Some(*log))
    }

    /// Whether a message other than replication traffic must use the lane. Most kinds are small and
    /// must stay in order.
    fn accepts_message(&self, message: &Message) -> bool {
        let len = match message {
            Message::Run { batch, .. } | Message::RemoteStep(RemoteStep { batch, .. }) => {
                payload_len(batch)
            }
            Message::Fetched { item: Some(item), .. } => item.value_len(),
            Message::Messages(_) if self.is_queued(PUBSUB) => {
                return true;
            }
            Message::Messages(run) => run.len_bytes(),
            _ => 0,
        };
        len >= self.chunk_bytes
    }

    /// The replication logs that have messages in the lane.
    pub(crate) fn logs(&self) -> impl Iterator<Item = LogId> + '_ {
        let is_queued_last = |(_, last): &(&Stream, &u64)| **last >= self.frames_sent;
        self.last_frame.iter().filter(is_queued_last).filter_map(|(stream, _)| *stream)
    }

    /// Whether the lane contains a frame of this stream.
    fn is_queued(&self, stream: Stream) -> bool {
        self.last_frame.get(&stream).is_some_and(|last| *last >= self.frames_sent)
    }

    /// Sends further chunks unless earlier ones are still in the connection's output buffer, where
    /// they would delay everything behind them. Returns the total length of the frames that were
    /// completed, and passes their values to `release`.
    pub(crate) fn send(
        &mut self,
        conn: ConnId,
        from: ShardId,
        wire: &mut impl Wire,
        mut release: impl FnMut(LongValue),
    ) -> usize {
        let sent = wire.sent_total(conn);
        let mut complete_bytes = 0;
        while self.sent_offset < sent + 2 * self.chunk_bytes as u64
            && let Some(frame) = self.frames.front_mut()
            && let Some(out) = wire.output(conn)
        {
            if !frame.write_slice(from, self.chunk_bytes, out) {
                write_frame(out, CHUNK, from, |out| {
                    self.bytes -= frame.bytes.write_chunk(self.chunk_bytes, out)
                });
                if frame.bytes.is_sent() {
                    complete_bytes += frame.bytes.len();
                    self.bytes -= frame.transfers.replies_len();
                    self.reply_bytes -= frame.reply_bytes;
                    self.strings_len -= frame.transfers.strings_len();
                    std::mem::take(&mut frame.transfers).into_values().for_each(&mut release);
                    self.frames.pop_front();
                    self.frames_sent += 1;
                }
            }
            self.sent_offset = sent + wire.unsent_bytes(conn) as u64;
        }
        match self.is_empty() {
            true => self.last_frame.clear(),
            false => wire.notify_when_sent(conn),
        }
        complete_bytes
    }
}

/// The length of a batch's replies, with their large values.
fn replies_len(batch: &MessageBatch) -> usize {
    let tails = batch.entries.iter().map(|entry| match entry {
        BatchEntry::SingleReply { tail: Some(tail), .. } => tail.value.len(),
        _ => 0,
    });
    batch.reply_bytes.len() + tails.sum::<usize>()
}

/// The total size in bytes of a transaction batch's arguments and values.
fn payload_len(batch: &TransactionBatch) -> usize {
    let values = batch.ops.iter().map(|op| match &op.kind {
        OpKind::Put(item) => item.value_len(),
        _ => 0,
    });
    batch.args.len_bytes() + values.sum::<usize>()
}
