//! ACL commands: users and their permissions.

use crate::command::flags::{ADMIN, ANYTIME, Flags};
use crate::command::spec::Spec;
use crate::command::tokens::is;
use crate::command::{Command, CommandError, Decoded};
use crate::resp::{Args, parse_i64};

/// `ACL …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum AclCommand<'a> {
    /// `SETUSER name [rule…]`
    SetUser { name: &'a [u8], rules: Args<'a> },
    /// `DELUSER name…`
    DelUser { names: Args<'a> },
    /// `GETUSER name`
    GetUser { name: &'a [u8] },
    /// `LIST`
    List,
    /// `USERS`
    Users,
    /// `WHOAMI`
    WhoAmI,
    /// `CAT [category]`
    Cat { category: Option<&'a [u8]> },
    /// `DRYRUN name command [argument…]`
    DryRun { name: &'a [u8], request: Args<'a> },
    /// `GENPASS [bits]`
    GenPass { bits: u16 },
    /// `LOG [count]`
    Log { count: u64 },
    /// `LOG RESET`
    ResetLog,
    /// `LOAD`
    Load,
    /// `SAVE`
    Save,
    /// `ACT name` (Velodrome extension), for the HTTP server's internal connections.
    Act { name: &'a [u8] },
}

const ADMIN_FLAGS: Flags = ANYTIME.and(ADMIN);
const BITS_MAX: i64 = 4096;
const LOG_COUNT_DEFAULT: u64 = 10;

pub(super) const SUBCOMMANDS: &[Spec] = &[
    Spec::new("acl|setuser", -3, ADMIN_FLAGS, |args| {
        Ok(Command::Acl(AclCommand::SetUser { name: args.get(2), rules: args.slice(3) }))
    })
    .doc("6.0.0", "Creates a user or modifies its ACL rules")
    .complexity("O(N) with N the number of rules")
    .syntax("username [rule...]")
    .secret(|_| Some(3)),
    Spec::new("acl|deluser", -3, ADMIN_FLAGS, |args| {
        Ok(Command::Acl(AclCommand::DelUser { names: args.slice(2) }))
    })
    .doc("6.0.0", "Deletes users and closes their connections")
    .complexity("O(N) with N the number of connections")
    .syntax("username..."),
    Spec::new("acl|getuser", 3, ADMIN_FLAGS, |args| {
        Ok(Command::Acl(AclCommand::GetUser { name: args.get(2) }))
    })
    .doc("6.0.0", "Returns the ACL rules of a user")
    .complexity("O(N) with N the number of rules")
    .syntax("username"),
    Spec::new("acl|list", 2, ADMIN_FLAGS, |_| Ok(Command::Acl(AclCommand::List)))
        .doc("6.0.0", "Lists all users and their rules in ACL file format")
        .complexity("O(N) with N the number of users"),
    Spec::new("acl|users", 2, ADMIN_FLAGS, |_| Ok(Command::Acl(AclCommand::Users)))
        .doc("6.0.0", "Lists all usernames")
        .complexity("O(N) with N the number of users"),
    Spec::new("acl|whoami", 2, ANYTIME, |_| Ok(Command::Acl(AclCommand::WhoAmI)))
        .doc("6.0.0", "Returns the username of the current connection"),
    Spec::new("acl|cat", -2, ANYTIME, cat)
        .doc("6.0.0", "Lists the ACL categories, or the commands in one category")
        .complexity("O(N) with N the number of commands")
        .syntax("[category]"),
    Spec::new("acl|dryrun", -4, ADMIN_FLAGS, |args| {
        Ok(Command::Acl(AclCommand::DryRun { name: args.get(2), request: args.slice(3) }))
    })
    .doc("7.0.0", "Checks whether a user may run a command, without executing it")
    .syntax("username command [arg...]"),
    Spec::new("acl|genpass", -2, ANYTIME, genpass)
        .doc("6.0.0", "Generates a secure random password")
        .syntax("[bits:int]"),
    Spec::new("acl|log", -2, ADMIN_FLAGS, log)
        .doc("6.0.0", "Lists or clears recent ACL denials and authentication failures")
        .complexity("O(N) with N the number of entries")
        .syntax("[operation: count:int | RESET]"),
    Spec::new("acl|load", 2, ADMIN_FLAGS, |_| Ok(Command::Acl(AclCommand::Load)))
        .doc("6.0.0", "Reloads the users from the ACL file")
        .complexity("O(N) with N the number of users"),
    Spec::new("acl|save", 2, ADMIN_FLAGS, |_| Ok(Command::Acl(AclCommand::Save)))
        .doc("6.0.0", "Saves the users to the ACL file")
        .complexity("O(N) with N the number of users"),
    Spec::new("acl|act", 3, ADMIN_FLAGS, |args| {
        Ok(Command::Acl(AclCommand::Act { name: args.get(2) }))
    })
    .doc("7.2.4", "Internal: runs an HTTP server connection with a user's permissions")
    .syntax("username"),
    Spec::help("acl|help", "6.0.0"),
];

/// Decodes ACL CAT.
fn cat(args: Args<'_>) -> Decoded<'_> {
    if args.len() > 3 {
        return Err(CommandError::subcommand_syntax("ACL", args.get(1)));
    }
    Ok(Command::Acl(AclCommand::Cat { category: args.try_get(2) }))
}

fn genpass(args: Args<'_>) -> Decoded<'_> {
    if args.len() > 3 {
        return Err(CommandError::subcommand_syntax("ACL", args.get(1)));
    }
    let bits = args.try_get(2).map_or(Some(256), parse_i64).ok_or(CommandError::NotInteger)?;
    if !(1..=BITS_MAX).contains(&bits) {
        return Err(CommandError::Static(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a \
             positive number up to 4096",
        ));
    }
    Ok(Command::Acl(AclCommand::GenPass { bits: bits as u16 }))
}

/// Decodes ACL LOG.
fn log(args: Args<'_>) -> Decoded<'_> {
    let command = match args.try_get(2) {
        _ if args.len() > 3 => return Err(CommandError::subcommand_syntax("ACL", args.get(1))),
        None => AclCommand::Log { count: LOG_COUNT_DEFAULT },
        Some(token) if is(token, "RESET") => AclCommand::ResetLog,
        Some(token) => {
            let count = parse_i64(token).ok_or(CommandError::NotInteger)?;
            AclCommand::Log { count: u64::try_from(count).unwrap_or(0) }
        }
    };
    Ok(Command::Acl(command))
}
