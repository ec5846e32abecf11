//! A client that sends prepared requests and records its history.

use std::collections::VecDeque;
use std::fmt::{self, Display};

use rand::RngExt;
use rand::rngs::SmallRng;

use super::request::{Request, abbreviate, join};
use crate::simulation::actor::{Actor, Argv, Reply};

/// A request that was sent.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(super) request: Request,
    pub(super) sent_ns: u64,
    /// When the node was first idle without having replied: the client was blocked by then.
    pub(super) blocked_ns: Option<u64>,
    /// When the reply arrived, and what it was.
    pub(crate) response: Option<(u64, Reply)>,
}

impl Operation {
    pub(crate) fn new(request: Request, sent_ns: u64) -> Self {
        Self { request, sent_ns, blocked_ns: None, response: None }
    }

    pub(super) fn reply(&self) -> Option<&Reply> {
        self.response.as_ref().map(|(_, reply)| reply)
    }
}

impl Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reply() {
            Some(reply) => write!(f, "{} -> {reply}", self.request),
            None => write!(f, "{} -> no reply", self.request),
        }
    }
}

impl Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Simple(text) | Self::Bulk(text) => f.write_str(&abbreviate(text)),
            Self::Error(text) => write!(f, "-{text:.60}"),
            Self::Integer(number) => write!(f, ":{number}"),
            Self::Null => f.write_str("nil"),
            Self::Array(replies) | Self::Push(replies) => write!(f, "[{}]", join(replies)),
        }
    }
}

pub(super) struct Recorder {
    unsent: VecDeque<Request>,
    /// The most requests that may be unanswered at once.
    pipeline_max: usize,
    history: Vec<Operation>,
    /// For each unanswered request, how many replies are missing.
    missing_replies: VecDeque<usize>,
    /// What arrived without a request: pub/sub messages and MONITOR lines.
    messages: Vec<Reply>,
}

impl Recorder {
    pub(super) fn new(requests: Vec<Request>, pipeline_max: usize) -> Self {
        Self {
            unsent: requests.into(),
            pipeline_max,
            history: Vec::new(),
            missing_replies: VecDeque::new(),
            messages: Vec::new(),
        }
    }

    pub(super) fn can_send(&self) -> bool {
        !self.unsent.is_empty() && self.missing_replies.len() < self.pipeline_max
    }

    /// Notes that the node is idle, so that an unanswered blocking command has blocked.
    pub(super) fn note_idle(&mut self, now_ns: u64) {
        let oldest = self.answered();
        if let Some(operation) = self.history.get_mut(oldest)
            && operation.request.timeout_ns().is_some()
        {
            operation.blocked_ns.get_or_insert(now_ns);
        }
    }

    /// Whether it has all replies, except to a last request that may block for ever.
    pub(super) fn is_finished(&self) -> bool {
        let blocks = |operation: &Operation| operation.request.timeout_ns() == Some(0);
        self.unsent.is_empty() && self.history[self.answered()..].iter().all(blocks)
    }

    /// The number of requests that have their reply.
    pub(super) fn answered(&self) -> usize {
        self.history.len() - self.missing_replies.len()
    }

    pub(super) fn history(&self) -> &[Operation] {
        &self.history
    }

    pub(super) fn messages(&self) -> &[Reply] {
        &self.messages
    }
}

impl Actor for Recorder {
    fn next_requests(&mut self, rng: &mut SmallRng, now_ns: u64) -> Option<Vec<Argv>> {
        let mut commands = Vec::new();
        while self.can_send() && (commands.is_empty() || rng.random_ratio(4, 5)) {
            let request = self.unsent.pop_front()?;
            let encoded = request.encode();
            self.missing_replies.push_back(encoded.len());
            commands.extend(encoded);
            self.history.push(Operation::new(request, now_ns));
        }
        Some(commands)
    }

    fn on_reply(&mut self, reply: Reply, now_ns: u64) {
        let oldest = self.answered();
        match self.missing_replies.front_mut() {
            None => self.messages.push(reply),
            Some(1) => {
                self.missing_replies.pop_front();
                self.history[oldest].response = Some((now_ns, reply));
            }
            // If a command is not queued, EXEC reports it.
            Some(missing) => *missing -= 1,
        }
    }

    fn on_disconnect(&mut self, _: u64) {
        unreachable!("a client is dropped together with its connection");
    }

    fn has_all_replies(&self) -> bool {
        self.missing_replies.is_empty()
    }
}
