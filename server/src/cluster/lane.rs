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
//! - A client's next request waits for the reply to a large one ([`Postponed::Next`]).
//! - While the lane has replication messages of a group, later ones of that group also use the
//!   lane. The same applies to pub/sub messages.
//! - Replies carry their index, and a transaction awaits the replies to one message before sending
//!   the next. The exception is a link failure, so all links to that node are closed together
//!   ([`Shard::lost`]).
//!
//! [`Postponed::Next`]: crate::session::Postponed::Next
//! [`Shard::lost`]: crate::shard::Shard::lost

use std::collections::VecDeque;

use hashbrown::HashMap;
use velodrome_collections::Slices;
use velodrome_net::ConnId;

use crate::cluster::links::write_frame;
use crate::mail::copies::{GroupMail, Slice};
use crate::mail::parcel::{Batch, Crossing, Deed, Enter, Item, Note, Parcel, Ticket};
use crate::session::wire::Wire;

/// The destination core in the header of a frame that carries a chunk.
pub(crate) const PIECE: u16 = u16::MAX;

/// An ordered stream: the replication messages of one group, or `None` for pub/sub.
type Stream = Option<u16>;

const MESSAGES: Stream = None;

/// The large payloads that are queued on one link.
///
/// At 100 Mbit/s, a GET behind an 8 MB value takes 0.1 s instead of up to 1.4 s. Only a little is
/// passed to the kernel at a time, or everything would queue in the socket buffer.
#[derive(Debug)]
pub(crate) struct Lane {
    /// The chunk size, which is also the threshold from which a payload is large.
    piece_bytes: usize,
    /// The frames that have not been sent completely.
    frames: VecDeque<Frame>,
    /// Unsent bytes in `frames`.
    bytes: usize,
    /// Bytes of the first frame that have been sent.
    left_bytes: usize,
    /// The number of frames sent completely.
    left: u64,
    /// The sequence number of the last frame of each stream.
    last_of: HashMap<Stream, u64>,
    /// The connection's total of sent bytes once the latest chunk has been sent.
    sent_at: u64,
}

/// A frame, preceded by the large collections that it writes. Their pages are encoded lazily, so
/// they cost neither time nor memory while queued.
#[derive(Debug)]
struct Frame {
    collections: VecDeque<Sliced>,
    bytes: Vec<u8>,
}

/// A collection that is being sent in slices.
#[derive(Debug)]
struct Sliced {
    number: u64,
    /// The receiving core.
    to: u16,
    tag: u8,
    slices: Slices,
}

impl Frame {
    /// Appends the next collection slice to `out` in its own frame. Returns false if no slices are
    /// left.
    fn write_slice(&mut self, from: u16, piece_bytes: usize, out: &mut Vec<u8>) -> bool {
        while let Some(Sliced { number, to, tag, slices }) = self.collections.front_mut() {
            let mut rows = Vec::new();
            let Some(in_index) = slices.read(piece_bytes, &mut rows) else {
                self.collections.pop_front();
                continue;
            };
            let slice = Slice { number: *number, tag: *tag, in_index, rows: rows.into() };
            let mut parcel = Parcel::default();
            parcel.items.push_back(Item::Note(Box::new(Note::Slice(slice))));
            write_frame(out, PIECE, from, |out| {
                write_frame(out, *to, from, |out| parcel.write(out))
            });
            return true;
        }
        false
    }
}

impl Lane {
    pub(crate) fn new(piece_bytes: usize) -> Self {
        let (frames, last_of) = (VecDeque::new(), HashMap::new());
        Self { piece_bytes, frames, bytes: 0, left_bytes: 0, left: 0, last_of, sent_at: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Queued bytes that have not been sent.
    pub(crate) fn len_bytes(&self) -> usize {
        self.bytes
    }

    /// Queues a batch that [`BulkLane::split_off_large`] returned. If the receiver supports slices,
    /// `numbers` is the counter for transfer numbers.
    pub(crate) fn push(&mut self, mut long: Parcel, cores: (u16, u16), numbers: Option<&mut u64>) {
        let mut collections = VecDeque::new();
        if let Some(number) = numbers {
            for change in long.changes_mut() {
                let Some(write) = change.cut(*number) else { continue };
                let (to, tag, slices) = (cores.0, write.kind().tag(), write.slices());
                collections.push_back(Sliced { number: *number, to, tag, slices });
                *number += 1;
            }
        }
        let mut bytes = Vec::new();
        write_frame(&mut bytes, cores.0, cores.1, |out| long.write(out));
        self.bytes += bytes.len();
        self.frames.push_back(Frame { collections, bytes });
    }

    /// Moves the entries that must use the lane out of `batch`, and returns them as a batch that
    /// the caller must `push`. Returns `None` if there are none.
    pub(crate) fn part_of(&mut self, parcel: &mut Parcel) -> Option<Parcel> {
        if !self.concerns(parcel) {
            return None;
        }
        let (mut all, mut long) = (std::mem::take(parcel), Parcel::default());
        let (mut at, next) = (0, self.left + self.frames.len() as u64);
        let is_long = |bytes: usize| bytes >= self.piece_bytes;
        while let Some(item) = all.items.pop_front() {
            match item {
                Item::Requests(run) => {
                    let requests = &all.requests[at..at + run.count as usize];
                    at += requests.len();
                    for request in requests {
                        if request.heavy {
                            long.push_request(run.conn, run.caller, *request);
                            continue;
                        }
                        let args = parcel.args.push_received(all.args.get(request.args));
                        parcel.push_request(run.conn, run.caller, Crossing { args, ..*request });
                    }
                }
                Item::Answers { conn, count } => {
                    for at in all.take_answers(count) {
                        let (place, bytes) = all.answer(at);
                        let to = if is_long(bytes.len()) { &mut long } else { &mut *parcel };
                        to.replies.extend_from_slice(bytes);
                        to.push_answer(Ticket::Reply { conn, place }, None);
                    }
                }
                Item::Answer { ticket, end, tail } => {
                    let bytes = all.next_answer(end);
                    let tail_len = tail.as_ref().map_or(0, |tail| tail.value.len());
                    let to = if is_long(bytes.len() + tail_len) { &mut long } else { &mut *parcel };
                    to.replies.extend_from_slice(bytes);
                    to.push_answer(ticket, tail);
                }
                Item::Note(note) => match *note {
                    Note::Copies(mail) => {
                        let (mut goes, mut stays) = (Vec::new(), Vec::new());
                        for mail in mail {
                            if self.takes_mail(&mail) {
                                self.last_of.insert(Some(mail.0), next);
                                goes.push(mail);
                            } else {
                                stays.push(mail);
                            }
                        }
                        for (to, mail) in [(&mut long, goes), (&mut *parcel, stays)] {
                            if !mail.is_empty() {
                                to.items.push_back(Item::Note(Box::new(Note::Copies(mail))));
                            }
                        }
                    }
                    note => {
                        let goes = self.takes_note(&note);
                        if goes && matches!(note, Note::Message { .. }) {
                            self.last_of.insert(MESSAGES, next);
                        }
                        let to = if goes { &mut long } else { &mut *parcel };
                        to.items.push_back(Item::Note(Box::new(note)));
                    }
                },
            }
        }
        if !long.requests.is_empty() {
            // Move the argument buffer instead of copying large arguments.
            long.args = all.args;
        }
        (!long.is_empty()).then_some(long)
    }

    /// Whether any entry must use the lane. False positives are rare and harmless.
    fn concerns(&self, parcel: &Parcel) -> bool {
        let Parcel { args, replies, items, requests, answers, .. } = parcel;
        let (mut start, may_be_long) = (0, replies.len() >= self.piece_bytes);
        let mut is_long = |end: u32| {
            let len = end - std::mem::replace(&mut start, end);
            len as usize >= self.piece_bytes
        };
        args.len_bytes() >= self.piece_bytes && requests.iter().any(|request| request.heavy)
            || may_be_long && answers.iter().any(|answer| is_long(answer.end))
            || items.iter().any(|item| match item {
                Item::Requests(_) | Item::Answers { .. } => false,
                Item::Answer { tail, .. } => {
                    let tail_len = tail.as_ref().map_or(0, |tail| tail.value.len());
                    may_be_long || replies.len() + tail_len >= self.piece_bytes
                }
                Item::Note(note) => match &**note {
                    Note::Copies(mail) => mail.iter().any(|mail| self.takes_mail(mail)),
                    note => self.takes_note(note),
                },
            })
    }

    fn takes_mail(&self, (group, message): &GroupMail) -> bool {
        message.bytes() >= self.piece_bytes || self.has(Some(*group))
    }

    /// Whether a message other than replication traffic must use the lane. Most kinds are small and
    /// must stay in order.
    fn takes_note(&self, note: &Note) -> bool {
        let len = match note {
            Note::Enter(Enter { batch: Some(batch), .. }) | Note::Run { batch, .. } => {
                len_of(batch)
            }
            Note::Fetched { item: Some(item), .. } => item.value_len(),
            Note::Message { message, .. } if self.has(MESSAGES) => return true,
            Note::Message { message, .. } => message.len(),
            _ => 0,
        };
        len >= self.piece_bytes
    }

    /// The groups that have replication messages in the lane.
    pub(crate) fn groups(&self) -> impl Iterator<Item = u16> + '_ {
        let waits = |(_, last): &(&Stream, &u64)| **last >= self.left;
        self.last_of.iter().filter(waits).filter_map(|(stream, _)| *stream)
    }

    /// Whether the lane contains a frame of this stream.
    fn has(&self, stream: Stream) -> bool {
        self.last_of.get(&stream).is_some_and(|last| *last >= self.left)
    }

    /// Sends further chunks unless earlier ones are still in the connection's output buffer, where
    /// they would delay everything behind them. Returns the total length of the frames that were
    /// completed.
    pub(crate) fn send(&mut self, conn: ConnId, from: u16, wire: &mut impl Wire) -> usize {
        let sent = wire.sent_total(conn);
        let mut complete_bytes = 0;
        while self.sent_at < sent + 2 * self.piece_bytes as u64
            && let Some(frame) = self.frames.front_mut()
            && let Some(out) = wire.output(conn)
        {
            if !frame.write_slice(from, self.piece_bytes, out) {
                let piece = &frame.bytes[self.left_bytes..];
                let piece = &piece[..piece.len().min(self.piece_bytes)];
                write_frame(out, PIECE, from, |out| out.extend_from_slice(piece));
                (self.left_bytes, self.bytes) =
                    (self.left_bytes + piece.len(), self.bytes - piece.len());
                if self.left_bytes == frame.bytes.len() {
                    complete_bytes += frame.bytes.len();
                    self.frames.pop_front();
                    (self.left, self.left_bytes) = (self.left + 1, 0);
                }
            }
            self.sent_at = sent + wire.unsent_bytes(conn) as u64;
        }
        match self.is_empty() {
            true => self.last_of.clear(),
            false => wire.notify_when_sent(conn),
        }
        complete_bytes
    }
}

fn len_of(batch: &Batch) -> usize {
    let carried = batch.pieces.iter().map(|piece| match &piece.deed {
        Deed::Put(item) => item.value_len(),
        Deed::Run | Deed::Fetch | Deed::Remove | Deed::CheckPrimary(_) => 0,
    });
    batch.args.len_bytes() + carried.sum::<usize>()
}
