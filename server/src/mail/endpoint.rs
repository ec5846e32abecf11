//! One shard's end of the inboxes. It sends the batches of the outbox, and queues those that arrive,
//! in the order that `mail/order.rs` describes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use velodrome_atomics::{Body, Letter, Port};
use velodrome_ids::ShardId;
use velodrome_transactions::Position;

use crate::mail::batch::MessageBatch;
use crate::mail::mailbox::Mailboxes;
use crate::mail::{Delivery, Mail, flat};

pub(crate) struct Endpoint {
    id: ShardId,
    mailboxes: Arc<Mailboxes>,
    port: Port<MessageBatch>,
    /// The outbox has waited for a full inbox since the last send.
    is_blocked: bool,
    /// The batch that is being copied.
    bytes: Vec<u8>,
    /// The simulation has preempted this shard before it numbers its batches.
    #[cfg(test)]
    pub(crate) is_preempted: bool,
    #[cfg(test)]
    pub(crate) received: tests::Traffic,
}

impl Endpoint {
    pub(crate) fn new(id: ShardId, mailboxes: Arc<Mailboxes>) -> Self {
        Self {
            id,
            port: mailboxes.port(id),
            mailboxes,
            is_blocked: false,
            bytes: Vec::new(),
            #[cfg(test)]
            is_preempted: false,
            #[cfg(test)]
            received: tests::Traffic::default(),
        }
    }

    /// Whether the last [`Endpoint::send`] has numbered all that was in the outbox.
    #[inline]
    pub(crate) fn is_flushed(&self) -> bool {
        !self.is_blocked && !self.is_sending()
    }

    /// Whether the next [`Endpoint::send`] is sure to number all batches.
    #[inline]
    pub(crate) fn has_room(&mut self) -> bool {
        self.port.filled().len() == 0 && self.is_flushed() && !self.is_preempted()
    }

    /// Whether there is something to receive, or a batch waits for room in an inbox.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !self.is_flushed() || self.port.has_batches() || self.mailboxes.has_signals(self.id)
    }

    /// Asks senders to wake this shard. Returns false if it has work already.
    #[inline]
    pub(crate) fn announce_sleep(&self) -> bool {
        self.port.set_awake(false);
        !self.port.has_batches()
    }

    /// Spares senders the wake-ups until the next [`Endpoint::announce_sleep`].
    #[inline]
    pub(crate) fn announce_wake_up(&self) {
        self.port.set_awake(true);
    }

    /// Sends the batches for this node's shards under one number, or none if an inbox is full. `take`
    /// removes a batch that travels by pointer. Calls `wake` for the receivers that may sleep.
    pub(crate) fn send<T: AsMut<Mail>>(
        &mut self,
        (sender, queued_ns): (&mut T, u64),
        mut take: impl FnMut(&mut T, ShardId) -> Box<MessageBatch>,
        mut wake: impl FnMut(ShardId),
    ) {
        if self.is_sending() {
            self.port.complete(&mut wake);
        }
        let outbox = &sender.as_mut().outbox;
        self.is_blocked = self.port.filled().any(|to| !outbox[to].is_empty());
        if self.is_blocked || !outbox.has_local() {
            return;
        }
        for to in outbox.written() {
            let batch = &mut sender.as_mut().outbox[to];
            if batch.is_empty() {
                continue;
            }
            batch.queued_ns = queued_ns;
            if batch.is_large() {
                self.mailboxes.large_batches(self.id, to).fetch_add(1, Ordering::Relaxed);
            }
            let bytes = flat::encode(batch, &mut self.bytes).then_some(&self.bytes[..]);
            self.port.push(to, batch.concerns_store(), bytes, || take(sender, to));
            sender.as_mut().outbox[to].clear();
        }
        sender.as_mut().outbox.mark_taken();
        sender.as_mut().order.sent();
        if !self.is_preempted() {
            self.port.complete(wake);
        }
    }

    /// Draws a horizon, and queues all batches that are numbered below it, in order.
    pub(crate) fn receive(&mut self, mail: &mut Mail) {
        let horizon = self.port.receive(|Letter { from, number, body }| {
            let batch = match body {
                Body::Bytes(bytes) => {
                    let mut batch = mail.take_empty_batch();
                    flat::decode(bytes, &mut batch);
                    batch
                }
                Body::Boxed(batch) => batch,
            };
            if batch.is_large() {
                self.mailboxes.large_batches(from, self.id).fetch_sub(1, Ordering::Relaxed);
            }
            #[cfg(test)]
            self.received.add(&batch);
            let position = Some(Position::first_of(number));
            mail.undelivered.push_back(Delivery { from, position, batch });
        });
        mail.order.set_horizon(horizon, !self.is_sending());
    }

    /// Only a preempted shard of the simulation runs anything in the middle of a send.
    #[inline]
    fn is_sending(&self) -> bool {
        cfg!(test) && self.port.is_sending()
    }

    #[inline]
    fn is_preempted(&self) -> bool {
        cfg_select! {
            test => self.is_preempted,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{LAGGING_BATCHES_MIN, LARGE_BATCH_BYTES_MIN};
    use crate::mail::batch::{BatchEntry, Message};

    /// What an endpoint has received.
    #[derive(Clone, Copy, Debug, Default)]
    pub(crate) struct Traffic {
        pub(crate) batches: u64,
        pub(crate) requests: u64,
        pub(crate) messages: u64,
    }

    impl Traffic {
        pub(super) fn add(&mut self, batch: &MessageBatch) {
            let is_message = |it: &&_| matches!(it, BatchEntry::Message(_));
            let is_part = |it: &&_| matches!(it, BatchEntry::Part { message, .. } if message.concerns_store());
            self.batches += 1;
            self.requests +=
                (batch.requests.len() + batch.entries.iter().filter(is_part).count()) as u64;
            self.messages += batch.entries.iter().filter(is_message).count() as u64;
        }
    }

    struct Shard {
        endpoint: Endpoint,
        mail: Mail,
    }

    impl AsMut<Mail> for Mail {
        fn as_mut(&mut self) -> &mut Mail {
            self
        }
    }

    fn shards(lines: usize) -> [Shard; 3] {
        let mailboxes = Arc::new(Mailboxes::with_capacity(3, lines));
        [0, 1, 2]
            .map(ShardId::new)
            .map(|id| Shard { endpoint: Endpoint::new(id, mailboxes.clone()), mail: Mail::new(3) })
    }

    impl Shard {
        /// Sends a message to each of these shards, and returns those that were woken.
        fn send(&mut self, receivers: &[u16]) -> Vec<u16> {
            let mut woken = Vec::new();
            for to in receivers {
                self.mail.outbox[ShardId::new(*to)].push_message(Message::MemoryRequest);
            }
            let take = |mail: &mut Mail, to| Box::new(std::mem::take(&mut mail.outbox[to]));
            self.endpoint.send((&mut self.mail, 0), take, |shard| woken.push(shard.number()));
            woken
        }

        fn senders(&mut self) -> Vec<u16> {
            self.endpoint.receive(&mut self.mail);
            self.mail.undelivered.drain(..).map(|delivery| delivery.from.number()).collect()
        }
    }

    #[test]
    fn all_shards_receive_batches_in_the_order_of_their_numbers() {
        let [mut a, mut b, mut c] = shards(8);
        assert_eq!(c.send(&[0, 1, 2]), [0, 1]);
        a.endpoint.is_preempted = true;
        assert!(a.send(&[1, 2]).is_empty());
        c.send(&[1]);
        assert_eq!((b.senders(), b.endpoint.has_work()), (vec![2, 2], false));
        c.send(&[1, 2]);
        assert_eq!(a.send(&[]), [1, 2]);
        assert_eq!((b.senders(), c.senders()), (vec![2, 0], vec![2, 2, 0]));
        assert!(a.endpoint.has_work() && !b.endpoint.has_work());
    }

    #[test]
    fn only_a_shard_that_has_announced_its_sleep_is_woken() {
        let [mut a, mut b, c] = shards(8);
        [&b, &c].iter().for_each(|it| it.endpoint.announce_wake_up());
        assert!(c.endpoint.announce_sleep());
        assert_eq!(a.send(&[1, 2]), [2]);
        assert!(!b.endpoint.announce_sleep());
        assert_eq!(b.senders(), [0]);
    }

    #[test]
    fn a_full_inbox_holds_back_all_batches_of_a_send() {
        let [mut a, mut b, mut c] = shards(4);
        (0..2).for_each(|_| _ = a.send(&[1]));
        assert!(a.endpoint.is_flushed() && !a.endpoint.has_room());
        assert!(a.send(&[1, 2]).is_empty());
        assert!(!a.endpoint.is_flushed() && c.senders().is_empty());
        assert_eq!(b.senders(), [0, 0]);
        assert_eq!(a.send(&[]), [1, 2]);
        assert_eq!((b.senders(), c.senders()), (vec![0], vec![0]));
    }

    #[test]
    fn a_shard_lags_while_large_batches_wait_for_it() {
        let [mut a, mut b, _] = shards(16);
        for _ in 0..LAGGING_BATCHES_MIN {
            assert!(!a.endpoint.mailboxes.is_lagging(ShardId::FIRST, ShardId::new(1)));
            a.mail.outbox[ShardId::new(1)].reply_bytes.resize(LARGE_BATCH_BYTES_MIN, 0);
            a.send(&[1]);
        }
        assert!(a.endpoint.mailboxes.is_lagging(ShardId::FIRST, ShardId::new(1)));
        b.senders();
        assert!(!a.endpoint.mailboxes.is_lagging(ShardId::FIRST, ShardId::new(1)));
    }
}
