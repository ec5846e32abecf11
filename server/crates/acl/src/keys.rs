//! API keys (randomly generated passwords) and their roles.

use clap::ValueEnum;
use serde::Serialize;
use utoipa::ToSchema;

use super::user::User;

/// The prefix of API keys, which makes leaked keys recognisable.
const KEY_PREFIX: &str = "vk_";
/// A write of each type. Whoever may run one has the role `write`.
const WRITES: [&str; 7] = ["set", "hset", "rpush", "sadd", "zadd", "xadd", "json.set"];
/// Hexadecimal digits for 256 random bits.
pub const SECRET_DIGITS: usize = 64;

/// Predefined permission sets. Each role includes the permissions of the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Reads keys.
    Read,
    /// Reads and writes keys.
    Write,
    /// Has all permissions.
    Admin,
}

/// The read-only commands of the `@dangerous` category.
const READ_ONLY_ADMIN_RULES: &str = "+info +role +lastsave +gauges +keytree +hotkeys +bigkeys +queues +memory|map +client|list \
                     +slowlog|get +slowlog|len +latency -latency|reset";

impl Role {
    /// The role's rules, in ACL SETUSER syntax.
    pub fn rules(self) -> String {
        match self {
            Role::Read => {
                format!("%R~* +@all -@write -@scripting -@dangerous {READ_ONLY_ADMIN_RULES}")
            }
            Role::Write => format!("~* &* +@all -@dangerous {READ_ONLY_ADMIN_RULES}"),
            Role::Admin => "~* &* +@all".to_owned(),
        }
    }

    /// The role closest to a user's permissions.
    pub fn of(user: &User) -> Role {
        match user {
            user if user.is_unrestricted() => Role::Admin,
            user if WRITES.iter().any(|command| user.may_run(command)) => Role::Write,
            _ => Role::Read,
        }
    }
}

/// Generates a cryptographically random hexadecimal string.
pub fn new_secret(digits: usize) -> Result<String, String> {
    let mut random = vec![0; digits.div_ceil(2)];
    getrandom::fill(&mut random)
        .map_err(|error| format!("cannot get random bytes from the operating system: {error}"))?;
    let mut secret = hex::encode(random);
    secret.truncate(digits);
    Ok(secret)
}

/// Generates an API key.
pub fn new_key() -> Result<String, String> {
    Ok(format!("{KEY_PREFIX}{}", new_secret(SECRET_DIGITS)?))
}

/// Whether this has the format of an API key. A chosen password with the same prefix does not.
pub fn is_key(credential: &str) -> bool {
    credential.strip_prefix(KEY_PREFIX).is_some_and(|digits| digits.len() == SECRET_DIGITS)
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::command::flags::WRITE;

    use super::*;
    use crate::user::every_command;

    #[test]
    fn each_role_includes_the_permissions_of_the_previous_one() {
        let [read, write, admin] = Role::value_variants() else { panic!("three roles") };
        let [read, write, admin] =
            [read, write, admin].map(|role| User::parse("ann", &role.rules()).unwrap());
        for spec in every_command() {
            let allowed = [&read, &write, &admin].map(|user| user.may_call(spec));
            assert!(allowed.is_sorted() && allowed[2], "{}", spec.full_name);
            assert!(!allowed[0] || !spec.flags.contains(WRITE), "{}", spec.full_name);
        }
        for command in ["flushall", "mcflush", "config|get", "acl|list", "client|kill", "shutdown"]
        {
            assert!(!write.may_run(command), "{command}");
        }
        assert_eq!([&read, &write, &admin].map(Role::of), [Role::Read, Role::Write, Role::Admin]);
    }
}
