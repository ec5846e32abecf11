//! API keys: passwords that nobody can guess, and the rights that come with them.

use clap::ValueEnum;
use serde::Serialize;
use utoipa::ToSchema;

use super::user::{User, to_hex};

/// What keys begin with, so that they are recognised where they do not belong.
const KEY_PREFIX: &str = "vk_";
/// Digits of 256 random bits.
pub const SECRET_DIGITS: usize = 64;

/// Rights that most users fall into. Each role may do what those before it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Reads keys.
    Read,
    /// Writes them as well.
    Write,
    /// May do everything.
    Admin,
}

/// The commands among the dangerous ones that only look.
const LOOKS: &str = "+info +role +lastsave +gauges +keytree +hotkeys +bigkeys +memory|map +client|list \
                     +slowlog|get +slowlog|len +latency -latency|reset";

impl Role {
    /// As ACL SETUSER takes them.
    pub fn rules(self) -> String {
        match self {
            Role::Read => format!("%R~* +@all -@write -@scripting -@dangerous {LOOKS}"),
            Role::Write => format!("~* &* +@all -@dangerous {LOOKS}"),
            Role::Admin => "~* &* +@all".to_owned(),
        }
    }

    /// The role that comes closest to what a user may do.
    pub fn of(user: &User) -> Role {
        match user {
            user if user.may_everything() => Role::Admin,
            user if user.may_run("set") => Role::Write,
            _ => Role::Read,
        }
    }
}

/// Makes what nobody can guess: hexadecimal digits.
pub fn new_secret(digits: usize) -> Result<String, String> {
    let mut random = vec![0; digits.div_ceil(2)];
    getrandom::fill(&mut random).map_err(|error| format!("no random numbers: {error}"))?;
    let mut secret = to_hex(&random);
    secret.truncate(digits);
    Ok(secret)
}

/// Makes a key for a program.
pub fn new_key() -> Result<String, String> {
    Ok(format!("{KEY_PREFIX}{}", new_secret(SECRET_DIGITS)?))
}

/// Whether this looks like a key. Passwords that people choose do not, whatever they begin with.
pub fn is_key(sent: &str) -> bool {
    sent.strip_prefix(KEY_PREFIX).is_some_and(|digits| digits.len() == SECRET_DIGITS)
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::command::flags::WRITE;

    use super::*;
    use crate::user::every_command;

    #[test]
    fn each_role_may_do_more_than_the_one_before() {
        let [read, write, admin] = Role::value_variants() else { panic!("three roles") };
        let [read, write, admin] =
            [read, write, admin].map(|role| User::parse("ann", &role.rules()).unwrap());
        for spec in every_command() {
            let may = [&read, &write, &admin].map(|user| user.may_call(spec));
            assert!(may.is_sorted() && may[2], "{}", spec.full_name);
            assert!(!may[0] || !spec.flags.contains(WRITE), "{}", spec.full_name);
        }
        for command in ["flushall", "mcflush", "config|get", "acl|list", "client|kill", "shutdown"]
        {
            assert!(!write.may_run(command), "{command}");
        }
        assert_eq!([&read, &write, &admin].map(Role::of), [Role::Read, Role::Write, Role::Admin]);
    }
}
