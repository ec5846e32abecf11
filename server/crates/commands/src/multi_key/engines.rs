//! The engines that one thread can use at the moment.

use velodrome_engine::{Engine, Key};
use velodrome_ids::Slot;

use crate::CommandEffects;

/// One engine, or several that share a hasher and divide the slots among them.
pub trait Engines {
    /// The consumers of their effects.
    type Effects: CommandEffects;

    /// One of them, for what they have in common.
    fn any(&self) -> &Engine<Self::Effects>;

    /// Each of them.
    fn all(&self) -> impl Iterator<Item = &Engine<Self::Effects>>;

    /// The one that has a slot.
    fn of(&self, slot: Slot) -> &Engine<Self::Effects>;

    /// The one that has a slot.
    fn of_mut(&mut self, slot: Slot) -> &mut Engine<Self::Effects>;

    /// Prefetches what commands on these keys will read.
    #[inline]
    fn prefetch<'k>(&'k self, keys: impl Iterator<Item = &'k Key<'k>> + Clone) {
        Engine::prefetch_across(keys.map(|key| (self.of(key.slot), key)));
    }
}

impl<L: CommandEffects> Engines for Engine<L> {
    type Effects = L;

    #[inline]
    fn any(&self) -> &Self {
        self
    }

    fn all(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter()
    }

    #[inline]
    fn of(&self, _: Slot) -> &Self {
        self
    }

    #[inline]
    fn of_mut(&mut self, _: Slot) -> &mut Self {
        self
    }
}
