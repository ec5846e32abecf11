//! The schedule for automatic snapshots (`save`).

/// A snapshot is due when any rule matches. An empty list disables automatic snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SaveRules(pub Vec<SaveRule>);

/// Matches when the last snapshot is at least `seconds` old and `changes` writes have happened
/// since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SaveRule {
    /// Age of the last snapshot.
    pub seconds: u64,
    /// Number of commands that modified data.
    pub changes: u64,
}

/// Maximum number of rules.
const RULES_MAX: usize = 16;

impl SaveRules {
    /// Parses pairs of seconds and changes, such as `3600 1 300 100`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "'{text}' is invalid: expected pairs of seconds and changes, such as '3600 1 300 100'"
            )
        };
        let numbers = text.split_whitespace().map(str::parse).collect::<Result<Vec<u64>, _>>();
        let numbers = numbers.map_err(|_| invalid())?;
        let (pairs, rest) = numbers.as_chunks::<2>();
        if !rest.is_empty() || pairs.len() > RULES_MAX || numbers.contains(&0) {
            return Err(invalid());
        }
        Ok(Self(pairs.iter().map(|&[seconds, changes]| SaveRule { seconds, changes }).collect()))
    }

    /// Formats the rules in the syntax that `parse` accepts.
    pub fn show(&self) -> String {
        let rules = self.0.iter().map(|rule| format!("{} {}", rule.seconds, rule.changes));
        rules.collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_pairs() {
        for text in ["", "3600 1", "3600 1 300 100"] {
            assert_eq!(SaveRules::parse(text).unwrap().show(), text);
        }
        for text in ["1", "1 2 3", "a b", "0 1", "-1 1"] {
            assert!(SaveRules::parse(text).unwrap_err().contains("3600 1"), "{text}");
        }
    }
}
