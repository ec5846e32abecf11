//! The eviction policies and their names.

/// Which items are evicted when a limit is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Policy {
    /// The least recently used item.
    #[default]
    Lru,
    /// The least frequently used item, by a logarithmic counter that decays.
    Lfu,
    /// The item written first.
    Fifo,
    /// A random item.
    Random,
    /// The item that expires soonest. Items without a TTL are evicted last.
    Ttl,
    /// New items enter a small queue, and those that are used again move to the main one.
    S3Fifo,
    /// No item is evicted. A write that does not fit is rejected.
    NoEviction,
    /// The least recently used item with a TTL.
    VolatileLru,
    /// The least frequently used item with a TTL.
    VolatileLfu,
    /// A random item with a TTL.
    VolatileRandom,
    /// The item that expires soonest. Items without a TTL are never evicted.
    VolatileTtl,
}

/// The criterion by which a policy ranks items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Last access.
    Recency,
    /// Access frequency.
    Frequency,
    /// Insertion order.
    Insertion,
    /// Random choice.
    Random,
    /// Expiry time.
    Expiry,
    /// S3-FIFO: insertion order and access count. Its small queue is `Queue::New`, and its main
    /// queue `Queue::Survivors`.
    Queues,
    /// No item is evicted.
    NoEviction,
}

impl Policy {
    /// Every policy.
    pub const ALL: [Self; 11] = [
        Self::Lru,
        Self::Lfu,
        Self::Fifo,
        Self::Random,
        Self::Ttl,
        Self::S3Fifo,
        Self::NoEviction,
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileRandom,
        Self::VolatileTtl,
    ];

    #[inline]
    pub(crate) fn order(self) -> Order {
        match self {
            Self::Lru | Self::VolatileLru => Order::Recency,
            Self::Lfu | Self::VolatileLfu => Order::Frequency,
            Self::Fifo => Order::Insertion,
            Self::Random | Self::VolatileRandom => Order::Random,
            Self::Ttl | Self::VolatileTtl => Order::Expiry,
            Self::S3Fifo => Order::Queues,
            Self::NoEviction => Order::NoEviction,
        }
    }

    /// Whether every item may be evicted, with or without a TTL.
    pub(crate) fn can_evict_all(self) -> bool {
        use Policy::{Fifo, Lfu, Lru, Random, S3Fifo, Ttl};
        matches!(self, Lru | Lfu | Fifo | Random | Ttl | S3Fifo)
    }

    /// Whether writes may be rejected because no evictable item is left.
    pub fn can_reject_writes(self) -> bool {
        !self.can_evict_all()
    }

    /// Whether the policy evicts from the head of FIFO queues (`fifo`, `s3fifo`) rather than by
    /// score.
    pub(crate) fn walks_queues(self) -> bool {
        matches!(self, Self::Fifo | Self::S3Fifo)
    }

    /// Whether the policy tracks access frequency, which `OBJECT FREQ` reports.
    pub fn counts_uses(self) -> bool {
        self.order() == Order::Frequency
    }

    /// The policy's name in Velodrome.
    pub fn name(self) -> &'static str {
        match self {
            Self::Lru => "lru",
            Self::Lfu => "lfu",
            Self::Fifo => "fifo",
            Self::Random => "random",
            Self::Ttl => "ttl",
            Self::S3Fifo => "s3fifo",
            Self::NoEviction => "noeviction",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileRandom => "volatile-random",
            Self::VolatileTtl => "volatile-ttl",
        }
    }

    /// The name that Redis uses, or Velodrome's own if Redis lacks the policy.
    pub fn redis_name(self) -> &'static str {
        match self {
            Self::Lru => "allkeys-lru",
            Self::Lfu => "allkeys-lfu",
            Self::Random => "allkeys-random",
            other => other.name(),
        }
    }

    /// Parses a policy by its Velodrome or Redis name, case-insensitively.
    pub fn from_name(name: &str) -> Option<Self> {
        let is = |policy: &Self| {
            name.eq_ignore_ascii_case(policy.name())
                || name.eq_ignore_ascii_case(policy.redis_name())
        };
        let s3fifo = name.eq_ignore_ascii_case("s3-fifo").then_some(Self::S3Fifo);
        Self::ALL.into_iter().find(is).or(s3fifo)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        for policy in Policy::ALL {
            assert_eq!(Policy::from_name(policy.name()), Some(policy));
            assert_eq!(Policy::from_name(policy.redis_name()), Some(policy));
            assert_eq!(Policy::from_name(&policy.name().to_uppercase()), Some(policy));
        }
        assert_eq!(Policy::from_name("S3-FIFO"), Some(Policy::S3Fifo));
        assert_eq!(Policy::from_name("best"), None);
    }
}
