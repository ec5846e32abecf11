//! The sub-command `velodrome api-key`: creates a user whose password is a random key.

use std::fs::OpenOptions;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use velodrome_access::users::{Edit, Users};
use velodrome_access::{Role, new_key};
use velodrome_protocol::resp::Value;

use crate::connection::Node;
use crate::{Stop, finish};

const AFTER_HELP: &str = "\
Nodes keep only a hash, so write the key down: nobody can show it again. HTTP takes the key alone, and
Redis and memcached clients log in with NAME and the key. All nodes of a cluster know it at once.
ACL DELUSER NAME takes it back. ACL SAVE keeps it for the next start, if there is an --aclfile.

Exit code: 0, or 1 when the node refuses or the file cannot be written, or 2 when the arguments are not
understood or no node answers.";

#[derive(Parser)]
#[command(
    about = "Creates a user for a program, and prints its key",
    after_help = AFTER_HELP
)]
pub(crate) struct ApiKey {
    /// The user's name, which must be new
    name: String,
    /// What the key allows: to see figures, keys and values; to change data, too; or everything
    #[arg(long, value_enum, default_value = "read")]
    role: Role,
    /// Add the user to this file for --aclfile instead, for nodes that do not run yet
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    node: Node,
}

/// Runs the sub-command.
pub(crate) fn run(wanted: &ApiKey) -> ExitCode {
    finish("api-key", create(wanted))
}

fn create(ApiKey { name, role, file, node }: &ApiKey) -> Result<String, Stop> {
    let key = new_key()?;
    let rules = format!("on >{key} {}", role.rules());
    match file {
        Some(path) => append(path, name, &rules)?,
        None => {
            let mut node = node.open()?;
            if !node.read(&["ACL", "GETUSER", name], |user| Some(*user == Value::Null))? {
                return Err(taken(name).into());
            }
            let words: Vec<&str> =
                ["ACL", "SETUSER", name].into_iter().chain(rules.split(' ')).collect();
            node.ask(&words)?;
        }
    }
    Ok(format!("{key}\n"))
}

fn taken(name: &str) -> String {
    format!("there is a user '{name}' already: choose another name, or delete it first")
}

/// Adds a user to a file as ACL LIST would show it.
fn append(path: &Path, name: &str, rules: &str) -> Result<(), String> {
    let failed = |error: io::Error| format!("{}: {error}", path.display());
    let file = OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(path);
    let (mut file, mut text) = (file.map_err(failed)?, String::new());
    file.read_to_string(&mut text).map_err(failed)?;
    let mut users = Users::default();
    users.edit(&Edit::Load, &text)?;
    if users.get(name).is_some() {
        return Err(taken(name));
    }
    let rules = rules.split(' ').map(str::to_owned).collect();
    users.edit(&Edit::Set { name: name.to_owned(), rules }, "")?;
    let user = users.get(name).map(|user| user.to_string()).unwrap_or_default();
    let end = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    writeln!(file, "{end}{user}").map_err(failed)
}
