//! A batch as the bytes that are copied into an inbox of this node.
//!
//! Under load most batches have one request or one reply. As bytes that is a cache line or two,
//! whereas the batch itself and its buffers take about thirty.

use velodrome_ids::Slot;
use velodrome_protocol::command::COMMANDS;

use crate::limits::FLAT_BATCH_BYTES_MAX;
use crate::mail::batch::{BatchEntry, ForwardedRequest, MessageBatch, ReplySpan, RequestRun};
use crate::mail::codec::{Flat, flat_struct, put_bytes, take, take_bytes};

/// The first byte of an entry.
const REQUESTS: u8 = 0;
const REPLIES: u8 = 1;
const PART: u8 = 2;

const _: () = assert!(FLAT_BATCH_BYTES_MAX <= u16::MAX as usize, "lengths take two bytes");

/// What precedes the arguments of a request.
struct RequestHead {
    /// The index in [`COMMANDS`].
    command: u16,
    reply_index: u32,
    slot: Slot,
    offset: u32,
    arg_count: u16,
}

flat_struct!(RequestHead: command, reply_index, slot, offset, arg_count);
flat_struct!(RequestRun: conn, caller, count);

/// Writes a batch to `out`. Returns false if it is too long, or has what cannot be copied.
#[inline]
pub(super) fn encode(batch: &MessageBatch, out: &mut Vec<u8>) -> bool {
    let len = batch.args.len_bytes() + batch.args.all().len() + batch.reply_bytes.len();
    if len > FLAT_BATCH_BYTES_MAX || !batch.clients.is_empty() {
        return false;
    }
    out.clear();
    batch.concerns_store().then_some(batch.queued_ns).put(out);
    let mut requests = batch.requests.iter();
    let mut spans = batch.reply_spans.iter();
    let mut start = 0;
    let mut next_bytes = |end: u32| {
        let start = std::mem::replace(&mut start, end as usize);
        &batch.reply_bytes[start..end as usize]
    };
    for entry in &batch.entries {
        match *entry {
            BatchEntry::Requests(ref run) => {
                REQUESTS.put(out);
                run.put(out);
                for request in requests.by_ref().take(run.count as usize) {
                    if !encode_request(batch, request, out) {
                        return false;
                    }
                }
            }
            BatchEntry::Replies { conn, count } => {
                REPLIES.put(out);
                conn.put(out);
                count.put(out);
                for span in spans.by_ref().take(count as usize) {
                    span.reply_index.put(out);
                    put_bytes(out, next_bytes(span.end));
                }
            }
            BatchEntry::Part { ref message, end } => {
                PART.put(out);
                message.put(out);
                put_bytes(out, next_bytes(end));
            }
            BatchEntry::SingleReply { .. } | BatchEntry::Message(_) => return false,
        }
    }
    true
}

#[inline(always)]
fn encode_request(batch: &MessageBatch, request: &ForwardedRequest, out: &mut Vec<u8>) -> bool {
    let ForwardedRequest { spec, reply_index, slot, offset, .. } = *request;
    // Subcommands are numbered after the commands.
    let is_command = |id: &u16| usize::from(*id) < COMMANDS.len();
    let command = spec.map(|spec| spec.id).filter(is_command);
    let Some(command) = command.filter(|_| !request.is_large) else { return false };
    let args = batch.args.get(request.args);
    RequestHead { command, reply_index, slot, offset, arg_count: args.len() as u16 }.put(out);
    for arg in args.iter() {
        put_bytes(out, arg);
    }
    true
}

/// Fills an empty batch with what [`encode`] has written.
#[inline]
pub(super) fn decode(mut bytes: &[u8], batch: &mut MessageBatch) {
    let bytes = &mut bytes;
    batch.queued_ns = take::<Option<u64>>(bytes).unwrap_or_default();
    while !bytes.is_empty() {
        match take(bytes) {
            REQUESTS => {
                let run: RequestRun = take(bytes);
                for _ in 0..run.count {
                    decode_request(bytes, batch);
                }
                batch.entries.push_back(BatchEntry::Requests(run));
            }
            REPLIES => {
                let conn = take(bytes);
                let count = take(bytes);
                for _ in 0..count {
                    let reply_index = take(bytes);
                    batch.reply_bytes.extend_from_slice(take_bytes(bytes));
                    let end = batch.reply_bytes.len() as u32;
                    batch.reply_spans.push(ReplySpan { reply_index, end });
                }
                batch.entries.push_back(BatchEntry::Replies { conn, count });
            }
            PART => {
                let message = take(bytes);
                batch.reply_bytes.extend_from_slice(take_bytes(bytes));
                batch.push_part(message);
            }
            tag => unreachable!("no entry begins with {tag}"),
        }
    }
}

#[inline(always)]
fn decode_request(bytes: &mut &[u8], batch: &mut MessageBatch) {
    let RequestHead { command, reply_index, slot, offset, arg_count } = take(bytes);
    batch.requests.push(ForwardedRequest {
        spec: Some(&COMMANDS[usize::from(command)]),
        reply_index,
        args: batch.args.push((0..arg_count).map(|_| take_bytes(bytes))),
        slot,
        offset,
        is_large: false,
        core: None,
    });
}

#[cfg(test)]
mod tests {
    use velodrome_net::ConnId;
    use velodrome_protocol::command::find_full;
    use velodrome_protocol::resp::{ArgumentRange, Proto};

    use super::*;
    use crate::mail::batch::{Caller, Message, Ticket};
    use crate::mail::part::{PartId, PartKind, PartMessage, PartOutcome, PartRequest};

    fn push_request(batch: &mut MessageBatch, client: u64, words: &[&str]) {
        let request = ForwardedRequest {
            spec: find_full(words[0].as_bytes()),
            reply_index: u32::MAX - batch.requests.len() as u32,
            args: batch.args.push(words.iter().map(|word| word.as_bytes())),
            slot: Slot::new(16383),
            offset: 70_000,
            is_large: false,
            core: None,
        };
        let caller = Caller {
            client,
            proto: Proto::Resp3,
            db: 9,
            no_touch: client == 2,
            ..Caller::default()
        };
        batch.push_request(ConnId::new(7, client as u32), caller, request);
    }

    fn push_reply(batch: &mut MessageBatch, reply_index: u32, reply: &str) {
        batch.reply_bytes.extend_from_slice(reply.as_bytes());
        batch.push_reply(Ticket::Reply { conn: ConnId::new(1, 2), reply_index }, None);
    }

    #[test]
    fn requests_replies_and_parts_arrive_as_they_were() {
        let mut batch = MessageBatch::default();
        push_request(&mut batch, 1, &["get", "a"]);
        push_request(&mut batch, 1, &["set", "", "value"]);
        push_reply(&mut batch, 5, "+OK\r\n");
        push_reply(&mut batch, 6, "");
        push_request(&mut batch, 2, &["del", "a", "b"]);
        let id = PartId { join: 3, index: 4 };
        let caller = Caller::default();
        let now_ms = 5;
        let valid_until_ms = Some(6);
        for message in [
            PartMessage::Run(PartRequest {
                id,
                offset: 7,
                caller,
                kind: PartKind::SoleWrite,
                is_timed: true,
            }),
            PartMessage::Locked { id, now_ms },
            PartMessage::Continue { id, now_ms },
            PartMessage::Done(PartOutcome {
                id,
                now_ms,
                valid_until_ms,
                hits: 1,
                misses: 2,
                is_incomplete: true,
            }),
            PartMessage::Commit { id, entry: Some(8) },
            PartMessage::Refused { id },
        ] {
            batch.reply_bytes.extend_from_slice(b"bytes");
            batch.push_part(message);
        }
        batch.queued_ns = 12345;
        let mut bytes = Vec::new();
        let mut decoded = MessageBatch::default();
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
