//! Operations as another node receives them.
//!
//! The protocol between nodes has no typed operations apart from fetching, storing and removing an
//! item. The others are sent as ordinary commands, which are answered in the client's protocol.

use velodrome_collections::Kind;
use velodrome_protocol::command::{End, StreamId};
use velodrome_protocol::resp::{Encoded, ReplyParser, Value};

use super::operation::UNEXPECTED_REPLY;
use super::{Action, Failure, Operation, Output};
use crate::{ErrorKind, ItemTransfer, PackedRun};

/// How another node runs an [`Operation`].
#[derive(Debug)]
pub enum WireOperation {
    /// It sends the item back, which is the operation's [`Output::Item`].
    Fetch,
    /// It stores the item.
    Put(ItemTransfer),
    /// It removes an item that has been renamed.
    Remove,
    /// It runs the command with these arguments, without blocking.
    Command(Vec<Vec<u8>>),
    /// It runs this command of a packed type as a trial.
    Trial(Vec<Vec<u8>>),
}

/// Decodes the reply to a [`WireOperation`].
#[derive(Clone, Copy, Debug)]
pub struct WireReply(Expected);

#[derive(Clone, Copy, Debug)]
enum Expected {
    /// Only an error comes as a reply.
    Item,
    Done,
    Number,
    Element,
    /// Like `Element`, but WRONGTYPE is a failure.
    MovedElement,
    Reply,
    StreamCheck,
    Stream,
}

impl Operation<'_> {
    /// Its form for another node, and the decoder of that node's reply.
    #[must_use]
    pub fn into_wire(self) -> (WireOperation, WireReply) {
        let key = &*self.key;
        let command = |name: &str, rest: &[&[u8]]| {
            let args = [name.as_bytes(), key].into_iter().chain(rest.iter().copied());
            WireOperation::Command(args.map(<[u8]>::to_vec).collect())
        };
        let (operation, expected) = match self.action {
            Action::Fetch | Action::FetchToMove => (WireOperation::Fetch, Expected::Item),
            Action::Put(item) => (WireOperation::Put(item), Expected::Done),
            Action::Remove => (WireOperation::Remove, Expected::Done),
            Action::Delete => (command("DEL", &[]), Expected::Done),
            Action::Exists => (command("TOUCH", &[]), Expected::Number),
            Action::StringLen => (command("STRLEN", &[]), Expected::Number),
            Action::Len(Kind::List) => (command("LLEN", &[]), Expected::Number),
            Action::Len(Kind::Set) | Action::SetLenToMove => {
                (command("SCARD", &[]), Expected::Number)
            }
            Action::Len(Kind::Sorted) => (command("ZCARD", &[]), Expected::Number),
            Action::Len(kind) => unreachable!("no command asks for the length of a {kind:?}"),
            Action::Get => (command("GET", &[]), Expected::Element),
            Action::GetField(field) => (command("HGET", &[&field]), Expected::Element),
            Action::Peek(end) => {
                (command("LINDEX", &[by_end(end, "0", "-1").as_bytes()]), Expected::Element)
            }
            Action::Push(end, element) => {
                (command(by_end(end, "LPUSH", "RPUSH"), &[&element]), Expected::Done)
            }
            Action::Pop(end) => (command(by_end(end, "LPOP", "RPOP"), &[]), Expected::Done),
            Action::Rotate { from, to } => {
                let [from, to] = [from, to].map(|end| by_end(end, "LEFT", "RIGHT").as_bytes());
                (command("LMOVE", &[key, from, to]), Expected::MovedElement)
            }
            Action::PeekBatch(end, count) => {
                let [start, stop] = match end {
                    End::First => ["0".to_owned(), (count - 1).to_string()],
                    End::Last => [format!("-{count}"), "-1".to_owned()],
                };
                (command("LRANGE", &[start.as_bytes(), stop.as_bytes()]), Expected::Reply)
            }
            Action::PushBatch(end, elements) => {
                let elements: Vec<_> = elements.all().iter().collect();
                (command(by_end(end, "LPUSH", "RPUSH"), &elements), Expected::Done)
            }
            Action::RotateBatch { from, to, batch } => {
                let [from, to] = [from, to].map(|end| by_end(end, "LEFT", "RIGHT").as_bytes());
                let count = batch.count.to_string();
                let selector: &[u8] = if batch.is_exact { b"EXACTLY" } else { b"COUNT" };
                let order: &[u8] = if batch.keeps_order { b"BULK" } else { b"OBO" };
                let rest = [key, from, to, selector, count.as_bytes(), order];
                (command("LMOVEM", &rest), Expected::Reply)
            }
            Action::MultiPop { sorted, end, count } => {
                (multi_pop(key, sorted, end, count), Expected::Reply)
            }
            Action::Contains(member) => (command("SISMEMBER", &[&member]), Expected::Number),
            Action::Score(member) => (command("ZSCORE", &[&member]), Expected::Element),
            Action::Add(member) => (command("SADD", &[&member]), Expected::Done),
            Action::Discard(member) => (command("SREM", &[&member]), Expected::Done),
            Action::CheckStream { query, .. } => {
                (WireOperation::Command(query.into_check().to_command(key)), Expected::StreamCheck)
            }
            Action::ReadStream(query) => {
                (WireOperation::Command(query.to_command(key)), Expected::Stream)
            }
            Action::Packed { request, mode } => {
                let words = request.all().iter().map(<[u8]>::to_vec).collect();
                match mode {
                    PackedRun::Trial => (WireOperation::Trial(words), Expected::Done),
                    _ => (WireOperation::Command(words), Expected::Reply),
                }
            }
        };
        (operation, WireReply(expected))
    }
}

impl WireReply {
    /// The output that a reply stands for. Fails if it is an error or malformed.
    pub fn decode(&self, reply: &[u8]) -> Result<Output, Failure> {
        let skipped = ReplyParser::new().skip(reply).ok().flatten();
        if skipped.is_none_or(|skipped| skipped.consumed != reply.len()) {
            return Err(UNEXPECTED_REPLY.into());
        }
        if let Some(text) = Encoded(reply).error() {
            let is_read = matches!(self.0, Expected::Number | Expected::Element);
            return match is_read && ErrorKind::of(text) == ErrorKind::WrongType {
                true => Ok(Output::WrongType),
                false => Err(String::from_utf8_lossy(text.trim_ascii_end()).into_owned().into()),
            };
        }
        self.output_of(reply).ok_or(UNEXPECTED_REPLY.into())
    }

    fn output_of(self, reply: &[u8]) -> Option<Output> {
        match self.0 {
            Expected::Item => None,
            Expected::Done => Some(Output::Done),
            Expected::Number => match Encoded(reply).value()? {
                Value::Integer(number) => number.try_into().ok().map(Output::Number),
                _ => None,
            },
            Expected::Element | Expected::MovedElement => match Encoded(reply).value()? {
                Value::Bulk(element) => Some(Output::Element(Some(element.to_vec()))),
                Value::Double(score) => Some(Output::Element(Some(score.to_string().into()))),
                Value::Null => Some(Output::Element(None)),
                _ => None,
            },
            Expected::Reply => Some(Output::Reply(reply.to_vec())),
            // The other node does not report the cost; it applies a budget of its own to the read.
            Expected::StreamCheck => Some(Output::Number(0)),
            Expected::Stream => stream_output(reply),
        }
    }
}

fn by_end(end: End, first: &'static str, last: &'static str) -> &'static str {
    if end == End::First { first } else { last }
}

fn multi_pop(key: &[u8], sorted: bool, end: End, count: Option<u64>) -> WireOperation {
    let (pop_one, pop_many, side) = match sorted {
        true => (by_end(end, "BZPOPMIN", "BZPOPMAX"), "ZMPOP", by_end(end, "MIN", "MAX")),
        false => (by_end(end, "BLPOP", "BRPOP"), "LMPOP", by_end(end, "LEFT", "RIGHT")),
    };
    WireOperation::Command(match count.map(|count| count.to_string()) {
        None => vec![pop_one.into(), key.into(), "0".into()],
        Some(count) => {
            vec![pop_many.into(), "1".into(), key.into(), side.into(), "COUNT".into(), count.into()]
        }
    })
}

/// Decodes the reply of XREAD or XREADGROUP on one stream.
fn stream_output(reply: &[u8]) -> Option<Output> {
    if let Some(stream) = reply.strip_prefix(b"*1\r\n").or_else(|| reply.strip_prefix(b"%1\r\n")) {
        return Some(Output::Reply(stream.to_vec()));
    }
    match Encoded(reply).value()? {
        Value::Null | Value::Simple(b"$") => Some(Output::NoEntries(None)),
        Value::Simple(text) => {
            let id = StreamId::parse(text.strip_prefix(b"$ ")?, 0).ok()?;
            Some(Output::NoEntries(Some(id)))
        }
        _ => None,
    }
}
