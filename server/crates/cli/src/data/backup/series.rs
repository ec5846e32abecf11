//! The backups of a series, which are named after their time in UTC, and which of them `--keep` deletes.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

/// ISO 8601 without colons, which some file systems forbid.
const NAME_FORMAT: &str = "%Y-%m-%dT%H-%M-%SZ";
/// A name that is further ahead comes from a wrong clock.
const CLOCK_SKEW_MS_MAX: i64 = 60_000;
/// Data that shrinks by more than this factor has probably been lost, by a flush or a restart without persistence.
pub(super) const SHRINKAGE_MAX: u64 = 10;

/// A subdirectory of a series.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Member {
    time: Timestamp,
    pub(super) name: String,
    pub(super) state: State,
    /// Of the backup's file.
    pub(super) len: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    /// It has no backup: its run was interrupted, or is still writing.
    Unfinished,
    /// Its run has failed, but has left a backup that is fuzzy or unverified.
    Failed,
    Good,
}

impl Member {
    /// `None` unless it has exactly the name that a backup would get.
    pub(super) fn parse(name: &str, len: Option<u64>, has_failed: bool) -> Option<Self> {
        let time = Offset::UTC.to_timestamp(DateTime::strptime(NAME_FORMAT, name).ok()?).ok()?;
        let (state, len) = match len {
            None => (State::Unfinished, 0),
            Some(len) if has_failed => (State::Failed, len),
            Some(len) => (State::Good, len),
        };
        (name_of(time) == name).then(|| Self { time, name: name.into(), state, len })
    }
}

/// The members of a series, newest first.
pub(super) struct Series(Vec<Member>);

/// What becomes of the members that are beyond `--keep`.
#[derive(Default)]
pub(super) struct Retention<'a> {
    pub(super) expired: Vec<&'a Member>,
    /// They stay, because they have far more data than all later backups.
    pub(super) spared: Vec<&'a Member>,
}

impl Series {
    pub(super) fn new(mut members: Vec<Member>) -> Self {
        members.sort_unstable_by(|one, other| other.cmp(one));
        Self(members)
    }

    /// The backup that stands for the series: the newest good one, or else the newest of a failed run.
    pub(super) fn current(&self) -> Option<&Member> {
        self.with(State::Good).chain(self.with(State::Failed)).next()
    }

    /// The newest backup of a failed run, if it is newer than all good ones.
    pub(super) fn passed_over(&self) -> Option<&Member> {
        self.with(State::Failed).next().filter(|it| Some(*it) > self.current())
    }

    /// The newest good backup that has far more data than the current one.
    pub(super) fn before_loss(&self, sizes: Sizes<'_>) -> Option<&Member> {
        let bytes = sizes(self.current()?)?;
        self.with(State::Good).skip(1).find(|it| dwarfs(it, bytes, sizes))
    }

    /// The age of the newest good backup. It is unknown if its name is in the future.
    pub(super) fn age_ms(&self, now: Timestamp) -> Option<u64> {
        let age_ms = now.as_millisecond() - self.with(State::Good).next()?.time.as_millisecond();
        (age_ms >= -CLOCK_SKEW_MS_MAX).then_some(age_ms.max(0).cast_unsigned())
    }

    /// The newest member, if a wrong clock has named it.
    pub(super) fn in_future(&self, now: Timestamp) -> Option<&Member> {
        let is_ahead =
            |it: &&Member| it.time.as_millisecond() - now.as_millisecond() > CLOCK_SKEW_MS_MAX;
        self.0.first().filter(is_ahead)
    }

    /// The name for a new backup. It sorts last even if the clock was set back, so retention never deletes it first.
    pub(super) fn next_name(&self, now: Timestamp) -> String {
        let after_last =
            self.0.first().map(|last| Timestamp::from_second(last.time.as_second() + 1));
        name_of(after_last.and_then(Result::ok).map_or(now, |time| time.max(now)))
    }

    /// Applies `--keep` for the run that has stored the member `own`.
    ///
    /// A backup is replaced only by later ones that are at least as good, so a failed run never deletes a good backup.
    /// Members after `own` are ignored: their runs may not have verified them yet.
    pub(super) fn retention(&self, own: &str, keep: usize, sizes: Sizes<'_>) -> Retention<'_> {
        let (mut retention, mut staying) = (Retention::default(), Vec::<&Member>::new());
        let mut members = self.0.iter().skip_while(|it| it.name != own).peekable();
        let Some(own_state) = members.peek().map(|it| it.state) else { return retention };
        for member in members.filter(|it| it.state <= own_state) {
            let count = |state| staying.iter().filter(|it| it.state == state).count();
            let is_replaced = match member.state {
                State::Good | State::Unfinished => count(State::Good) >= keep,
                State::Failed => count(State::Good) > 0 || count(State::Failed) >= keep,
            };
            if is_replaced {
                let mut later = staying.iter().filter(|it| it.state >= member.state);
                if !later.all(|it| dwarfs(member, sizes(it).unwrap_or(it.len), sizes)) {
                    retention.expired.push(member);
                    continue;
                }
                retention.spared.push(member);
            }
            staying.push(member);
        }
        retention
    }

    fn with(&self, state: State) -> impl Iterator<Item = &Member> {
        self.0.iter().filter(move |it| it.state == state)
    }
}

/// Returns how many bytes of a member's backup are keys. `None` if it cannot be read, as in an archive tier.
pub(super) type Sizes<'a> = &'a dyn Fn(&Member) -> Option<u64>;

/// Whether a member has far more than this many bytes of keys. Its length mostly decides that without a read.
fn dwarfs(member: &Member, bytes: u64, sizes: Sizes<'_>) -> bool {
    let limit = bytes.saturating_mul(SHRINKAGE_MAX);
    member.len > limit && sizes(member).is_none_or(|own| own > limit)
}

fn name_of(time: Timestamp) -> String {
    time.strftime(NAME_FORMAT).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER_LEN: u64 = 5_000;
    const SIZES: Sizes<'_> = &|member| Some(member.len - HEADER_LEN);

    /// One word a day: the bytes of keys, with `!` if the run has failed; or `-` if it is unfinished.
    fn series(days: &str) -> Series {
        let member = |(day, word): (usize, &str)| {
            let bytes = word.trim_end_matches('!').parse::<u64>().ok();
            Member::parse(&name(day), bytes.map(|it| it + HEADER_LEN), word.ends_with('!'))
        };
        Series::new(days.split(' ').enumerate().filter_map(member).collect())
    }

    fn name(day: usize) -> String {
        format!("2027-03-{:02}T03-00-00Z", day + 1)
    }

    /// The days that remain after the run of day `own`.
    fn remaining(days: &str, own: usize, keep: usize, sizes: Sizes<'_>) -> String {
        let series = series(days);
        let expired = series.retention(&name(own), keep, sizes).expired;
        let stays = |(day, _): &(usize, &str)| expired.iter().all(|it| it.name != name(*day));
        days.split(' ').enumerate().filter(stays).map(|it| it.1).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_last_good_backup_stays() {
        for (days, keep, expected) in [
            ("51 52 - 54", 2, "52 - 54"),
            ("51 52 - 54", 1, "54"),
            ("51 52 - 54", 9, "51 52 - 54"),
            // Failed runs replace only each other, and a good one replaces them all.
            ("50 51 52! 53! 54!", 1, "50 51 54!"),
            ("50 51 52! 53! 54!", 2, "50 51 53! 54!"),
            ("50 51 52! 53! 54", 2, "51 54"),
            // The data is lost, and returns.
            ("900 901 0 0 0", 2, "901 0 0"),
            ("901 0 90", 1, "901 90"),
            ("901 90 91", 1, "91"),
            ("0 0 0", 1, "0"),
            // It is lost twice, or around a failed run.
            ("901 20 0", 1, "901 20 0"),
            ("901! 0!", 1, "901! 0!"),
            ("900 901! 0", 1, "900 901! 0"),
        ] {
            let own = days.split(' ').count() - 1;
            assert_eq!(remaining(days, own, keep, SIZES), expected, "{days}, --keep {keep}");
        }
        assert_eq!(remaining("50 51 52", 1, 1, SIZES), "51 52", "a later run is still verifying");
        assert_eq!(remaining("50 51", 7, 1, SIZES), "50 51", "another run has deleted this one's");
        let archived: Sizes<'_> = &|it| SIZES(it).filter(|_| it.name == name(2));
        assert_eq!(remaining("900 901 902", 2, 2, archived), "901 902");
        assert_eq!(remaining("900 901 0", 2, 1, archived), "901 0");
    }

    #[test]
    fn the_newest_good_backup_stands_for_the_series() {
        let named = |member: Option<&Member>| member.map(|it| it.name.clone());
        let mixed = series("900 901 0 0 7! -");
        assert_eq!(named(mixed.current()), Some(name(3)));
        assert_eq!(named(mixed.passed_over()), Some(name(4)));
        assert_eq!(named(mixed.before_loss(SIZES)), Some(name(1)));
        assert_eq!(mixed.age_ms(mixed.0[0].time), Some(2 * 86_400_000));
        let failed = series("5! 6!");
        assert_eq!((named(failed.current()), failed.passed_over()), (Some(name(1)), None));
    }

    #[test]
    fn a_new_backup_sorts_last_and_other_names_are_no_members() {
        assert_eq!(series("5 -").next_name(Timestamp::UNIX_EPOCH), "2027-03-02T03-00-01Z");
        for foreign in
            ["monday", "2027-3-01T03-00-00Z", "2027-03-01T03-00-00Z.old", "2027-13-01T03-00-00Z"]
        {
            assert_eq!(Member::parse(foreign, Some(1), false), None, "{foreign}");
        }
    }
}
