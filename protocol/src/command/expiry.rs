//! Expiry options, as given in requests.

/// How a command changes a key's TTL. The numbers are not validated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// No option: SET clears the TTL, GETEX keeps it.
    #[default]
    None,
    /// `KEEPTTL`
    Keep,
    /// `PERSIST`, or SET's `NOTTL` (Velodrome extension), which also overrides the default TTL.
    Persist,
    /// Seconds from now.
    Ex(i64),
    /// Milliseconds from now.
    Px(i64),
    /// Unix time in seconds.
    ExAt(i64),
    /// Unix time in milliseconds.
    PxAt(i64),
}

/// The options that take a number, by keyword.
pub(super) const TIMED_OPTIONS: [(&str, TimedOption); 4] =
    [("EX", Expiry::Ex), ("PX", Expiry::Px), ("EXAT", Expiry::ExAt), ("PXAT", Expiry::PxAt)];
pub(super) type TimedOption = fn(i64) -> Expiry;

impl Expiry {
    /// The expiry time in Unix milliseconds, if the option sets one. It may be in the past, or
    /// negative. `wall_ms` is the current time.
    ///
    /// # Errors
    /// If it overflows an `i64`. Reply with `CommandError::InvalidExpire`.
    pub fn expires_at_ms(self, wall_ms: u64) -> Result<Option<i64>, ExpiryOverflow> {
        let now_ms = i64::try_from(wall_ms).map_err(|_| ExpiryOverflow)?;
        let expires_at_ms = match self {
            Self::None | Self::Keep | Self::Persist => return Ok(None),
            Self::Ex(s) => s.checked_mul(1000).and_then(|ms| ms.checked_add(now_ms)),
            Self::Px(ms) => ms.checked_add(now_ms),
            Self::ExAt(s) => s.checked_mul(1000),
            Self::PxAt(ms) => Some(ms),
        };
        expires_at_ms.map(Some).ok_or(ExpiryOverflow)
    }

    /// The equivalent SET option and its argument.
    #[must_use]
    pub fn to_set_option(self) -> (&'static str, Option<i64>) {
        match self {
            Self::None => ("", None),
            Self::Keep => ("KEEPTTL", None),
            Self::Persist => ("NOTTL", None),
            Self::Ex(s) => ("EX", Some(s)),
            Self::Px(ms) => ("PX", Some(ms)),
            Self::ExAt(s) => ("EXAT", Some(s)),
            Self::PxAt(ms) => ("PXAT", Some(ms)),
        }
    }

    /// Whether the option's argument, if any, is positive.
    #[must_use]
    pub fn is_positive(self) -> bool {
        self.raw().is_none_or(|(number, _)| number > 0)
    }

    /// The option's argument, if any, and whether it is in seconds.
    pub(super) fn raw(self) -> Option<(i64, bool)> {
        match self {
            Self::None | Self::Keep | Self::Persist => None,
            Self::Ex(s) | Self::ExAt(s) => Some((s, true)),
            Self::Px(ms) | Self::PxAt(ms) => Some((ms, false)),
        }
    }
}

/// The expiry time overflows an `i64`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpiryOverflow;

/// The condition of the `EXPIRE` family. A key without a TTL counts as having an infinite one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExpireCondition {
    /// No condition.
    #[default]
    Always,
    /// If the key has no TTL.
    Nx,
    /// If the key has a TTL.
    Xx,
    /// If the new expiry time is later.
    Gt,
    /// If the new expiry time is earlier.
    Lt,
    /// If the key has a TTL and the new expiry time is later.
    XxGt,
    /// If the key has a TTL and the new expiry time is earlier.
    XxLt,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_times_and_overflow() {
        let cases = [
            (Expiry::None, Ok(None)),
            (Expiry::Keep, Ok(None)),
            (Expiry::Ex(2), Ok(Some(3000))),
            (Expiry::Px(-5), Ok(Some(995))),
            (Expiry::ExAt(-7), Ok(Some(-7000))),
            (Expiry::PxAt(8), Ok(Some(8))),
            (Expiry::Ex(i64::MAX / 1000), Err(ExpiryOverflow)),
            (Expiry::Px(i64::MAX - 999), Err(ExpiryOverflow)),
            (Expiry::Px(i64::MAX - 1000), Ok(Some(i64::MAX))),
            (Expiry::ExAt(i64::MIN / 1000 - 1), Err(ExpiryOverflow)),
        ];
        for (expiry, want) in cases {
            assert_eq!(expiry.expires_at_ms(1000), want, "{expiry:?}");
        }
    }
}
