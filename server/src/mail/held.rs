//! Answers that wait until the log or other copies have what their requests did.

use std::collections::VecDeque;

use smallvec::SmallVec;
use velodrome_data::Tail;
use velodrome_protocol::resp::Proto;
use velodrome_ring::replication::Outcome;

use crate::mail::parcel::Ticket;

/// The answers that one shard holds back.
#[derive(Debug, Default)]
pub(crate) struct HeldAnswers {
    /// By number.
    places: Vec<Option<HeldAnswer>>,
    /// Used again in the order in which they became free, so that numbers mostly rise.
    free: VecDeque<u32>,
    own: usize,
}

/// An answer, and what it waits for.
#[derive(Debug)]
pub(crate) struct HeldAnswer {
    /// The shard that wants it.
    pub(crate) to: u16,
    pub(crate) ticket: Ticket,
    pub(crate) proto: Proto,
    pub(crate) bytes: SmallVec<[u8; 16]>,
    pub(crate) tail: Option<Tail>,
    /// How many have not confirmed it yet: groups, and the log.
    pub(crate) left: u32,
    /// One of them never will.
    pub(crate) uncertain: bool,
    /// What the client is told then.
    pub(crate) doubt: &'static str,
    /// WAIT: the answer is the number of copies that have everything.
    pub(crate) counts: bool,
    /// It is the whole answer for one of the shard's own clients.
    pub(crate) is_own: bool,
}

impl HeldAnswers {
    /// How many are for the shard's own clients. They do not count as work that siblings have still to do.
    pub(crate) fn own(&self) -> usize {
        self.own
    }

    /// Holds an answer back and returns its number.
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

    /// Somebody has confirmed an answer, or never will. Returns it if nobody else is missing.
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
            // The first places are the likeliest to be in the processor's cache.
            self.free.clear();
            self.places.clear();
        }
        Some(answer)
    }

    /// The numbers of all.
    pub(crate) fn numbers(&self) -> Vec<u64> {
        (0..).zip(&self.places).filter(|(_, place)| place.is_some()).map(|(at, _)| at).collect()
    }
}
