//! Replies that are deferred until the write has reached the append-only log or enough replicas.

use std::collections::VecDeque;

use smallvec::SmallVec;
use velodrome_data::Tail;
use velodrome_protocol::resp::Proto;
use velodrome_ring::replication::Outcome;

use crate::mail::parcel::Ticket;

/// The deferred replies of one shard.
#[derive(Debug, Default)]
pub(crate) struct HeldAnswers {
    /// Indexed by reply id.
    places: Vec<Option<HeldAnswer>>,
    /// Free ids, reused in FIFO order so that ids mostly ascend.
    free: VecDeque<u32>,
    own: usize,
}

/// A reply and the acknowledgements that it waits for.
#[derive(Debug)]
pub(crate) struct HeldAnswer {
    /// Address of the requesting shard.
    pub(crate) to: u16,
    pub(crate) ticket: Ticket,
    pub(crate) proto: Proto,
    pub(crate) bytes: SmallVec<[u8; 16]>,
    pub(crate) tail: Option<Tail>,
    /// Outstanding acknowledgements: one per group, plus one for the append-only log.
    pub(crate) left: u32,
    /// At least one acknowledgement will never arrive.
    pub(crate) uncertain: bool,
    /// The error that replaces the reply if the outcome is uncertain.
    pub(crate) doubt: &'static str,
    /// For WAIT: the reply is the number of replicas that are in sync.
    pub(crate) counts: bool,
    /// This is the complete reply to a client of this shard.
    pub(crate) is_own: bool,
}

impl HeldAnswers {
    /// The number of replies for this shard's own clients. They do not count as work outstanding on
    /// other shards.
    pub(crate) fn own(&self) -> usize {
        self.own
    }

    /// Defers a reply and returns its id.
    #[inline]
    pub(crate) fn hold(&mut self, answer: HeldAnswer) -> u64 {
        self.own += usize::from(answer.is_own);
        let place = self.free.pop_front().unwrap_or_else(|| {
            self.places.push(None);
            self.places.len() as u32 - 1
        });
        self.places[place as usize] = Some(answer);
        u64::from(place)
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut HeldAnswer> {
        self.places.get_mut(number as usize)?.as_mut()
    }

    /// Records one acknowledgement, or its failure. Returns the reply once none is outstanding.
    #[inline]
    pub(crate) fn confirmed(&mut self, number: u64, outcome: Outcome) -> Option<HeldAnswer> {
        let answer = self.get_mut(number)?;
        answer.left -= 1;
        answer.uncertain |= outcome == Outcome::Uncertain;
        if answer.left > 0 {
            return None;
        }
        let answer = self.places[number as usize].take()?;
        self.own -= usize::from(answer.is_own);
        self.free.push_back(number as u32);
        if self.free.len() == self.places.len() {
            // Restart at index 0: the first entries are the most likely to be in the CPU cache.
            self.free.clear();
            self.places.clear();
        }
        Some(answer)
    }

    /// The ids of all deferred replies.
    pub(crate) fn numbers(&self) -> Vec<u64> {
        (0..).zip(&self.places).filter(|(_, place)| place.is_some()).map(|(at, _)| at).collect()
    }
}
