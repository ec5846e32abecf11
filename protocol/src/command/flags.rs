//! Command flags, as reported by COMMAND INFO.

/// A set of command flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(u32);

/// May modify data.
pub const WRITE: Flags = Flags(1);
/// Reads data without modifying it.
pub const READONLY: Flags = Flags(1 << 1);
/// Rejected when the memory limit is reached and nothing can be evicted.
pub const DENYOOM: Flags = Flags(1 << 2);
/// An administrative command.
pub const ADMIN: Flags = Flags(1 << 3);
/// Not allowed in scripts.
pub const NOSCRIPT: Flags = Flags(1 << 4);
/// Allowed while the dataset is loading.
pub const LOADING: Flags = Flags(1 << 5);
/// Allowed on a replica that has lost its primary.
pub const STALE: Flags = Flags(1 << 6);
/// Not recorded in the slow log.
pub const SKIP_SLOWLOG: Flags = Flags(1 << 7);
/// Runs in constant or logarithmic time.
pub const FAST: Flags = Flags(1 << 8);
/// Allowed before authentication.
pub const NO_AUTH: Flags = Flags(1 << 9);
/// Not allowed in a transaction.
pub const NO_MULTI: Flags = Flags(1 << 10);
/// Allowed while a script is running.
pub const ALLOW_BUSY: Flags = Flags(1 << 11);
/// Key positions depend on other arguments.
pub const MOVABLE_KEYS: Flags = Flags(1 << 12);
/// Accepts keys but does not require any.
pub const NO_MANDATORY_KEYS: Flags = Flags(1 << 13);
/// May block the client.
pub const BLOCKING: Flags = Flags(1 << 16);
/// A pub/sub command.
pub const PUBSUB: Flags = Flags(1 << 14);
/// Rejected while the dataset is loading in the background.
pub const NO_ASYNC_LOADING: Flags = Flags(1 << 15);
/// MONITOR shows it before the commands that it calls, not after them.
pub const SKIP_MONITOR: Flags = Flags(1 << 17);
/// Implies ASKING.
pub const ASKING: Flags = Flags(1 << 18);
/// Not a write, but delayed by CLIENT PAUSE WRITE and forbidden in read-only scripts. As in Redis,
/// COMMAND INFO omits this flag.
pub const MAY_REPLICATE: Flags = Flags(1 << 19);
/// Runs a script. [`WRITE`] and [`READONLY`] then describe what the script may do. They imply no
/// ACL category, because each command that the script calls is checked separately.
pub const RUNS_SCRIPT: Flags = Flags(1 << 20);

/// Allowed in any server state, but not in scripts. Typical of connection commands.
pub const ANYTIME: Flags = NOSCRIPT.and(LOADING).and(STALE);

/// Flag names, in the order that COMMAND INFO lists them.
const NAMES: &[(Flags, &str)] = &[
    (WRITE, "write"),
    (READONLY, "readonly"),
    (DENYOOM, "denyoom"),
    (ADMIN, "admin"),
    (PUBSUB, "pubsub"),
    (NOSCRIPT, "noscript"),
    (BLOCKING, "blocking"),
    (LOADING, "loading"),
    (STALE, "stale"),
    (SKIP_MONITOR, "skip_monitor"),
    (SKIP_SLOWLOG, "skip_slowlog"),
    (ASKING, "asking"),
    (FAST, "fast"),
    (NO_AUTH, "no_auth"),
    (NO_ASYNC_LOADING, "no_async_loading"),
    (NO_MULTI, "no_multi"),
    (NO_MANDATORY_KEYS, "no_mandatory_keys"),
    (MOVABLE_KEYS, "movablekeys"),
    (ALLOW_BUSY, "allow_busy"),
];

impl Flags {
    /// The empty set.
    pub const NONE: Self = Self(0);

    /// The union of both sets of command flags.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether every flag in `other` is set.
    #[inline]
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names for COMMAND INFO. As in Redis, commands that run scripts do not report `write`.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        let listed = if self.contains(RUNS_SCRIPT) { Self(self.0 & !WRITE.0) } else { self };
        NAMES.iter().filter(move |(flag, _)| listed.contains(*flag)).map(|(_, name)| *name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_use_distinct_bits() {
        let all =
            NAMES.iter().fold(MAY_REPLICATE.and(RUNS_SCRIPT), |all, (flag, _)| all.and(*flag));
        assert_eq!(all.0.count_ones() as usize, NAMES.len() + 2);
    }
}
