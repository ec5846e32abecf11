//! Replication logs.

use crate::group::{GROUP_COUNT, GroupId};
use crate::number::id;

id! {
    /// A replication log: either one group's own, which has the group's number, or the shared log.
    LogId
}

impl LogId {
    /// The replication log that all groups of a sole primary share.
    pub const SHARED: Self = Self::from_index(GROUP_COUNT);

    /// The log with a number from outside, if there is one.
    #[inline]
    #[must_use]
    pub fn checked(number: u16) -> Option<Self> {
        Some(Self(number)).filter(|log| *log <= Self::SHARED)
    }

    /// The group whose own log it is; `None` for the shared log.
    #[inline]
    #[must_use]
    pub fn group(self) -> Option<GroupId> {
        Some(GroupId::new(self.0)).filter(|group| group.is_valid())
    }
}

impl GroupId {
    /// The replication log that it has while it shares none.
    #[inline(always)]
    #[must_use]
    pub const fn own_log(self) -> LogId {
        LogId(self.number())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shared_log_follows_the_logs_of_all_groups() {
        assert!(GroupId::all().all(|group| group.own_log().group() == Some(group)));
        assert_eq!(LogId::SHARED.group(), None);
        assert_eq!([512, 513].map(LogId::checked), [Some(LogId::SHARED), None]);
    }
}
