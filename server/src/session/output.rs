//! Writes replies: directly to the connection's output, or to its queue if earlier replies are
//! outstanding.

use velodrome_commands::ZeroCopyValue;
use velodrome_ids::ShardId;
use velodrome_net::ConnId;
use velodrome_protocol::resp::Encoder;
use velodrome_transactions::Reply;

use crate::limits::{REPLY_COPIED_BYTES_MAX, TRANSACTION_CORK_US_MAX};
use crate::session::wire::Wire;
use crate::session::{ReplyMode, Session};

/// Writes the reply to the current command.
#[inline]
pub(crate) fn reply(
    session: &mut Session,
    wire: &mut impl Wire,
    write: impl FnOnce(&mut Encoder<'_>),
) {
    reply_with_tail(session, wire, |out| {
        write(out);
        None
    });
}

/// Like [`reply`], for a reply that may end with a large value.
#[inline]
pub(crate) fn reply_with_tail(
    session: &mut Session,
    wire: &mut impl Wire,
    write: impl FnOnce(&mut Encoder<'_>) -> Option<ZeroCopyValue>,
) {
    let (proto, is_enabled) = (session.proto(), session.options.reply_mode == ReplyMode::On);
    let is_direct = session.replies.is_empty();
    let mut discarded = Vec::new();
    let out = match is_enabled {
        true if is_direct => wire.output(session.conn),
        true => Some(session.replies.buffer()),
        false => Some(&mut discarded),
    };
    let Some(out) = out else { return };
    let start = out.len();
    // `write` has a single call site, because it inlines a command's entire implementation.
    let tail = write(&mut Encoder::new(out, proto));
    match tail {
        _ if !is_enabled => {}
        tail if !is_direct => session.replies.push(start, tail),
        Some(tail) => insert_large_value(session.conn, wire, tail),
        None => {}
    }
}

/// Like [`reply`], for a reply that has been assembled.
pub(crate) fn reply_with(session: &mut Session, wire: &mut impl Wire, reply: Reply) {
    if session.options.reply_mode != ReplyMode::On {
        return;
    }
    if session.replies.is_empty() {
        return send(session.conn, wire, reply);
    }
    let index = session.replies.reserve(false, ShardId::FIRST, false);
    session.replies.fill(index, reply);
}

/// Writes a push message, after the replies to all earlier requests.
pub(crate) fn push(
    session: &mut Session,
    wire: &mut impl Wire,
    write: impl FnOnce(&mut Encoder<'_>),
) {
    let proto = session.proto();
    if session.replies.is_empty() {
        if let Some(out) = wire.output(session.conn) {
            write(&mut Encoder::new(out, proto));
        }
        return;
    }
    let out = session.replies.buffer();
    let start = out.len();
    write(&mut Encoder::new(out, proto));
    session.replies.push(start, None);
}

/// Sends the push messages behind a blocked command, which is the last that has run. Returns false
/// if they must still wait for earlier replies.
pub(crate) fn send_pushes(session: &mut Session, wire: &mut impl Wire) -> bool {
    let conn = session.conn;
    session.replies.pop_behind_front(|bytes| {
        send_part(conn, wire, bytes, None);
        wire.uncork(conn);
    })
}

/// Sends the replies that are ready.
pub(crate) fn send_ready(session: &mut Session, wire: &mut impl Wire) {
    let conn = session.conn;
    loop {
        if let Some(ready) = session.replies.pop_early() {
            send(conn, wire, ready);
        } else if !session.replies.pop_buffered(|bytes, value| send_part(conn, wire, bytes, value))
        {
            return;
        }
    }
}

/// Sends a reply. A large one is handed over without copying.
fn send(conn: ConnId, wire: &mut impl Wire, ready: Reply) {
    let Reply { bytes, values } = ready;
    if values.is_empty() && bytes.len() > REPLY_COPIED_BYTES_MAX {
        return wire.send_bytes(conn, bytes);
    }
    let mut start = 0;
    for (at, value) in values {
        send_part(conn, wire, &bytes[start..at], Some(value));
        start = at;
    }
    send_part(conn, wire, &bytes[start..], None);
}

fn send_part(conn: ConnId, wire: &mut impl Wire, bytes: &[u8], tail: Option<ZeroCopyValue>) {
    let Some(out) = wire.output(conn) else { return };
    out.extend_from_slice(bytes);
    if let Some(tail) = tail {
        insert_large_value(conn, wire, tail);
    }
}

/// Sends the replies that are ready, and closes the connection if it waited only for them.
pub(crate) fn flush_replies(session: &mut Session, wire: &mut impl Wire) {
    send_ready(session, wire);
    if session.replies.is_empty() {
        session.end_wait_for_replies();
        // A client that waits for each reply has no request on its way now.
        session.closing |= session.is_leaving && session.is_at_rest();
    }
    cork_while_waiting(session, wire);
    if session.closing
        && (session.replies.is_empty() && session.transaction().is_none()
            || session.replies.is_cut_off())
    {
        wire.close(session.conn);
    }
}

/// Corks the output while a later reply is outstanding, so that both are sent together: a send
/// costs more than the delay. The reply to a blocking command may take for ever.
pub(crate) fn cork_while_waiting(session: &Session, wire: &mut impl Wire) {
    if session.replies.len() <= usize::from(session.is_blocking()) || session.replies.is_cut_off() {
        wire.uncork(session.conn);
    } else {
        let us_max = session.pipeline.ran_transaction.then_some(TRANSACTION_CORK_US_MAX);
        wire.cork(session.conn, us_max);
    }
}

/// Inserts a large value into the last reply in the output.
fn insert_large_value(conn: ConnId, wire: &mut impl Wire, tail: ZeroCopyValue) {
    let Some(out) = wire.output(conn) else { return };
    let after = out.split_off(out.len() - usize::from(tail.trailing_len));
    wire.send_shared(conn, tail.value);
    if let Some(out) = wire.output(conn) {
        out.extend_from_slice(&after);
    }
}
