//! The ACL file: one `user NAME RULES` line for each user, as ACL LIST shows them.
//!
//! Its errors reach the server log and the service manager's, so they never quote a password.

use std::collections::HashSet;
use std::path::Path;

use crate::selector::Selector;
use crate::user::{User, is_word};

/// A user's line.
pub(crate) struct Definition {
    pub(crate) user: User,
    /// Whether several `db=` rules were joined into one list.
    joins_databases: bool,
}

/// Reads an ACL file, and returns its text once it is known to be valid.
///
/// # Errors
/// Names the file, and the line that is invalid.
pub fn read(path: &Path) -> Result<String, String> {
    let file = path.display();
    let bytes = std::fs::read(path).map_err(|error| format!("{file}: {error}"))?;
    let text = String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        format!("{file}: line {line}: invalid UTF-8: save the file in that encoding")
    })?;
    let definitions =
        parse(&text, &Selector::default()).map_err(|error| format!("{file}: {error}"))?;
    for Definition { user, .. } in definitions.iter().filter(|it| it.joins_databases) {
        tracing::warn!(
            user = &*user.name,
            "{file}: a user has several db= rules, and gets the databases of all: write one list"
        );
    }
    Ok(text)
}

/// The users that the text of an ACL file defines.
///
/// # Errors
/// Names the line that is invalid.
pub(crate) fn parse(text: &str, initial: &Selector) -> Result<Vec<Definition>, String> {
    let (mut definitions, mut seen) = (Vec::new(), HashSet::new());
    for (index, line) in text.lines().enumerate() {
        // Concatenated files have a byte-order mark each.
        let words: Vec<&str> = line.trim_start_matches('\u{feff}').split_whitespace().collect();
        let definition = match words[..] {
            [] => continue,
            [first, ..] if first.starts_with('#') => continue,
            ["user", name, ..] if !seen.insert(name) => {
                Err(format!("user '{name}' is defined twice: remove one of the lines"))
            }
            ["user", name, ref rules @ ..] if is_word(name) => {
                Definition::parse(name, rules, initial)
            }
            _ => Err("expected `user NAME RULES`, as ACL LIST shows it".to_owned()),
        };
        definitions.push(definition.map_err(|error| format!("line {}: {error}", index + 1))?);
    }
    Ok(definitions)
}

impl Definition {
    fn parse(name: &str, rules: &[&str], initial: &Selector) -> Result<Self, String> {
        let (mut user, joined) = (User::with(name, initial), join_databases(rules));
        let applied = user.try_rules(joined.iter().map(String::as_str), initial);
        applied.map_err(|invalid| {
            // The word after a password may be the rest of one that has a space.
            let follows_password = rules[..invalid.at].last().is_some_and(|it| it.starts_with('>'));
            match invalid.names_unknown_command() && !follows_password {
                true => invalid.to_string(),
                false => invalid.redacted(),
            }
        })?;
        user.check_size()?;
        Ok(Self { user, joins_databases: joined != rules })
    }
}

/// Rewrites `db=0 db=3` as `db=0 db=0,3`. In ACL SETUSER each list replaces the one before, but a
/// line that names a database grants it, unless a later rule resets the databases.
fn join_databases(rules: &[&str]) -> Vec<String> {
    // The databases so far outside parentheses, and those of an open selector.
    let (mut own, mut selector) = (String::new(), None);
    let rewrite = |word: &&str| {
        if word.starts_with('(') {
            selector = Some(String::new());
        }
        let is_last = selector.is_some() && word.ends_with(')');
        let list = selector.as_mut().unwrap_or(&mut own);
        let (rule, mut word) = (word.trim_matches(['(', ')']), (*word).to_owned());
        match &*rule.to_ascii_lowercase() {
            "alldbs" | "resetdbs" | "reset" => list.clear(),
            lower if lower.starts_with("db=") => {
                word = word.replacen('=', &format!("={list}"), 1);
                list.extend([&lower[3..], ","]);
            }
            _ => {}
        }
        selector.take_if(|_| is_last);
        word
    };
    rules.iter().map(rewrite).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_grants_every_database_that_it_names() {
        for (rules, expected) in [
            ("db=0 +get DB=3,1", "resetchannels db=0,1,3 -@all +get"),
            ("db=0 resetdbs db=3", "resetchannels db=3 -@all"),
            ("db=0 alldbs db=3", "resetchannels db=3 -@all"),
            ("db=0 (db=1 db=2) db=3", "resetchannels db=0,3 -@all (resetchannels db=1,2 -@all)"),
            (
                "(db=1) (db=2)",
                "resetchannels -@all (resetchannels db=1 -@all) (resetchannels db=2 -@all)",
            ),
        ] {
            assert_eq!(
                parse(&format!("user ann {rules}"), &Selector::default()).unwrap()[0]
                    .user
                    .permissions(),
                expected
            );
        }
    }

    #[test]
    fn errors_name_the_file_and_the_line_but_no_password() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("users.acl");
        for (line, part) in [
            (&b"user ann on violet"[..], "rule 2 of this user"),
            (b"user ann on >pale violet", "rule 3 of this user"),
            (b"user ann on >pale -violet", "rule 3 of this user"),
            (b"user ann on <violet", "does not exist"),
            (b"user ann on #violet", "64 characters"),
            (b"user ann on (~* >violet)", "Syntax error"),
            (b"user ann on >pale (violet", "Unmatched parenthesis"),
            (b"user ann on >violet\xe9", "invalid UTF-8"),
            (b"requirepass violet", "expected `user NAME RULES`"),
            (b"user ann >violet +zcrad", "Did you mean +zcard?"),
            (b"user ann >violet ~* +nope", "'+nope'"),
            (b"user bob >violet", "user 'bob' is defined twice"),
        ] {
            std::fs::write(&path, [b"\xef\xbb\xbfuser bob on\r\n", line].concat()).unwrap();
            let error = read(&path).unwrap_err();
            assert!(error.starts_with(&format!("{}: line 2: ", path.display())), "{error}");
            assert!(error.contains(part) && !error.contains("violet"), "{error}");
        }
    }
}
