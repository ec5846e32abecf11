//! `velodrome api-key`: creates an ACL user whose password is a random API key.

use std::fs::OpenOptions;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::{Parser, ValueEnum};
use velodrome_acl::users::{Edit, Users};
use velodrome_acl::{Role, new_key};
use velodrome_protocol::resp::Value;

use crate::connection::{NodeOptions, read_password};
use crate::{Failure, usage_error};

const BACKUP_RULES: &str =
    "+export +acl|list +script|dump +function|dump +cluster|settings +ft._list +ft.info";

const AFTER_HELP: &str = "\
Nodes store only a hash of the key, so save it now: it cannot be shown again. HTTP clients send just
the key; Redis and memcached clients authenticate with NAME and the key. The user takes effect on
all nodes of a cluster immediately. ACL DELUSER NAME revokes it. With an --aclfile, ACL SAVE persists
it across restarts.

Exit codes: 0 on success, 1 if the node rejects the request or the file cannot be written, 2 if the
arguments are invalid or the node is unreachable.";

#[derive(Parser)]
#[command(
    about = "Create an ACL user for an application and print its API key",
    after_help = AFTER_HELP
)]
pub(crate) struct ApiKey {
    /// Name of the new user
    name: String,
    /// Permissions of the key
    #[arg(long, value_enum, default_value = "read")]
    role: KeyRole,
    /// ACL rules to use instead of a role, such as '~shop:* +@read'
    #[arg(long, value_name = "RULES", conflicts_with = "role", allow_hyphen_values = true)]
    rules: Option<String>,
    /// Take the key from this file instead of printing a new one, and replace the user if it exists
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    key_from: Option<PathBuf>,
    /// Append the user to this ACL file (see --aclfile) instead, for nodes that are not running yet
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    node: NodeOptions,
}

/// The levels of [`Role`], and a preset that is outside their order.
#[derive(Clone, Copy, ValueEnum)]
enum KeyRole {
    /// Read metrics, keys and values
    Read,
    /// Read and write data
    Write,
    /// Read, back up and export, which includes the users' password hashes
    Backup,
    /// Run every command
    Admin,
}

impl KeyRole {
    fn rules(self) -> String {
        match self {
            Self::Read => Role::Read.rules(),
            Self::Write => Role::Write.rules(),
            Self::Backup => format!("{} {BACKUP_RULES}", Role::Read.rules()),
            Self::Admin => Role::Admin.rules(),
        }
    }
}

pub(crate) fn run(api_key: &ApiKey) -> Result<String, Failure> {
    let ApiKey { name, role, rules, key_from, file, node } = api_key;
    let key = match key_from {
        Some(path) => read_password(path)?,
        None => new_key()?,
    };
    if key.is_empty() {
        return Err(usage_error("--key-from: the file is empty"));
    }
    let (password, permissions) =
        (format!(">{key}"), rules.clone().unwrap_or_else(|| role.rules()));
    let rules = ["reset", "on", &password].into_iter().chain(permissions.split_whitespace());
    let rules: Vec<&str> = rules.collect();
    match file {
        Some(path) => append(path, name, &rules)?,
        None => {
            let mut node = node.open()?;
            if key_from.is_none()
                && !node.call_with(&["ACL", "GETUSER", name], |user| Some(*user == Value::Null))?
            {
                return Err(user_exists_error(name).into());
            }
            let command: Vec<&str> = ["ACL", "SETUSER", name].into_iter().chain(rules).collect();
            node.call(&command)?;
        }
    }
    Ok(if key_from.is_some() { String::new() } else { format!("{key}\n") })
}

fn user_exists_error(name: &str) -> String {
    format!("user '{name}' already exists: choose another name, or delete it first")
}

/// Appends a user to an ACL file, in the format of ACL LIST.
fn append(path: &Path, name: &str, rules: &[&str]) -> Result<(), String> {
    let failed = |error: io::Error| format!("{}: {error}", path.display());
    let file = OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(path);
    let (mut file, mut text) = (file.map_err(failed)?, String::new());
    file.read_to_string(&mut text).map_err(failed)?;
    let mut users = Users::default();
    users.edit(&Edit::Load, &text).map_err(|error| format!("{}: {error}", path.display()))?;
    if users.get(name).is_some() {
        return Err(user_exists_error(name));
    }
    let rules = rules.iter().copied().map(str::to_owned).collect();
    users.edit(&Edit::Set { name: name.to_owned(), rules }, "")?;
    let user = users.get(name).map(|user| user.to_string()).unwrap_or_default();
    let end = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    writeln!(file, "{end}{user}").map_err(failed)
}
