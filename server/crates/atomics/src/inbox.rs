//! One inbox for each shard: a [`Ring`] into which all shards write their message batches.
//!
//! A batch is copied into the ring as bytes, or travels as a pointer. It is labelled with its sender
//! until its send is complete, and then with the number of that send (`order.rs`).
//!
//! A send never stops half way, which would hold up the inboxes that it has reached. For that, each
//! ring keeps one line spare for each shard. A sender that has used its spare line sends nothing
//! more to that inbox until the line is free again.

#![allow(unsafe_code, reason = "a box moves between threads as an address in a record")]

use std::marker::PhantomData;
use std::ptr;
use std::sync::{Arc, Mutex};

use crossbeam_utils::CachePadded;
use velodrome_ids::ShardId;

use crate::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use crate::atomic::{AtomicBool, AtomicUsize, fence};
use crate::order::{BatchNumber, Counter};
use crate::{Record, Ring};

/// With the sender, the label of a record whose number is not written into it yet.
const UNNUMBERED: u64 = 1 << 61;
/// The bits of a record's kind above its sender.
const BOXED: u32 = 1 << 16;
const CONCERNS_STORE: u32 = 1 << 17;

/// The inboxes of a node. Batches that are not copied are boxes of `T`.
#[derive(Debug)]
pub struct Inboxes<T> {
    counter: Counter,
    shards: Box<[Shard]>,
    /// Like a mutex, the inboxes are `Sync` only if `T` is `Send`.
    owns: PhantomData<Mutex<Box<T>>>,
}

#[derive(Debug)]
struct Shard {
    inbox: Inbox,
    /// It will look into its inbox before it sleeps. A busy shard never writes this line.
    is_awake: CachePadded<AtomicBool>,
    sending: CachePadded<BatchNumber>,
    has_port: AtomicBool,
}

/// With the number of batches for its shard's store that are being sent or have not been received.
type Inbox = Ring<AtomicUsize>;

/// A received batch.
#[derive(Debug)]
pub struct Letter<'a, T> {
    /// The shard that has sent it.
    pub from: ShardId,
    /// The number that it shares with those that were sent along with it.
    pub number: u64,
    /// Its content.
    pub body: Body<'a, T>,
}

/// The two ways in which a batch travels.
#[derive(Debug)]
pub enum Body<'a, T> {
    /// Copied through the ring.
    Bytes(&'a [u8]),
    /// By its address.
    Boxed(Box<T>),
}

/// One shard's access to the inboxes: it writes to all, and reads its own.
#[derive(Debug)]
pub struct Port<T> {
    id: ShardId,
    inboxes: Arc<Inboxes<T>>,
    sends: u64,
    /// The records of the send that is not complete, with their receivers.
    unnumbered: Vec<(ShardId, Record)>,
    /// The inboxes whose spare line this shard has used, each with the end of that line.
    filled: Vec<(ShardId, u64)>,
    /// Buffers of [`Port::receive`].
    due: Vec<(u64, Record)>,
    bytes: Vec<u8>,
}

impl<T> Inboxes<T> {
    /// Inboxes of `lines` cache lines each: a power of two, and at least one for each shard.
    pub fn new(shards: usize, lines: usize) -> Self {
        assert!(lines >= shards, "each sender has a spare line");
        let shard = |_| Shard {
            inbox: Inbox::new(lines),
            is_awake: CachePadded::default(),
            sending: CachePadded::default(),
            has_port: AtomicBool::new(false),
        };
        Self {
            counter: Counter::default(),
            shards: (0..shards).map(shard).collect(),
            owns: PhantomData,
        }
    }

    /// A number above those of all batches so far.
    #[inline]
    pub fn draw_number(&self) -> u64 {
        self.counter.draw()
    }

    /// Whether a batch for a shard's store is in transit. That covers all batches whose numbers
    /// are below one that the caller has drawn.
    #[inline]
    pub fn has_store_batches(&self, shard: ShardId) -> bool {
        self.shard(shard).inbox.attached().load(Acquire) > 0
    }

    /// The number of a record in `ring`; `None` while its send is not complete.
    #[inline]
    fn number_of(&self, ring: &Inbox, record: &Record) -> Option<u64> {
        if record.label < UNNUMBERED {
            return Some(record.label);
        }
        let sending = self.shard(ShardId::new(record.kind as u16)).sending.get(&self.counter);
        // A sender labels its records before its next send, so without a label that was this one.
        Some(ring.label(record)).filter(|label| *label < UNNUMBERED).or(sending)
    }

    #[inline]
    fn shard(&self, id: ShardId) -> &Shard {
        &self.shards[id.index()]
    }
}

impl<T> Drop for Inboxes<T> {
    fn drop(&mut self) {
        let mut bytes = Vec::new();
        for Shard { inbox: ring, .. } in &self.shards {
            // SAFETY: no port is left, and each record is listed once.
            ring.records().for_each(|it| drop(unsafe { read_body::<T>(ring, &it, &mut bytes) }));
        }
    }
}

impl<T> Port<T> {
    /// The only port of shard `id`.
    pub fn new(id: ShardId, inboxes: Arc<Inboxes<T>>) -> Self {
        assert!(!inboxes.shard(id).has_port.swap(true, Relaxed), "an inbox has one reader");
        let (unnumbered, filled, due, bytes) = Default::default();
        Self { id, inboxes, sends: 0, unnumbered, filled, due, bytes }
    }

    /// The shards to which nothing may be sent now. All others have room for one batch.
    #[inline]
    pub fn filled(&mut self) -> impl ExactSizeIterator<Item = ShardId> {
        if !self.filled.is_empty() {
            self.filled.retain(|(to, end)| self.inboxes.shard(*to).inbox.head() < *end);
        }
        self.filled.iter().map(|(to, _)| *to)
    }

    /// Adds a batch to the current send: its `bytes` if it has that form and they fit, else `boxed`.
    /// A send has at most one batch for each shard.
    #[inline]
    pub fn push(
        &mut self,
        to: ShardId,
        concerns_store: bool,
        bytes: Option<&[u8]>,
        boxed: impl FnOnce() -> Box<T>,
    ) {
        if self.unnumbered.is_empty() {
            self.inboxes.shard(self.id).sending.begin();
        }
        let ring = &self.inboxes.shard(to).inbox;
        let (label, mut kind) =
            (UNNUMBERED | u64::from(self.id.number()), u32::from(self.id.number()));
        if concerns_store {
            ring.attached().fetch_add(1, Release);
            kind |= CONCERNS_STORE;
        }
        let spare_lines = self.inboxes.shards.len();
        let record = if let Some(bytes) = bytes
            && let Some(reservation) = ring.try_reserve(bytes.len(), spare_lines)
        {
            ring.write(reservation, label, kind, bytes)
        } else {
            let address = Box::into_raw(boxed()).expose_provenance().to_ne_bytes();
            let reserved = ring.try_reserve(address.len(), spare_lines);
            let is_filled = reserved.is_none();
            let reserved = reserved.or_else(|| ring.try_reserve(address.len(), 0));
            let record =
                ring.write(reserved.expect("a line is spare"), label, kind | BOXED, &address);
            if is_filled {
                self.filled.push((to, record.end()));
            }
            record
        };
        self.unnumbered.push((to, record));
    }

    /// Whether batches have been pushed since the last [`Port::complete`].
    #[inline]
    pub fn is_sending(&self) -> bool {
        !self.unnumbered.is_empty()
    }

    /// Gives the pushed batches their number, and calls `wake` for the receivers that may sleep.
    #[inline]
    pub fn complete(&mut self, mut wake: impl FnMut(ShardId)) {
        if self.unnumbered.is_empty() {
            return;
        }
        self.sends += 1;
        let inboxes = &*self.inboxes;
        let number = inboxes.shard(self.id).sending.complete(self.sends, &inboxes.counter);
        for (to, record) in &self.unnumbered {
            inboxes.shard(*to).inbox.relabel(record, number);
        }
        // Either a receiver that goes to sleep sees the number, or this sees its announcement.
        fence(SeqCst);
        for (to, _) in self.unnumbered.drain(..) {
            if to != self.id && !inboxes.shard(to).is_awake.load(Relaxed) {
                wake(to);
            }
        }
    }

    /// Says whether this shard may sleep. From then on, senders wake it, and it must still ask
    /// [`Port::has_batches`] once.
    #[inline]
    pub fn set_awake(&self, is_awake: bool) {
        let flag = &self.inboxes.shard(self.id).is_awake;
        if flag.load(Relaxed) != is_awake {
            flag.store(is_awake, Relaxed);
        }
        if !is_awake {
            fence(SeqCst);
        }
    }

    /// Whether the next [`Port::receive`] would find a batch.
    #[inline]
    pub fn has_batches(&self) -> bool {
        let ring = &self.inboxes.shard(self.id).inbox;
        ring.records().any(|record| self.inboxes.number_of(ring, &record).is_some())
    }

    /// Draws a horizon and returns it, after passing all batches below it to `take`, in order.
    #[inline]
    pub fn receive(&mut self, mut take: impl FnMut(Letter<'_, T>)) -> u64 {
        let horizon = self.inboxes.counter.draw();
        let ring = &self.inboxes.shard(self.id).inbox;
        assert!(self.due.is_empty(), "no record is taken again after a panic");
        for record in ring.records() {
            // A batch that has no number yet will get one above the horizon.
            if let Some(number) = self.inboxes.number_of(ring, &record).filter(|it| *it < horizon) {
                self.due.push((number, record));
            }
        }
        if self.due.is_empty() {
            return horizon;
        }
        let is_in_order = self.due.is_sorted_by_key(|(number, _)| *number);
        if !is_in_order {
            self.due.sort_unstable_by_key(|(number, _)| *number);
        }
        for &(number, record) in &self.due {
            // SAFETY: this is the inbox's only port, which removes the record before it lists any again.
            let body = unsafe { read_body(ring, &record, &mut self.bytes) };
            take(Letter { from: ShardId::new(record.kind as u16), number, body });
        }
        let for_store = self.due.iter().filter(|(_, it)| it.kind & CONCERNS_STORE != 0).count();
        if for_store > 0 {
            ring.attached().fetch_sub(for_store, Release);
        }
        if !is_in_order {
            self.due.sort_unstable_by_key(|(_, record)| record.start);
        }
        ring.remove(self.due.drain(..).map(|(_, record)| record));
        horizon
    }
}

/// Reads a record, with `bytes` as its buffer.
///
/// # Safety
/// [`Port::push`] of a `Port<T>` has written the record, and it is read only once.
#[inline]
unsafe fn read_body<'a, T>(ring: &Inbox, record: &Record, bytes: &'a mut Vec<u8>) -> Body<'a, T> {
    bytes.clear();
    ring.read(record, bytes);
    if record.kind & BOXED == 0 {
        return Body::Bytes(bytes);
    }
    let address = usize::from_ne_bytes(bytes[..].try_into().expect("it is an address"));
    // SAFETY: the address is from `Box::into_raw`, and only this call learns it.
    Body::Boxed(unsafe { Box::from_raw(ptr::with_exposed_provenance_mut(address)) })
}

#[cfg(test)]
mod tests {
    use loom::thread;

    use super::*;

    fn ports<const N: usize>(lines: usize) -> [Port<u8>; N] {
        let inboxes = Arc::new(Inboxes::new(N, lines));
        std::array::from_fn(|id| Port::new(ShardId::from_index(id), inboxes.clone()))
    }

    /// Sends one byte to each of these shards, and returns those that must be woken.
    fn send(port: &mut Port<u8>, receivers: &[u16], byte: u8) -> Vec<u16> {
        for to in receivers {
            port.push(ShardId::new(*to), true, Some(&[byte]), || Box::new(byte));
        }
        let mut woken = Vec::new();
        port.complete(|shard| woken.push(shard.number()));
        woken
    }

    /// The horizon, and the bytes below it with their numbers.
    fn receive(port: &mut Port<u8>) -> (u64, Vec<(u8, u64)>) {
        let mut received = Vec::new();
        let horizon = port.receive(|letter| match letter.body {
            Body::Bytes(bytes) => received.push((bytes[0], letter.number)),
            Body::Boxed(byte) => received.push((*byte, letter.number)),
        });
        (horizon, received)
    }

    fn model(preemptions: usize, test: fn()) {
        let mut model = loom::model::Builder::new();
        model.preemption_bound = Some(preemptions);
        model.check(test);
    }

    #[test]
    fn every_receiver_finds_the_batches_below_its_horizon_under_one_number() {
        model(2, || {
            let [mut sender, first, second] = ports(4);
            let receivers =
                [first, second].map(|mut port| thread::spawn(move || (receive(&mut port), port)));
            send(&mut sender, &[1, 2], 7);
            let numbers = receivers.map(|receiver| {
                let ((horizon, early), mut port) = receiver.join().unwrap();
                match (&early[..], &receive(&mut port).1[..]) {
                    (&[(7, number)], []) if number < horizon => number,
                    ([], &[(7, number)]) if number > horizon => number,
                    found => panic!("{found:?} with the horizon {horizon}"),
                }
            });
            assert_eq!(numbers[0], numbers[1]);
        });
    }

    #[test]
    fn a_receiver_never_takes_the_number_of_the_next_send() {
        model(3, || {
            let [mut sender, mut port] = ports(4);
            let receiver = thread::spawn(move || (receive(&mut port).1, port));
            send(&mut sender, &[0, 1], 1);
            send(&mut sender, &[0, 1], 2);
            let (mut received, mut port) = receiver.join().unwrap();
            received.extend(receive(&mut port).1);
            assert_eq!(received, receive(&mut sender).1);
        });
    }

    #[test]
    fn a_shard_that_goes_to_sleep_sees_a_batch_or_is_woken() {
        model(3, || {
            let [mut sender, port] = ports(4);
            port.set_awake(true);
            assert!(send(&mut sender, &[0], 1).is_empty());
            let receiver = thread::spawn(move || {
                port.set_awake(false);
                port.has_batches()
            });
            let woken = send(&mut sender, &[1], 2);
            assert!(receiver.join().unwrap() || woken == [1]);
        });
    }

    #[test]
    fn every_sender_has_room_for_one_batch_in_a_full_inbox() {
        model(2, || {
            let [mut first, mut second] = ports(2);
            let other = thread::spawn(move || {
                send(&mut first, &[1], 1);
                first
            });
            send(&mut second, &[1], 2);
            let mut count = receive(&mut second).1.len();
            if second.filled().len() == 0 {
                send(&mut second, &[1], 3);
            } else {
                count += 1;
            }
            let mut first = other.join().unwrap();
            count += receive(&mut second).1.len();
            assert_eq!((count, first.filled().len(), second.filled().len()), (3, 0, 0));
            assert!(!first.inboxes.has_store_batches(ShardId::new(1)));
        });
    }

    #[test]
    fn boxes_that_were_never_received_are_dropped() {
        loom::model(|| {
            let (shared, inboxes) = (Arc::new(()), Arc::new(Inboxes::new(1, 2)));
            Port::new(ShardId::FIRST, inboxes)
                .push(ShardId::FIRST, false, None, || Box::new(shared.clone()));
            assert_eq!(Arc::strong_count(&shared), 1);
        });
    }
}
