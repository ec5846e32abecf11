//! Holds: the slots that transactions lock on one shard.
//!
//! A transaction on several shards holds its slots from the moment it enters until its last piece
//! has run. Everything else that needs a held slot waits in one bounded FIFO queue; all other
//! commands run. A slot has at most one holder, and of two waiters for the same slot the earlier
//! one goes first.
//!
//! A script may need slots that nobody knows beforehand. It *grows*: it takes them one by one, and no other transaction is
//! let in meanwhile, so none can hold what it needs. Commands on other slots go on.
//!
//! A command on very many keys *narrows* its hold with a filter of them. Commands that the filter spares go on, too.

use std::collections::VecDeque;
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};

use crate::limits::LOCK_WAITERS_MAX;
use crate::mail::batch::{SlotSet, TransactionId};
use crate::mail::key_filter::KeyFilter;
use crate::transaction::slot_bits::SlotBits;

/// Too many commands are already waiting for held slots.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WaitersFull;

/// Who needs slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Who {
    /// A command that runs at once.
    Command,
    /// A transaction, which holds them for a while.
    Transaction,
}

#[derive(Debug)]
struct Waiter<W> {
    who: Who,
    slots: SlotSet,
    work: W,
}

/// The held slots of one shard, and the work that waits for them.
#[derive(Debug)]
pub(crate) struct Holds<W> {
    /// The slots of each transaction that holds some, and all of these together.
    held: HashMap<TransactionId, Vec<u16>>,
    taken: Box<SlotBits>,
    filters: HashMap<TransactionId, Arc<KeyFilter>>,
    all: Option<TransactionId>,
    growing: Option<TransactionId>,
    waiters: VecDeque<Waiter<W>>,
    waiters_max: usize,
}

impl<W> Default for Holds<W> {
    fn default() -> Self {
        Self::with_waiters_max(LOCK_WAITERS_MAX)
    }
}

impl<W> Holds<W> {
    pub(crate) fn with_waiters_max(waiters_max: usize) -> Self {
        let (held, taken, waiters) = (HashMap::new(), Box::default(), VecDeque::new());
        Self {
            held,
            taken,
            filters: HashMap::new(),
            all: None,
            growing: None,
            waiters,
            waiters_max,
        }
    }

    /// Whether nothing is held and nothing waits, so that commands need no check.
    #[inline]
    pub(crate) fn idle(&self) -> bool {
        self.held.is_empty() && self.all.is_none() && self.waiters.is_empty()
    }

    /// Whether there is no transaction at all, not even one that waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.idle() && self.growing.is_none()
    }

    /// Whether work on these slots may run now without overtaking earlier work.
    pub(crate) fn admits(&self, who: Who, slots: &SlotSet) -> bool {
        self.is_free(who, slots)
            && !self.waiters.iter().any(|waiter| {
                let both_hold = (who, waiter.who) == (Who::Transaction, Who::Transaction);
                both_hold && (may_grow(slots) || may_grow(&waiter.slots))
                    || overlap(&waiter.slots, slots)
            })
    }

    /// Whether a command may run although others hold or want its slots, because each of them has a filter that `spares` it.
    pub(crate) fn admits_beside(
        &self,
        slots: &SlotSet,
        filter_of: impl Fn(&W) -> Option<&KeyFilter>,
        spares: impl Fn(&KeyFilter) -> bool,
    ) -> bool {
        let is_spared = |slot: &u16| {
            let mut holders = self.filters.iter();
            let holder = holders.find(|(id, _)| self.held[*id].binary_search(slot).is_ok());
            holder.is_some_and(|(_, filter)| spares(filter))
        };
        let mut waiters = self.waiters.iter().filter(|waiter| overlap(&waiter.slots, slots));
        self.all.is_none()
            && slots.listed().iter().filter(|slot| self.taken.has(**slot)).all(is_spared)
            && waiters.all(|waiter| filter_of(&waiter.work).is_some_and(&spares))
    }

    /// Gives the slots to a transaction that [`Holds::admits`] or [`Holds::next_ready`] allowed.
    pub(crate) fn take(&mut self, transaction: TransactionId, slots: &SlotSet) {
        assert!(self.is_free(Who::Transaction, slots), "a slot has one holder");
        if may_grow(slots) {
            self.growing = Some(transaction);
        }
        self.give(transaction, slots);
    }

    /// Says which keys a transaction means. It must have taken its slots at once, and in ascending order.
    pub(crate) fn narrow(&mut self, transaction: TransactionId, filter: Arc<KeyFilter>) {
        assert!(self.held[&transaction].is_sorted());
        self.filters.insert(transaction, filter);
    }

    /// Whether a script takes slots as it goes on.
    pub(crate) fn grows(&self) -> bool {
        self.growing.is_some()
    }

    pub(crate) fn is_growing(&self, transaction: TransactionId) -> bool {
        self.growing == Some(transaction)
    }

    /// Gives further slots to a transaction, if it is the one that grows.
    pub(crate) fn grow(&mut self, transaction: TransactionId, slots: &SlotSet) {
        if self.is_growing(transaction) {
            self.give(transaction, slots);
        }
    }

    fn give(&mut self, transaction: TransactionId, slots: &SlotSet) {
        if *slots == SlotSet::All {
            self.all = Some(transaction);
        } else if !slots.listed().is_empty() {
            let new = slots.listed().iter().filter(|slot| self.taken.add(**slot));
            self.held.entry(transaction).or_default().extend(new);
        }
    }

    /// Queues work until its slots are free.
    pub(crate) fn wait(&mut self, who: Who, slots: SlotSet, work: W) -> Result<(), WaitersFull> {
        if self.waiters.len() >= self.waiters_max {
            return Err(WaitersFull);
        }
        self.waiters.push_back(Waiter { who, slots, work });
        Ok(())
    }

    /// The transactions that hold slots.
    pub(crate) fn transactions(&self) -> HashSet<TransactionId> {
        self.held.keys().copied().chain(self.all).chain(self.growing).collect()
    }

    /// Releases all slots of a transaction, if it holds any.
    pub(crate) fn release(&mut self, transaction: TransactionId) {
        self.filters.remove(&transaction);
        self.held
            .remove(&transaction)
            .into_iter()
            .flatten()
            .for_each(|slot| self.taken.remove(slot));
        for whole in [&mut self.all, &mut self.growing] {
            whole.take_if(|holder| *holder == transaction);
        }
    }

    /// Removes the waiting work for which `wanted` returns true, because its client has
    /// disconnected.
    pub(crate) fn forget(&mut self, wanted: impl Fn(&W) -> bool) {
        self.waiters.retain(|waiter| !wanted(&waiter.work));
    }

    /// Takes the first work whose slots are free and not needed by anything before it.
    pub(crate) fn next_ready(&mut self) -> Option<(SlotSet, W)> {
        let (mut wanted_before, mut holders_before, mut grows_before) =
            (HashSet::new(), false, false);
        for at in 0..self.waiters.len() {
            let Waiter { who, slots, .. } = &self.waiters[at];
            let holds = *who == Who::Transaction;
            let overtakes = match slots {
                _ if holds && grows_before => true,
                SlotSet::One(slot) => wanted_before.contains(slot),
                SlotSet::Many(slots) => slots.iter().any(|slot| wanted_before.contains(slot)),
                SlotSet::All => at > 0,
                SlotSet::Growing(slots) => {
                    holders_before || slots.iter().any(|slot| wanted_before.contains(slot))
                }
            };
            if !overtakes && self.is_free(*who, slots) {
                return self.waiters.remove(at).map(|waiter| (waiter.slots, waiter.work));
            }
            match slots {
                SlotSet::One(slot) => drop(wanted_before.insert(*slot)),
                SlotSet::Many(slots) | SlotSet::Growing(slots) => wanted_before.extend(slots),
                SlotSet::All => return None,
            }
            holders_before |= holds;
            grows_before |= may_grow(slots);
        }
        None
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiters.len()
    }

    /// Whether nobody holds these slots.
    fn is_free(&self, who: Who, slots: &SlotSet) -> bool {
        self.all.is_none()
            && (who == Who::Command || self.growing.is_none())
            && match slots {
                SlotSet::One(slot) => !self.taken.has(*slot),
                SlotSet::Many(slots) => !slots.iter().any(|slot| self.taken.has(*slot)),
                SlotSet::All | SlotSet::Growing(_) => self.held.is_empty(),
            }
    }
}

fn may_grow(slots: &SlotSet) -> bool {
    matches!(slots, SlotSet::Growing(_))
}

fn overlap(left: &SlotSet, right: &SlotSet) -> bool {
    match (left, right) {
        (SlotSet::All, _) | (_, SlotSet::All) => true,
        (SlotSet::One(left), SlotSet::One(right)) => left == right,
        (SlotSet::One(slot), SlotSet::Many(slots) | SlotSet::Growing(slots))
        | (SlotSet::Many(slots) | SlotSet::Growing(slots), SlotSet::One(slot)) => {
            slots.binary_search(slot).is_ok()
        }
        (
            SlotSet::Many(left) | SlotSet::Growing(left),
            SlotSet::Many(right) | SlotSet::Growing(right),
        ) => left.iter().any(|slot| right.binary_search(slot).is_ok()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(serial: u32) -> TransactionId {
        TransactionId { shard: 0, table_index: 0, serial }
    }

    #[test]
    fn a_held_slot_makes_others_wait_in_order() {
        let mut holds = Holds::default();
        holds.take(id(1), &SlotSet::Many(vec![3, 9]));
        assert!(!holds.admits(Who::Command, &SlotSet::One(9)));
        assert!(holds.admits(Who::Command, &SlotSet::One(4)));
        holds.wait(Who::Command, SlotSet::Many(vec![4, 9]), "first").unwrap();
        holds.wait(Who::Command, SlotSet::One(4), "second").unwrap();
        assert!(!holds.admits(Who::Command, &SlotSet::One(4)), "an earlier waiter needs slot 4");
        assert_eq!(holds.next_ready(), None);
        holds.release(id(1));
        assert_eq!(holds.next_ready().map(|(_, work)| work), Some("first"));
        assert_eq!(holds.next_ready().map(|(_, work)| work), Some("second"));
        assert!(holds.idle());
    }

    #[test]
    fn all_slots_wait_for_every_holder_and_keep_everyone_out() {
        let mut holds = Holds::default();
        holds.take(id(1), &SlotSet::One(1));
        holds.wait(Who::Command, SlotSet::All, "all").unwrap();
        assert!(
            !holds.admits(Who::Command, &SlotSet::One(2)),
            "nothing overtakes a waiter for all slots"
        );
        holds.release(id(1));
        let (slots, _) = holds.next_ready().unwrap();
        holds.take(id(2), &slots);
        assert!(!holds.admits(Who::Command, &SlotSet::One(2)));
        holds.release(id(2));
        assert!(holds.idle());
    }

    #[test]
    fn the_queue_is_bounded_and_forgets_the_dead() {
        let mut holds = Holds::with_waiters_max(2);
        holds.take(id(1), &SlotSet::One(1));
        holds.wait(Who::Command, SlotSet::One(1), 10).unwrap();
        holds.wait(Who::Command, SlotSet::One(1), 11).unwrap();
        assert_eq!(holds.wait(Who::Command, SlotSet::One(1), 12), Err(WaitersFull));
        holds.forget(|work| *work == 10);
        assert_eq!(holds.waiting(), 1);
    }

    #[test]
    fn what_grows_keeps_out_transactions_only() {
        let (mut holds, grows) = (Holds::default(), SlotSet::Growing(vec![1]));
        holds.take(id(1), &SlotSet::One(5));
        assert!(!holds.admits(Who::Transaction, &grows), "another transaction is there");
        holds.wait(Who::Transaction, grows, "script").unwrap();
        assert!(
            !holds.admits(Who::Transaction, &SlotSet::One(7)),
            "it does not overtake the script"
        );
        assert!(holds.admits(Who::Command, &SlotSet::One(7)));
        holds.release(id(1));
        let (slots, _) = holds.next_ready().unwrap();
        holds.take(id(2), &slots);
        assert!(!holds.admits(Who::Command, &SlotSet::One(1)));
        holds.grow(id(2), &SlotSet::One(7));
        holds.grow(id(3), &SlotSet::One(8));
        assert!(!holds.admits(Who::Command, &SlotSet::One(7)));
        assert!(holds.admits(Who::Command, &SlotSet::One(8)), "only one grows");
        holds.grow(id(2), &SlotSet::All);
        assert!(!holds.admits(Who::Command, &SlotSet::One(8)));
        holds.wait(Who::Transaction, SlotSet::One(9), "transaction").unwrap();
        assert_eq!(holds.next_ready(), None);
        holds.release(id(2));
        assert_eq!(holds.next_ready().map(|(_, work)| work), Some("transaction"));
        assert!(holds.idle());
    }
}
