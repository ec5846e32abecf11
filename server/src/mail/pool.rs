//! A pool of empty message batches, each reused by the shard that allocated it.
//!
//! A shard may send more than it receives. If receivers kept the batches that they drained, the
//! sender would allocate every batch and the receiver would free it.

use crate::limits::{HOMEWARD_EMPTIES_MAX, OWN_EMPTIES_EACH_MAX};
use crate::mail::parcel::Parcel;

#[derive(Debug)]
pub(crate) struct ParcelPool {
    id: u16,
    own: Vec<Parcel>,
    /// Batches to return, by originating shard.
    homeward: Vec<Vec<Parcel>>,
}

impl ParcelPool {
    pub(crate) fn new(id: u16, shards: usize) -> Self {
        Self { id, own: Vec::new(), homeward: (0..shards).map(|_| Vec::new()).collect() }
    }

    /// Returns an empty batch.
    pub(crate) fn take(&mut self) -> Parcel {
        self.own.pop().unwrap_or_default()
    }

    /// Piggybacks the empty batches that belong to shard `to` on a batch addressed to it.
    pub(crate) fn load(&mut self, parcel: &mut Parcel, to: u16) {
        parcel.empties.append(&mut self.homeward[usize::from(to)]);
    }

    /// Recycles a processed batch from shard `from`, and reclaims the empty batches that it
    /// carried.
    pub(crate) fn emptied(&mut self, from: u16, mut parcel: Parcel) {
        self.own.append(&mut parcel.empties);
        let own_max = OWN_EMPTIES_EACH_MAX * self.homeward.len();
        let (home, max) = match from == self.id {
            true => (&mut self.own, own_max),
            false => (&mut self.homeward[usize::from(from)], HOMEWARD_EMPTIES_MAX),
        };
        if home.len() < max {
            home.push(parcel);
        }
        self.own.truncate(own_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_batches_return_to_their_sender_and_the_pool_is_bounded() {
        let (mut asking, mut asked) = (ParcelPool::new(0, 2), ParcelPool::new(1, 2));
        for _ in 0..100 {
            asked.emptied(0, asking.take());
        }
        let mut answer = asked.take();
        asked.load(&mut answer, 0);
        assert_eq!(answer.empties.len(), HOMEWARD_EMPTIES_MAX);
        assert!(asked.homeward[0].is_empty());
        asking.emptied(1, answer);
        assert_eq!(asking.own.len(), HOMEWARD_EMPTIES_MAX.min(2 * OWN_EMPTIES_EACH_MAX));
        assert!(asking.homeward[1].len() == 1 && asking.homeward[1][0].empties.is_empty());
        for _ in 0..100 {
            asking.emptied(0, Parcel::default());
        }
        assert_eq!(asking.own.len(), 2 * OWN_EMPTIES_EACH_MAX);
    }
}
