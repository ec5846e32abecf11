use std::time::Duration;

/// The final fraction of the TTL in which a value may be refreshed early. Without this limit, a key
/// that is read thousands of times per second would be refreshed right after it was loaded.
const EARLY_REFRESH_FRACTION: f64 = 0.5;
/// The largest fraction by which jitter shortens a TTL, so that keys written together do not expire
/// together.
const JITTER_FRACTION: f64 = 0.1;

/// The longest TTL: a hundred years, in effect forever.
pub(crate) const TTL_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// How long a value is cached.
///
/// A plain [`Duration`] converts into a `Ttl`. Jitter shortens each TTL by up to 10 %, so that keys
/// written together do not expire together.
///
/// ```
/// # use std::time::Duration;
/// # use velodrome_client::Ttl;
/// // Fresh for a minute, then served stale for ten more while one caller refreshes it.
/// // A missing value is cached for five seconds.
/// let ttl = Ttl::minutes(1).stale(Duration::from_secs(600)).missing(Duration::from_secs(5));
/// ```
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Ttl {
    fresh: Duration,
    stale: Duration,
    missing: Duration,
}

impl From<Duration> for Ttl {
    fn from(fresh: Duration) -> Self {
        Self { fresh, stale: Duration::ZERO, missing: Duration::ZERO }
    }
}

impl Ttl {
    /// Fresh for this many seconds.
    pub const fn seconds(seconds: u64) -> Self {
        let zero = Duration::ZERO;
        Self { fresh: Duration::from_secs(seconds), stale: zero, missing: zero }
    }

    /// Fresh for this many minutes.
    pub const fn minutes(minutes: u64) -> Self {
        Self::seconds(minutes * 60)
    }

    /// Stale-while-revalidate: how long an expired value is still served while it is refreshed. The
    /// default is zero.
    pub const fn stale(self, stale: Duration) -> Self {
        Self { stale, ..self }
    }

    /// Negative caching: how long the absence of a value is cached. The default is zero, so every
    /// caller queries the source.
    pub const fn missing(self, missing: Duration) -> Self {
        Self { missing, ..self }
    }

    /// How long a value is fresh, with jitter applied, and how long it is then stale. `random` is
    /// uniform from 0 to 1.
    pub(crate) fn durations(&self, is_missing: bool, random: f64) -> (Duration, Duration) {
        let (fresh, stale) =
            if is_missing { (self.missing, Duration::ZERO) } else { (self.fresh, self.stale) };
        (fresh.min(TTL_MAX).mul_f64(1.0 - JITTER_FRACTION * random), stale.min(TTL_MAX))
    }

    /// Whether a reader should refresh the value. A stale value is always refreshed. Before that,
    /// the probability is exp(−remaining / (0.1 · fresh)) (probabilistic early expiration): one
    /// reader of a hot key refreshes it just before it expires, so no caller waits for it.
    pub(crate) fn should_refresh(&self, remaining: Duration, random: impl FnOnce() -> f64) -> bool {
        let fraction = remaining.as_secs_f64() / self.fresh.as_secs_f64().max(f64::MIN_POSITIVE);
        remaining.is_zero()
            || fraction < EARLY_REFRESH_FRACTION && random() < (-fraction / 0.1).exp()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn jitter_shortens_ttls_by_up_to_a_tenth() {
        let ttl = Ttl::minutes(1).stale(MINUTE).missing(Duration::from_secs(10));
        assert_eq!(ttl.durations(false, 0.0), (MINUTE, MINUTE));
        assert_eq!(ttl.durations(false, 1.0), (Duration::from_secs(54), MINUTE));
        assert_eq!(Ttl::from(Duration::MAX).durations(false, 0.0).0, TTL_MAX);
        assert_eq!(ttl.durations(true, 0.5), (Duration::from_millis(9500), Duration::ZERO));
    }

    #[test]
    fn early_refresh_gets_likelier_towards_expiry() {
        let ttl = Ttl::from(MINUTE);
        let due = |remaining: u64, random: f64| {
            ttl.should_refresh(Duration::from_secs(remaining), || random)
        };
        assert!(due(0, 0.999), "stale");
        // exp(−1) = 0.368 with a tenth of the TTL left, exp(−4) = 0.018 with four tenths.
        assert!(due(6, 0.36) && !due(6, 0.37));
        assert!(due(24, 0.018) && !due(24, 0.019));
        assert!(!due(30, 0.0), "too early to refresh");
        assert!(Ttl::seconds(0).should_refresh(Duration::ZERO, || 0.5));
    }
}
