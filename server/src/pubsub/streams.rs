//! The pub/sub messages between one shard and the other nodes.
//!
//! A shard numbers its messages to each node, and keeps them until they are acknowledged. After a link
//! has broken, it sends them again. It gives them up only when they are too old or too many, and the
//! receiver then finds a gap in the numbers.
//!
//! A sender that is gone for good leaves no gap. So a receiver also assumes a loss once a node has been
//! without a link for [`MESSAGES_BRIDGED_MS`], unless that node has closed the link itself after its
//! last message, or without ever sending one.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use velodrome_ids::ShardId;
use velodrome_ring::replication::Member;

use crate::limits::{MESSAGES_BRIDGED_MS, MESSAGES_KEPT_MS, MESSAGES_UNACKNOWLEDGED_BYTES_MAX};
use crate::pubsub::Publication;

/// What a message takes in a queue beside its channel and text.
const QUEUED_BYTES: usize = 128;

/// Consecutive messages of one shard.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MessageRun {
    /// The number of the first one.
    first: u64,
    /// The sender no longer has those below this number.
    kept_from: u64,
    /// The sender is stopping, and has no further ones.
    is_last: bool,
    /// A publisher waits for the acknowledgement.
    is_urgent: bool,
    /// Each with whether it is in doubt.
    messages: VecDeque<(Publication, bool)>,
}

/// One shard's messages to and from one other node.
#[derive(Debug, Default)]
pub(crate) struct Stream {
    pub(crate) member: Member,
    pub(crate) outgoing: Outgoing,
    /// By the address of the sending shard.
    incoming: Vec<(ShardId, Incoming)>,
    outage: Option<Outage>,
    /// The node has a new link, and has yet to be told of this shard's clients.
    pub(crate) needs_greeting: bool,
    /// This shard may have discarded what the node has sent, and has yet to tell it.
    pub(crate) needs_repetition: bool,
    /// When this shard may next ask for a lease on the node's subscriber counts.
    pub(crate) next_question_ms: u64,
}

/// The streams of one shard.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    pub(crate) all: Vec<Stream>,
    /// The node is stopping.
    pub(crate) is_ending: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    /// The unacknowledged messages, each with the time at which it was published.
    queue: VecDeque<(u64, Publication)>,
    /// The number of the first of them.
    first: u64,
    bytes: usize,
    /// How many of them the current link has carried, and their bytes.
    sent: usize,
    sent_bytes: usize,
    /// A run is due even if it has no message.
    must_send: bool,
    awaits_acknowledgement: bool,
    /// The messages below this number are to be acknowledged at once.
    urgent_end: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Incoming {
    next: u64,
    /// The sender has sent messages, and has not said that they were its last.
    is_open: bool,
    /// What has arrived since the last acknowledgement; `None` if no acknowledgement is owed.
    unacknowledged_bytes: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    since_ms: u64,
    /// The link has timed out, so nothing is known of what the node has done since.
    is_silent: bool,
}

impl MessageRun {
    pub(crate) fn len_bytes(&self) -> usize {
        self.messages.iter().map(|(publication, _)| publication.len()).sum()
    }
}

impl Streams {
    pub(crate) fn of(&mut self, member: Member) -> &mut Stream {
        let at = self.all.iter().position(|it| it.member == member).unwrap_or_else(|| {
            self.all.push(Stream { member, ..Stream::default() });
            self.all.len() - 1
        });
        &mut self.all[at]
    }

    /// The memory of the queued messages, which the streams share.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.all.iter().map(|it| it.outgoing.bytes).max().unwrap_or(0)
    }

    /// Tells the receivers that no further messages follow.
    pub(crate) fn end(&mut self) {
        self.is_ending = true;
        self.all.iter_mut().for_each(|it| it.outgoing.must_send |= it.outgoing.end() > 0);
    }
}

impl Stream {
    pub(crate) fn incoming(&mut self, from: ShardId) -> &mut Incoming {
        let at = self.incoming.iter().position(|it| it.0 == from).unwrap_or_else(|| {
            self.incoming.push((from, Incoming::default()));
            self.incoming.len() - 1
        });
        &mut self.incoming[at].1
    }

    /// The acknowledgements for senders of at least `bytes_min` since their last, with their addresses.
    pub(crate) fn take_acknowledgements(&mut self, bytes_min: usize) -> Vec<(ShardId, u64)> {
        let due = self.incoming.iter_mut().filter_map(|(from, it)| {
            it.unacknowledged_bytes.take_if(|bytes| *bytes >= bytes_min).map(|_| (*from, it.next))
        });
        due.collect()
    }

    pub(crate) fn record_link(&mut self) {
        (self.outage, self.needs_greeting) = (None, true);
        self.outgoing.rewind();
    }

    pub(crate) fn record_link_loss(&mut self, now_ms: u64, is_silent: bool) {
        self.outage.get_or_insert(Outage { since_ms: now_ms, is_silent });
    }

    /// For a node without a link: if its messages must now be taken for lost, the time up to which
    /// subscriptions are affected. Only one shard of a node `reports_silence`.
    pub(crate) fn take_loss(
        &mut self,
        now_ms: u64,
        state: PeerState,
        reports_silence: bool,
    ) -> Option<u64> {
        let is_over = |it: &mut Outage| {
            state == PeerState::Departed || now_ms >= it.since_ms + MESSAGES_BRIDGED_MS
        };
        let Outage { since_ms, is_silent } = self.outage.take_if(is_over)?;
        // This node may be the one that is cut off, so new subscribers must move elsewhere too.
        if is_silent && state == PeerState::Up {
            self.outage = Some(Outage { since_ms: now_ms, is_silent });
        }
        let was_open = self.incoming.iter().any(|it| it.1.is_open);
        self.incoming.iter_mut().for_each(|it| it.1.is_open = false);
        match is_silent {
            true => reports_silence.then_some(now_ms),
            false => was_open.then_some(since_ms),
        }
    }
}

/// What the cluster state says of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerState {
    Up,
    Down,
    /// It has left or restarted.
    Departed,
}

impl Outgoing {
    /// Queues a message, and gives up the oldest ones beyond `bytes_max`.
    pub(crate) fn push(&mut self, now_ms: u64, publication: Publication, bytes_max: usize) {
        self.bytes += weight_of(&publication);
        self.queue.push_back((now_ms, publication));
        while self.bytes > bytes_max && self.queue.len() > 1 {
            self.pop();
        }
    }

    /// Whether publishers should wait for an acknowledgement.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes > MESSAGES_UNACKNOWLEDGED_BYTES_MAX
    }

    /// Whether the receiver has everything.
    pub(crate) fn is_flushed(&self) -> bool {
        !(self.must_send || self.awaits_acknowledgement) && self.queue.is_empty()
    }

    #[inline]
    pub(crate) fn has_run(&self) -> bool {
        self.must_send
            || self.sent < self.queue.len() && self.sent_bytes <= MESSAGES_UNACKNOWLEDGED_BYTES_MAX
    }

    /// Takes the messages that may be sent now.
    pub(crate) fn next_run(&mut self, is_ending: bool) -> MessageRun {
        let first = self.first + self.sent as u64;
        let mut messages = VecDeque::new();
        while self.sent_bytes <= MESSAGES_UNACKNOWLEDGED_BYTES_MAX
            && let Some((_, publication)) = self.queue.get(self.sent)
        {
            (self.sent, self.sent_bytes) =
                (self.sent + 1, self.sent_bytes + weight_of(publication));
            messages.push_back((publication.clone(), publication.is_in_doubt()));
        }
        (self.must_send, self.awaits_acknowledgement) = (false, true);
        let is_last = is_ending && self.sent == self.queue.len();
        let is_urgent = self.first < self.urgent_end;
        MessageRun { first, kept_from: self.first, is_last, is_urgent, messages }
    }

    /// Asks for a prompt acknowledgement of all queued messages, if there are any. Returns their end.
    pub(crate) fn hasten(&mut self) -> Option<u64> {
        if self.queue.is_empty() {
            return None;
        }
        (self.urgent_end, self.must_send) = (self.end(), true);
        Some(self.urgent_end)
    }

    /// Whether no message below `end` awaits its acknowledgement.
    pub(crate) fn has_passed(&self, end: u64) -> bool {
        self.first >= end || self.queue.is_empty()
    }

    /// The receiver has all messages below `next`.
    pub(crate) fn acknowledge(&mut self, next: u64) {
        while self.first < next && !self.queue.is_empty() {
            self.pop();
        }
        self.awaits_acknowledgement &= next < self.end();
    }

    /// Sends all unacknowledged messages again.
    pub(crate) fn rewind(&mut self) {
        (self.sent, self.sent_bytes, self.must_send) = (0, 0, self.end() > 0);
    }

    /// Gives up the messages that have waited too long for a link.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        while self.queue.front().is_some_and(|(at_ms, _)| now_ms >= at_ms + MESSAGES_KEPT_MS) {
            self.pop();
        }
    }

    /// Leaves a gap for messages that were never queued.
    pub(crate) fn skip(&mut self) {
        *self = Self { first: self.end() + 1, must_send: true, ..Self::default() };
    }

    fn end(&self) -> u64 {
        self.first + self.queue.len() as u64
    }

    fn pop(&mut self) {
        let (_, publication) = self.queue.pop_front().expect("there is one");
        self.first += 1;
        self.bytes -= weight_of(&publication);
        if self.sent > 0 {
            (self.sent, self.sent_bytes) =
                (self.sent - 1, self.sent_bytes - weight_of(&publication));
        }
    }
}

fn weight_of(publication: &Publication) -> usize {
    QUEUED_BYTES + publication.weight(1)
}

impl Incoming {
    /// Skips the messages that the sender of a run has given up. Returns whether there are any.
    pub(crate) fn skip_gap(&mut self, run: &MessageRun) -> bool {
        let has_gap = self.next < run.kept_from;
        self.next = self.next.max(run.kept_from);
        has_gap
    }

    /// Takes the next new message of a run. A run that follows a missing one is ignored: both are sent again.
    pub(crate) fn next_message(&mut self, run: &mut MessageRun) -> Option<Publication> {
        let unacknowledged_bytes = self.unacknowledged_bytes.get_or_insert(0);
        while run.first <= self.next {
            let Some((mut publication, is_in_doubt)) = run.messages.pop_front() else {
                if run.is_last && run.first == self.next {
                    // The sender waits for the acknowledgement before it exits.
                    (self.is_open, *unacknowledged_bytes) = (false, usize::MAX);
                } else if run.is_urgent {
                    *unacknowledged_bytes = usize::MAX;
                }
                break;
            };
            *unacknowledged_bytes = unacknowledged_bytes.saturating_add(weight_of(&publication));
            run.first += 1;
            if run.first > self.next {
                (self.next, self.is_open) = (run.first, true);
                publication.confirmation = is_in_doubt.then(|| Arc::new(OnceLock::from(false)));
                return Some(publication);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::command::Topic;
    use velodrome_ring::NodeId;

    use super::*;

    fn publish(outgoing: &mut Outgoing, text: &str) {
        for byte in text.bytes() {
            outgoing.push(
                0,
                Publication::new(Topic::Channel, b"", &[byte]),
                5 * (QUEUED_BYTES + 1),
            );
        }
    }

    /// The new messages of a run, after `!` if there is a gap.
    fn receive(incoming: &mut Incoming, mut run: MessageRun) -> String {
        let gap = incoming.skip_gap(&run).then_some('!');
        let messages = std::iter::from_fn(|| incoming.next_message(&mut run));
        gap.into_iter().chain(messages.map(|it| char::from(it.text[0]))).collect()
    }

    #[test]
    fn each_message_arrives_once_and_in_order_or_leaves_a_gap() {
        let mut outgoing = Outgoing::default();
        let mut incoming = Incoming::default();
        publish(&mut outgoing, "ab");
        assert_eq!(receive(&mut incoming, outgoing.next_run(false)), "ab");
        publish(&mut outgoing, "c");
        drop(outgoing.next_run(false));
        publish(&mut outgoing, "d");
        assert_eq!(receive(&mut incoming, outgoing.next_run(false)), "");
        outgoing.rewind();
        assert_eq!(receive(&mut incoming, outgoing.next_run(false)), "cd");
        outgoing.acknowledge(incoming.next);
        assert!(outgoing.is_flushed());

        publish(&mut outgoing, "efghij");
        assert_eq!(receive(&mut incoming, outgoing.next_run(false)), "!fghij");
        publish(&mut outgoing, "k");
        outgoing.expire(MESSAGES_KEPT_MS);
        outgoing.rewind();
        assert_eq!(receive(&mut incoming, outgoing.next_run(false)), "!");
        outgoing.skip();
        assert_eq!(receive(&mut incoming, outgoing.next_run(false)), "!");
    }

    #[test]
    fn a_node_that_is_gone_has_lost_messages_unless_it_has_ended_them() {
        let late_ms = 7 + MESSAGES_BRIDGED_MS;
        for (text, is_ending, is_silent, expected) in [
            ("", false, false, None),
            ("a", true, false, None),
            ("a", false, false, Some(7)),
            ("", false, true, Some(late_ms)),
        ] {
            let mut streams = Streams::default();
            let mut outgoing = Outgoing::default();
            let stream = streams.of(Member { node: NodeId(1), incarnation: 1 });
            publish(&mut outgoing, text);
            receive(stream.incoming(ShardId::new(4)), outgoing.next_run(is_ending));
            stream.record_link_loss(7, is_silent);
            assert_eq!(stream.take_loss(late_ms - 1, PeerState::Down, true), None);
            assert_eq!(stream.take_loss(late_ms, PeerState::Down, true), expected);
            assert_eq!(stream.take_loss(u64::MAX, PeerState::Down, true), None);
        }
    }
}
