//! The event classes of keyspace notifications, in Redis's notation.

/// A set of `notify-keyspace-events` classes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventClasses(u16);

/// In Redis's order: the ten classes that `A` stands for, `n`, `o` and `c`, the channels `K` and `E`,
/// and `m`.
const LETTERS: [char; 16] =
    ['g', '$', 'l', 's', 'h', 'z', 'x', 'e', 't', 'd', 'n', 'o', 'c', 'K', 'E', 'm'];
const ALL: u16 = (1 << 10) - 1;
/// The classes `x` and `e`.
const REMOVALS: u16 = 0b11 << 6;
const CHANNELS: u16 = 0b11 << 13;

impl EventClasses {
    /// Parses classes such as `KEA`.
    pub fn parse(text: &str) -> Result<Self, String> {
        text.chars().try_fold(Self::default(), |Self(set), letter| match (letter, bit(letter)) {
            ('A', _) => Ok(Self(set | ALL)),
            (_, 0) => Err("Invalid event class character. Use 'Ag$lshzxeKEtmdnoc'.".into()),
            (_, bit) => Ok(Self(set | bit)),
        })
    }

    /// Formats the classes in the order of Redis's CONFIG GET.
    pub fn show(self) -> String {
        let all = self.0 & ALL == ALL;
        // Redis also omits `n`, `o` and `c` after `A`, so that they are lost when this is parsed again.
        let hidden = if all { ALL } else { 0 };
        let shown = LETTERS.into_iter().filter(|letter| self.0 & !hidden & bit(*letter) != 0);
        all.then_some('A').into_iter().chain(shown).collect()
    }

    /// Whether this letter is set.
    pub fn has(self, letter: char) -> bool {
        self.0 & bit(letter) != 0
    }

    /// Whether notifications are published at all, which requires `K` or `E`.
    #[inline]
    pub fn is_enabled(self) -> bool {
        self.0 & CHANNELS != 0
    }

    /// Whether any notification is named after a command, unlike those of expiry and eviction.
    #[inline]
    pub fn concerns_commands(self) -> bool {
        self.0 & !(CHANNELS | REMOVALS) != 0 && self.is_enabled()
    }
}

/// The bit of a letter; 0 if the letter is unknown.
fn bit(letter: char) -> u16 {
    LETTERS.iter().position(|other| *other == letter).map_or(0, |index| 1 << index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_formatted_as_in_redis() {
        for (text, shown) in [
            ("", ""),
            ("KEA", "AKE"),
            ("Kg$", "g$K"),
            ("KEg$lshzxetdmn", "AnKEm"),
            ("EKnm", "nKEm"),
            ("Acon", "Anoc"),
            ("gx$lshzet", "g$lshzxet"),
        ] {
            let classes = EventClasses::parse(text).expect(text);
            assert_eq!(classes.show(), shown, "{text}");
            assert_eq!(classes.is_enabled(), text.contains(['K', 'E']), "{text}");
        }
        assert!(EventClasses::parse("KEA m").is_err());
    }
}
