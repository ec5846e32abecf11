//! A simulated client: the requests it sends and the replies it receives.
//!
//! A client gets exactly the replies that were sent to its connection, complete and in order.

use rand::rngs::SmallRng;
use velodrome_net::{CloseReason, ConnId, Event};
use velodrome_protocol::resp::{ReplyParser, Value, encode_command};

use super::wire::SimulatedWire;
use crate::node::turn::Turn;

/// The arguments of a request, command name first.
pub(super) type Argv = Vec<Vec<u8>>;

/// Splits text at spaces into a request.
pub(super) fn argv(text: &str) -> Argv {
    text.split(' ').map(|arg| arg.as_bytes().to_vec()).collect()
}

/// Wraps a request in an EVAL that declares `keys`.
pub(super) fn wrap_in_script(request: &Argv, keys: &[&str]) -> Argv {
    let mut script = argv("EVAL");
    script.push(b"return redis.call(unpack(ARGV))".to_vec());
    script.push(keys.len().to_string().into_bytes());
    script.extend(keys.iter().map(|key| key.as_bytes().to_vec()));
    script.extend_from_slice(request);
    script
}

/// A reply that owns its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(String),
    Null,
    Array(Vec<Reply>),
    /// An out-of-band RESP3 push message.
    Push(Vec<Reply>),
}

impl Reply {
    pub(super) fn ok() -> Self {
        Self::Simple("OK".into())
    }

    pub(super) fn is_error(&self) -> bool {
        matches!(self, Self::Error(_))
    }

    pub(super) fn from_value(value: &Value<'_>) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match value {
            Value::Simple(bytes) => Self::Simple(text(bytes)),
            Value::Error(bytes) => Self::Error(text(bytes)),
            Value::Integer(number) => Self::Integer(*number),
            Value::Bulk(bytes) => Self::Bulk(text(bytes)),
            Value::Null => Self::Null,
            Value::Array(elements) => Self::Array(elements.iter().map(Self::from_value).collect()),
            Value::Push(elements) => Self::Push(elements.iter().map(Self::from_value).collect()),
            Value::Map(pairs) => {
                Self::Array(pairs.iter().map(|(_, value)| Self::from_value(value)).collect())
            }
            other => panic!("unexpected reply type: {other:?}"),
        }
    }
}

/// The behaviour of a client.
pub(super) trait Actor {
    /// Returns the next requests to pipeline: empty while waiting for replies, `None` when
    /// finished.
    fn next_requests(&mut self, rng: &mut SmallRng, now: u64) -> Option<Vec<Argv>>;

    /// Receives a reply.
    fn on_reply(&mut self, reply: Reply, now: u64);

    /// Called when the connection is lost; outstanding replies will not arrive.
    fn on_disconnect(&mut self, now: u64);

    /// Whether it has received all its replies.
    fn has_all_replies(&self) -> bool;
}

/// The state of a client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnState {
    Open,
    /// The client has stopped sending and waits for the rest of its replies.
    HalfClosed,
    /// Dropped, but the shard has not been notified yet.
    Dropped,
    /// Closed, and the shard has been notified.
    Closed,
}

/// A client and its connection.
pub(super) struct Client<A> {
    pub(super) actor: A,
    pub(super) shard: usize,
    pub(super) conn: ConnId,
    pub(super) state: ConnState,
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
        let outgoing = Vec::new();
        let received = Vec::new();
        Self { actor, shard, conn, state: ConnState::Open, done: false, outgoing, received, parser }
    }

    /// Lets the actor send its next requests.
    pub(super) fn send_requests(&mut self, rng: &mut SmallRng, now: u64) {
        if self.done || self.state != ConnState::Open {
            return;
        }
        match self.actor.next_requests(rng, now) {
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
        if self.state == ConnState::Open {
            self.state = ConnState::HalfClosed;
            let event = Event::PeerClosed { conn: self.conn, reason: CloseReason::End };
            turns[self.shard].wire.events.push_back(event);
        }
    }

    /// Parses received bytes and passes complete replies to the actor.
    pub(super) fn receive(&mut self, bytes: &[u8], now: u64) {
        self.received.extend_from_slice(bytes);
        while let Some((consumed, value)) =
            self.parser.next(&self.received).expect("a shard sends only replies")
        {
            let reply = Reply::from_value(&value);
            self.received.drain(..consumed);
            self.actor.on_reply(reply, now);
        }
    }

    /// Discards buffered bytes and notifies the actor that the connection is lost.
    pub(super) fn disconnect(&mut self, now: u64) {
        self.outgoing.clear();
        self.received.clear();
        self.parser = ReplyParser::new();
        self.actor.on_disconnect(now);
    }
}
