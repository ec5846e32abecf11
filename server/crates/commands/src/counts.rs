//! Counters for memcached's `stats` command.

/// Defines the counted events and their names in `stats`.
macro_rules! events {
    ($($event:ident $name:literal,)+) => {
        /// The outcome of a memcached request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Event {
            $(#[doc = concat!("`", $name, "`")] $event,)+
        }

        impl Event {
            const NAMES: &[&str] = &[$($name,)+];
        }
    };
}

events! {
    GetHit "get_hits",
    GetMiss "get_misses",
    Set "cmd_set",
    TouchHit "touch_hits",
    TouchMiss "touch_misses",
    DeleteHit "delete_hits",
    DeleteMiss "delete_misses",
    IncrHit "incr_hits",
    IncrMiss "incr_misses",
    DecrHit "decr_hits",
    DecrMiss "decr_misses",
    CasHit "cas_hits",
    CasMiss "cas_misses",
    CasChanged "cas_badval",
    Flush "cmd_flush",
    Auth "auth_cmds",
    AuthError "auth_errors",
    GetExpired "get_expired",
    TooLarge "store_too_large",
    NoMemory "store_no_memory",
}

/// How often each event happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemcachedStats([u64; Event::NAMES.len()]);

impl MemcachedStats {
    /// Counts an event.
    #[inline]
    pub fn add(&mut self, event: Event) {
        self.0[event as usize] += 1;
    }

    /// How often this happened.
    #[must_use]
    pub fn of(&self, event: Event) -> u64 {
        self.0[event as usize]
    }

    /// Names and counts.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Event::NAMES.iter().copied().zip(self.0)
    }

    /// Adds another shard's counts.
    pub fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, count)| *sum += count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_of_shards_are_summed() {
        let mut counts = MemcachedStats::default();
        counts.add(Event::GetHit);
        counts.add(Event::AuthError);
        let mut sum = counts;
        sum.merge(&counts);
        assert_eq!((sum.of(Event::GetHit), sum.of(Event::AuthError)), (2, 2));
        assert_eq!(sum.iter().filter(|(_, count)| *count > 0).count(), 2);
    }
}
