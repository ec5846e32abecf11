//! A simulated client: the requests it sends and the replies it receives.
//!
//! A client gets exactly the replies that were sent to its connection, complete and in order.

use rand::rngs::SmallRng;
use velodrome_net::{CloseReason, ConnId, Event};
use velodrome_protocol::resp::{ReplyParser, Value, encode_command};

use super::wire::SimulatedWire;
use crate::node::turn::Turn;

/// The arguments of a request, command name first.
pub(super) type Words = Vec<Vec<u8>>;

/// Splits text at spaces into a request.
pub(super) fn words(text: &str) -> Words {
    text.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// Wraps a request in an EVAL that declares `keys`.
pub(super) fn by_script(request: &Words, keys: &[&str]) -> Words {
    let mut script = words("EVAL");
    script.push(b"return redis.call(unpack(ARGV))".to_vec());
    script.push(keys.len().to_string().into_bytes());
    script.extend(keys.iter().map(|key| key.as_bytes().to_vec()));
    script.extend_from_slice(request);
    script
}

/// A reply that owns its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(String),
    Null,
    Array(Vec<Answer>),
    /// An out-of-band RESP3 push message.
    Push(Vec<Answer>),
}

impl Answer {
    pub(super) fn ok() -> Self {
        Self::Simple("OK".into())
    }

    pub(super) fn is_error(&self) -> bool {
        matches!(self, Self::Error(_))
    }

    fn of(value: &Value<'_>) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match value {
            Value::Simple(bytes) => Self::Simple(text(bytes)),
            Value::Error(bytes) => Self::Error(text(bytes)),
            Value::Integer(number) => Self::Integer(*number),
            Value::Bulk(bytes) => Self::Bulk(text(bytes)),
            Value::Null => Self::Null,
            Value::Array(elements) => Self::Array(elements.iter().map(Self::of).collect()),
            Value::Push(elements) => Self::Push(elements.iter().map(Self::of).collect()),
            Value::Map(pairs) => {
                Self::Array(pairs.iter().map(|(_, value)| Self::of(value)).collect())
            }
            other => panic!("unexpected reply type: {other:?}"),
        }
    }
}

/// The behaviour of a client.
pub(super) trait Actor {
    /// Returns the next requests to pipeline: empty while waiting for replies, `None` when
    /// finished.
    fn speak(&mut self, rng: &mut SmallRng, at: u64) -> Option<Vec<Words>>;

    /// Receives a reply.
    fn hear(&mut self, answer: Answer, at: u64);

    /// Called when the connection is lost; outstanding replies will not arrive.
    fn cut_off(&mut self, at: u64);

    /// Whether it has received all its replies.
    fn satisfied(&self) -> bool;
}

/// The state of a client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Line {
    Open,
    /// The client has stopped sending and waits for the rest of its replies.
    HalfClosed,
    /// Dropped, but the shard has not been notified yet.
    Cut,
    /// Closed, and the shard has been notified.
    Over,
}

/// A client and its connection.
pub(super) struct Client<A> {
    pub(super) actor: A,
    pub(super) shard: usize,
    pub(super) conn: ConnId,
    pub(super) line: Line,
    /// The actor has no more requests.
    pub(super) done: bool,
    /// Bytes that were sent and have not reached the shard.
    pub(super) outgoing: Vec<u8>,
    received: Vec<u8>,
    parser: ReplyParser,
}

impl<A: Actor> Client<A> {
    pub(super) fn new(actor: A, shard: usize, conn: ConnId) -> Self {
        let parser = ReplyParser::new();
        let (outgoing, received) = (Vec::new(), Vec::new());
        Self { actor, shard, conn, line: Line::Open, done: false, outgoing, received, parser }
    }

    /// Lets the actor send its next requests.
    pub(super) fn speak(&mut self, rng: &mut SmallRng, at: u64) {
        if self.done || self.line != Line::Open {
            return;
        }
        match self.actor.speak(rng, at) {
            None => self.done = true,
            Some(requests) => {
                for request in requests {
                    let args: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
                    encode_command(&mut self.outgoing, &args);
                }
            }
        }
    }

    /// Stops sending and waits for the remaining replies.
    pub(super) fn half_close(&mut self, turns: &mut [Turn<SimulatedWire>]) {
        if self.line == Line::Open {
            self.line = Line::HalfClosed;
            let event = Event::PeerClosed { conn: self.conn, reason: CloseReason::End };
            turns[self.shard].wire.events.push_back(event);
        }
    }

    /// Parses received bytes and passes complete replies to the actor.
    pub(super) fn hear(&mut self, bytes: &[u8], at: u64) {
        self.received.extend_from_slice(bytes);
        while let Some((consumed, value)) =
            self.parser.next(&self.received).expect("a shard sends only replies")
        {
            let answer = Answer::of(&value);
            self.received.drain(..consumed);
            self.actor.hear(answer, at);
        }
    }

    /// Discards buffered bytes and notifies the actor that the connection is lost.
    pub(super) fn cut(&mut self, at: u64) {
        self.outgoing.clear();
        self.received.clear();
        self.parser = ReplyParser::new();
        self.actor.cut_off(at);
    }
}
