//! A batch as the bytes that are copied into an inbox of this node.
//!
//! Under load most batches have one request or one reply. As bytes that is a cache line or two,
//! whereas the batch itself and its buffers take about thirty. The bytes never leave the process, so
//! the format may change freely.

use serde::{Deserialize, Serialize};
use velodrome_net::ConnId;
use velodrome_protocol::command::COMMANDS;

use crate::limits::FLAT_BATCH_BYTES_MAX;
use crate::mail::batch::{BatchEntry, ForwardedRequest, MessageBatch, ReplySpan, RequestRun};
use crate::mail::remote::AppendTo;

/// The start of an entry, which says what follows.
#[derive(Serialize, Deserialize)]
enum Head {
    /// For each request: a [`RequestHead`] and the arguments.
    Requests(RequestRun),
    /// For each reply: its index and its bytes.
    Replies { conn: ConnId, count: u32 },
}

#[derive(Serialize, Deserialize)]
struct RequestHead {
    /// The index in [`COMMANDS`].
    command: u16,
    reply_index: u32,
    slot: u16,
    offset: u32,
    arg_count: u32,
}

/// Writes a batch to `out`. Returns false if it is too long, or has what cannot be copied.
pub(super) fn encode(batch: &MessageBatch, out: &mut Vec<u8>) -> bool {
    if !batch.clients.is_empty()
        || batch.args.len_bytes() + batch.reply_bytes.len() > FLAT_BATCH_BYTES_MAX
    {
        return false;
    }
    out.clear();
    put(out, &batch.concerns_store().then_some(batch.queued_ns));
    let (mut requests, mut spans, mut start) = (batch.requests.iter(), batch.reply_spans.iter(), 0);
    for entry in &batch.entries {
        match *entry {
            BatchEntry::Requests(run) => {
                put(out, &Head::Requests(run));
                let mut requests = requests.by_ref().take(run.count as usize);
                if !requests.all(|request| encode_request(batch, request, out)) {
                    return false;
                }
            }
            BatchEntry::Replies { conn, count } => {
                put(out, &Head::Replies { conn, count });
                for &ReplySpan { reply_index, end } in spans.by_ref().take(count as usize) {
                    put(out, &reply_index);
                    put_bytes(out, &batch.reply_bytes[start..end as usize]);
                    start = end as usize;
                }
            }
            BatchEntry::SingleReply { .. } | BatchEntry::Message(_) => return false,
        }
    }
    true
}

#[inline]
fn encode_request(batch: &MessageBatch, request: &ForwardedRequest, out: &mut Vec<u8>) -> bool {
    let ForwardedRequest { spec, reply_index, slot, offset, .. } = *request;
    // Subcommands are numbered after the commands.
    let is_command = |id: &u16| usize::from(*id) < COMMANDS.len();
    let command = spec.map(|spec| spec.id).filter(is_command);
    let Some(command) = command.filter(|_| !request.is_large) else { return false };
    let args = batch.args.get(request.args);
    put(out, &RequestHead { command, reply_index, slot, offset, arg_count: args.len() as u32 });
    args.iter().for_each(|arg| put_bytes(out, arg));
    true
}

/// Fills an empty batch with what [`encode`] has written.
pub(super) fn decode(mut bytes: &[u8], batch: &mut MessageBatch) {
    let bytes = &mut bytes;
    batch.queued_ns = take::<Option<u64>>(bytes).unwrap_or_default();
    while !bytes.is_empty() {
        let entry = match take(bytes) {
            Head::Requests(run) => {
                (0..run.count).for_each(|_| decode_request(bytes, batch));
                BatchEntry::Requests(run)
            }
            Head::Replies { conn, count } => {
                for _ in 0..count {
                    let reply_index = take(bytes);
                    batch.reply_bytes.extend_from_slice(take(bytes));
                    let end = batch.reply_bytes.len() as u32;
                    batch.reply_spans.push(ReplySpan { reply_index, end });
                }
                BatchEntry::Replies { conn, count }
            }
        };
        batch.entries.push_back(entry);
    }
}

#[inline]
fn decode_request(bytes: &mut &[u8], batch: &mut MessageBatch) {
    let RequestHead { command, reply_index, slot, offset, arg_count } = take(bytes);
    batch.requests.push(ForwardedRequest {
        spec: Some(&COMMANDS[usize::from(command)]),
        reply_index,
        args: batch.args.push((0..arg_count).map(|_| take(bytes))),
        slot,
        offset,
        is_large: false,
        core: None,
    });
}

/// Appends a value.
#[inline]
pub(crate) fn put(out: &mut Vec<u8>, value: &(impl Serialize + ?Sized)) {
    postcard::serialize_with_flavor(value, AppendTo(out)).expect("a vector takes all bytes");
}

/// Appends bytes, which [`take`] returns as a slice.
#[inline]
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, serde_bytes::Bytes::new(bytes));
}

/// Removes the first value.
#[inline]
pub(crate) fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> T {
    let (value, rest) = postcard::take_from_bytes(bytes).expect("this node has written them");
    *bytes = rest;
    value
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::command::find_full;
    use velodrome_protocol::resp::{ArgumentRange, Proto};

    use super::*;
    use crate::mail::batch::{Caller, Message, Ticket};

    fn push_request(batch: &mut MessageBatch, client: u64, words: &[&str]) {
        let request = ForwardedRequest {
            spec: find_full(words[0].as_bytes()),
            reply_index: u32::MAX - batch.requests.len() as u32,
            args: batch.args.push(words.iter().map(|word| word.as_bytes())),
            slot: 16383,
            offset: 70_000,
            is_large: false,
            core: None,
        };
        let caller = Caller { client, proto: Proto::Resp3, db: 9, ..Caller::default() };
        batch.push_request(ConnId::new(7, client as u32), caller, request);
    }

    fn push_reply(batch: &mut MessageBatch, reply_index: u32, reply: &str) {
        batch.reply_bytes.extend_from_slice(reply.as_bytes());
        batch.push_reply(Ticket::Reply { conn: ConnId::new(1, 2), reply_index }, None);
    }

    #[test]
    fn requests_and_replies_arrive_as_they_were() {
        let mut batch = MessageBatch::default();
        push_request(&mut batch, 1, &["get", "a"]);
        push_request(&mut batch, 1, &["set", "", "value"]);
        push_reply(&mut batch, 5, "+OK\r\n");
        push_reply(&mut batch, 6, "");
        push_request(&mut batch, 2, &["del", "a", "b"]);
        batch.queued_ns = 12345;
        let (mut bytes, mut decoded) = (Vec::new(), MessageBatch::default());
        assert!(encode(&batch, &mut bytes));
        decode(&bytes, &mut decoded);
        assert_eq!(format!("{decoded:?}"), format!("{batch:?}"));
    }

    #[test]
    fn every_command_is_found_by_its_number_and_no_subcommand() {
        for (id, spec) in (0..).zip(COMMANDS) {
            assert_eq!(spec.id, id);
            assert!(spec.subcommands.iter().all(|it| usize::from(it.id) >= COMMANDS.len()));
        }
    }

    #[test]
    fn other_batches_are_not_copied() {
        let changes: [fn(&mut MessageBatch); 4] = [
            |batch| batch.push_message(Message::MemoryRequest),
            |batch| push_request(batch, 1, &["object|encoding", "a"]),
            |batch| push_reply(batch, 1, &"x".repeat(FLAT_BATCH_BYTES_MAX)),
            // Its arguments are in an attached buffer.
            |batch| {
                (batch.requests[0].is_large, batch.requests[0].args) =
                    (true, ArgumentRange::default())
            },
        ];
        for change in changes {
            let mut batch = MessageBatch::default();
            push_request(&mut batch, 1, &["get", "a"]);
            change(&mut batch);
            assert!(!encode(&batch, &mut Vec::new()));
        }
    }
}
