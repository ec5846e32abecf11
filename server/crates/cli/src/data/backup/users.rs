//! How a restore changes the users. It can revive a deleted user or an old password, so each change is named.

use velodrome_monitoring::names::printable;

use crate::Failure;
use crate::connection::{Connection, strings_of};

/// A line of ACL LIST.
struct User<'a> {
    name: &'a [u8],
    rules: Vec<&'a [u8]>,
}

/// The differences between the users of a backup and the current ones.
pub(super) struct UserChanges<'a> {
    /// The users to write, each with what that changes.
    changed: Vec<(User<'a>, String)>,
    /// About the users that stay as they are.
    notes: String,
}

impl<'a> UserChanges<'a> {
    /// The user `own` is never changed: its old rules could lock the operator out, or remove the password.
    pub(super) fn find(
        connection: &mut Connection,
        backup: &'a [Vec<u8>],
        own: &str,
    ) -> Result<Self, Failure> {
        let lines = connection.call_with(&["ACL", "LIST"], strings_of)?;
        let mut current: Vec<User<'_>> = lines.iter().map(|line| User::parse(line)).collect();
        let (mut changed, mut notes) = (Vec::new(), String::new());
        let mut equal = 0;
        for user in backup.iter().map(|line| User::parse(line)) {
            let at = current.iter().position(|it| it.name == user.name);
            let Some(change) = user.change_from(at.map(|at| current.remove(at)).as_ref()) else {
                equal += 1;
                continue;
            };
            if user.name == own.as_bytes() {
                notes += &format!(
                    "The user {own}, who runs this command, differs in the backup but is not changed. \
                     The backup has: {}\n",
                    user.permissions()
                );
            } else {
                changed.push((user, change));
            }
        }
        if equal > 0 {
            notes += &format!("Users that already match the backup: {equal}.\n");
        }
        if !current.is_empty() {
            let names: Vec<String> = current.iter().map(|user| printable(user.name)).collect();
            notes += &format!("Users that are not in the backup stay: {}.\n", names.join(", "));
        }
        Ok(Self { changed, notes })
    }

    /// The number of users that change, then a line about each.
    pub(super) fn describe(&self) -> String {
        format!("{}.\n{}{}", self.changed.len(), lines(&self.changed), self.notes)
    }

    pub(super) fn apply(&self, connection: &mut Connection) -> Result<(), Failure> {
        for (at, (user, _)) in self.changed.iter().enumerate() {
            let mut request: Vec<&[u8]> = vec![b"ACL", b"SETUSER", user.name, b"reset"];
            request.extend(&user.rules);
            connection.call_with(&request, |_| Some(())).map_err(|error| {
                let (name, error) = (printable(user.name), printable(Failure::from(error).text.as_bytes()));
                format!(
                    "the keys were restored, but not the user {name}: {error}\nUsers restored: {at}.\n{}",
                    lines(&self.changed[..at]).trim_end()
                )
            })?;
        }
        Ok(())
    }
}

fn lines(changed: &[(User<'_>, String)]) -> String {
    changed.iter().map(|(user, change)| format!("  {}: {change}\n", printable(user.name))).collect()
}

impl<'a> User<'a> {
    fn parse(line: &'a [u8]) -> Self {
        let mut words = line.split(|byte| *byte == b' ').skip(1);
        Self { name: words.next().unwrap_or_default(), rules: words.collect() }
    }

    /// What changes when this replaces the current user, if anything. It shows no password hash.
    fn change_from(&self, current: Option<&User<'_>>) -> Option<String> {
        let permissions = self.permissions();
        let Some(current) = current else {
            return Some(format!(
                "does not exist now, and returns with the backup's passwords and `{permissions}`"
            ));
        };
        let mut changes = Vec::new();
        if self.passwords() != current.passwords() {
            changes.push("the backup's passwords replace the current ones".to_owned());
        }
        if permissions != current.permissions() {
            changes.push(format!("`{permissions}` replaces `{}`", current.permissions()));
        }
        (!changes.is_empty()).then(|| changes.join("; "))
    }

    fn passwords(&self) -> Vec<&'a [u8]> {
        let mut hashes: Vec<_> = self.rules.iter().copied().filter(|it| is_hash(it)).collect();
        hashes.sort_unstable();
        hashes
    }

    /// All rules except the password hashes.
    fn permissions(&self) -> String {
        let rules: Vec<_> = self.rules.iter().copied().filter(|it| !is_hash(it)).collect();
        printable(&rules.join(&b' '))
    }
}

fn is_hash(rule: &[u8]) -> bool {
    rule.starts_with(b"#")
}
