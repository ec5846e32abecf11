//! Which events of keys subscribers are told, in the letters of Redis.

/// A set of letters of `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventClasses(u16);

/// The classes that `A` stands for, two more, and the channels `K` and `E`, as Redis orders them.
const LETTERS: [char; 14] = ['g', '$', 'l', 's', 'h', 'z', 'x', 'e', 't', 'd', 'n', 'K', 'E', 'm'];
const ALL: u16 = (1 << 10) - 1;
const CHANNELS: u16 = 0b11 << 11;

impl EventClasses {
    /// Reads letters such as `KEA`.
    pub fn parse(text: &str) -> Result<Self, String> {
        text.chars().try_fold(Self::default(), |Self(set), letter| match (letter, bit(letter)) {
            ('A', _) => Ok(Self(set | ALL)),
            (_, 0) => Err("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".into()),
            (_, bit) => Ok(Self(set | bit)),
        })
    }

    /// The letters as Redis shows them.
    pub fn show(self) -> String {
        let all = self.0 & ALL == ALL;
        let hidden = if all { ALL | bit('n') } else { 0 };
        let shown = LETTERS.into_iter().filter(|letter| self.0 & !hidden & bit(*letter) != 0);
        all.then_some('A').into_iter().chain(shown).collect()
    }

    /// Whether this letter is set.
    pub fn has(self, letter: char) -> bool {
        self.0 & bit(letter) != 0
    }

    /// Whether any channel is used.
    #[inline]
    pub fn are_told(self) -> bool {
        self.0 & CHANNELS != 0
    }
}

/// The bit of a letter; 0 if there is none.
fn bit(letter: char) -> u16 {
    LETTERS.iter().position(|other| *other == letter).map_or(0, |at| 1 << at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_are_shown_as_redis_shows_them() {
        for (text, shown) in [
            ("", ""),
            ("KEA", "AKE"),
            ("Kg$", "g$K"),
            ("KEg$lshzxetdmn", "AKEm"),
            ("EKnm", "nKEm"),
            ("An", "A"),
            ("gx$lshzet", "g$lshzxet"),
        ] {
            let classes = EventClasses::parse(text).expect(text);
            assert_eq!(classes.show(), shown, "{text}");
            assert_eq!(classes.are_told(), text.contains(['K', 'E']), "{text}");
        }
        assert!(EventClasses::parse("KEA m").is_err());
    }
}
