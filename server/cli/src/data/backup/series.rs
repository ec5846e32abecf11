//! The backups of a series, which are named after their time in UTC.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

/// ISO 8601 without colons, which some file systems forbid.
const NAME_FORMAT: &str = "%Y-%m-%dT%H-%M-%SZ";
/// A name that is further ahead comes from a wrong clock.
const CLOCK_SKEW_MS_MAX: i64 = 60_000;

/// A subdirectory of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Member {
    time: Timestamp,
    is_complete: bool,
}

impl Member {
    /// `None` unless it has exactly the name that a backup would get.
    pub(super) fn parse(name: &str, is_complete: bool) -> Option<Self> {
        let time = Offset::UTC.to_timestamp(DateTime::strptime(NAME_FORMAT, name).ok()?).ok()?;
        (name_of(time) == name).then_some(Self { time, is_complete })
    }
}

/// The members of a series, oldest first.
pub(super) struct Series(Vec<Member>);

impl Series {
    pub(super) fn new(mut members: Vec<Member>) -> Self {
        members.sort_unstable();
        Self(members)
    }

    /// The name of the newest complete backup.
    pub(super) fn newest(&self) -> Option<String> {
        self.complete().next().map(name_of)
    }

    /// The age of the newest complete backup. It is unknown if its name is in the future.
    pub(super) fn age_ms(&self, now: Timestamp) -> Option<u64> {
        let age_ms = now.as_millisecond() - self.complete().next()?.as_millisecond();
        (age_ms >= -CLOCK_SKEW_MS_MAX).then_some(age_ms.max(0).cast_unsigned())
    }

    /// The name for a new backup. It sorts last even if the clock was set back, so retention never deletes it first.
    pub(super) fn next_name(&self, now: Timestamp) -> String {
        let after_last =
            self.0.last().map(|last| Timestamp::from_second(last.time.as_second() + 1));
        name_of(after_last.and_then(Result::ok).map_or(now, |time| time.max(now)))
    }

    /// The names of all members that are older than the newest `keep` complete ones.
    pub(super) fn expired(&self, keep: usize) -> Vec<String> {
        let Some(oldest_kept) = self.complete().take(keep).last() else { return Vec::new() };
        self.0.iter().filter(|it| it.time < oldest_kept).map(|it| name_of(it.time)).collect()
    }

    /// Newest first.
    fn complete(&self) -> impl Iterator<Item = Timestamp> {
        self.0.iter().rev().filter(|it| it.is_complete).map(|it| it.time)
    }
}

fn name_of(time: Timestamp) -> String {
    time.strftime(NAME_FORMAT).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_backups_count_and_a_new_one_sorts_last() {
        for foreign in
            ["monday", "2027-3-01T03-00-00Z", "2027-03-01T03-00-00Z.old", "2027-13-01T03-00-00Z"]
        {
            assert_eq!(Member::parse(foreign, true), None, "{foreign}");
        }
        let name = |day: u8| format!("2027-03-0{day}T03-00-00Z");
        let days = [(5, false), (4, true), (3, false), (2, true), (1, true)];
        let members =
            days.map(|(day, is_complete)| Member::parse(&name(day), is_complete).unwrap());
        let series = Series::new(members.to_vec());
        assert_eq!(series.newest(), Some(name(4)));
        assert_eq!(series.expired(2), [name(1)]);
        assert_eq!(series.expired(1), [1, 2, 3].map(name));
        assert!(series.expired(9).is_empty());
        assert_eq!(series.next_name(Timestamp::UNIX_EPOCH), "2027-03-05T03-00-01Z");
        assert_eq!(series.age_ms(members[0].time), Some(86_400_000));
    }
}
