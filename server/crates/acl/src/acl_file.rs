//! The ACL file: one `user NAME RULES` line for each user, as ACL LIST shows them.
//!
//! Its errors reach the server log and the service manager's, so they never quote a password.

use std::collections::HashSet;
use std::path::Path;

use crate::selector::Selector;
use crate::user::{User, is_word};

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
    parse(&text, &Selector::default()).map_err(|error| format!("{file}: {error}"))?;
    Ok(text)
}

/// The users that the text of an ACL file defines.
///
/// # Errors
/// Names the line that is invalid.
pub(crate) fn parse(text: &str, initial: &Selector) -> Result<Vec<User>, String> {
    let (mut users, mut seen) = (Vec::new(), HashSet::new());
    for (index, line) in text.lines().enumerate() {
        // Concatenated files have a byte-order mark each.
        let words: Vec<&str> = line.trim_start_matches('\u{feff}').split_whitespace().collect();
        let user = match words[..] {
            [] => continue,
            [first, ..] if first.starts_with('#') => continue,
            ["user", name, ..] if !seen.insert(name) => {
                Err(format!("user '{name}' is defined twice: remove one of the lines"))
            }
            ["user", name, ref rules @ ..] if is_word(name) => parse_user(name, rules, initial),
            _ => Err("expected `user NAME RULES`, as ACL LIST shows it".to_owned()),
        };
        users.push(user.map_err(|error| format!("line {}: {error}", index + 1))?);
    }
    Ok(users)
}

fn parse_user(name: &str, rules: &[&str], initial: &Selector) -> Result<User, String> {
    let mut user = User::with(name, initial);
    user.try_rules(rules.iter().copied(), initial).map_err(|invalid| {
        // The word after a password may be the rest of one that has a space.
        let follows_password = rules[..invalid.at].last().is_some_and(|it| it.starts_with('>'));
        match invalid.names_unknown_command() && !follows_password {
            true => invalid.to_string(),
            false => invalid.redacted(),
        }
    })?;
    user.check_size()?;
    Ok(user)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_list_of_databases_counts() {
        for (rules, expected) in [
            ("db=0 +get DB=3,1", "resetchannels db=1,3 -@all +get"),
            ("db=0 resetdbs db=3", "resetchannels db=3 -@all"),
            ("db=0 alldbs db=3", "resetchannels db=3 -@all"),
            ("db=0 (db=1 db=2) db=3", "resetchannels db=3 -@all (resetchannels db=2 -@all)"),
            (
                "(db=1) (db=2)",
                "resetchannels -@all (resetchannels db=1 -@all) (resetchannels db=2 -@all)",
            ),
        ] {
            assert_eq!(
                parse(&format!("user ann {rules}"), &Selector::default()).unwrap()[0].permissions(),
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
