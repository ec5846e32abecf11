//! COMMAND.

use crate::command::flags::{LOADING, STALE};
use crate::command::spec::Spec;
use crate::command::tokens::is;
use crate::command::{Command, CommandError, Decoded};
use crate::resp::{Args, COMMAND_NAMES_MAX};

/// `COMMAND …`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum CommandCommand<'a> {
    /// No subcommand: describes every command.
    All,
    /// `COUNT`
    Count,
    /// `INFO [name…]`. No names means all commands.
    Info { names: Args<'a> },
    /// `DOCS [name…]`. No names means all commands.
    Docs { names: Args<'a> },
    /// `LIST [FILTERBY …]`
    List { filter: CommandFilter<'a> },
    /// `GETKEYS command…`
    GetKeys { request: Args<'a> },
    /// `GETKEYSANDFLAGS command…`
    GetKeysAndFlags { request: Args<'a> },
    /// `HELP`
    Help,
}

/// The filter of `COMMAND LIST`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CommandFilter<'a> {
    /// No filter.
    #[default]
    All,
    /// By module.
    Module(&'a [u8]),
    /// By ACL category.
    AclCategory(&'a [u8]),
    /// By glob pattern on the name.
    Pattern(&'a [u8]),
}

pub(super) const SUBCOMMANDS: &[Spec] = &[
    Spec::new("command|count", 2, LOADING.and(STALE), |_| {
        Ok(Command::Command(CommandCommand::Count))
    })
    .doc("2.8.13", "Returns the number of commands")
    .categories(&["connection"]),
    Spec::new("command|info", -2, LOADING.and(STALE), |args| {
        Ok(Command::Command(CommandCommand::Info { names: command_names(args)? }))
    })
    .doc("2.8.13", "Returns the arity, flags and key positions of commands")
    .complexity("O(N) with N the number of names")
    .categories(&["connection"])
    .tips(&["nondeterministic_output_order"])
    .syntax("[command-name...]"),
    Spec::new("command|docs", -2, LOADING.and(STALE), |args| {
        Ok(Command::Command(CommandCommand::Docs { names: command_names(args)? }))
    })
    .doc("7.0.0", "Returns the documentation of commands")
    .complexity("O(N) with N the number of names")
    .categories(&["connection"])
    .tips(&["nondeterministic_output_order"])
    .syntax("[command-name...]"),
    Spec::new("command|list", -2, LOADING.and(STALE), command_list)
        .doc("7.0.0", "Lists command names, optionally filtered")
        .complexity("O(N) with N the number of commands")
        .categories(&["connection"])
        .tips(&["nondeterministic_output_order"])
        .syntax("[FILTERBY (filterby: MODULE module-name | ACLCAT category | PATTERN pattern)]"),
    Spec::new("command|getkeys", -4, LOADING.and(STALE), |args| {
        Ok(Command::Command(CommandCommand::GetKeys { request: args.slice(2) }))
    })
    .doc("2.8.13", "Extracts the keys from a command's arguments")
    .complexity("O(N) with N the number of arguments")
    .categories(&["connection"]),
    Spec::new("command|getkeysandflags", -4, LOADING.and(STALE), |args| {
        Ok(Command::Command(CommandCommand::GetKeysAndFlags { request: args.slice(2) }))
    })
    .doc("7.0.0", "Extracts the keys and their access flags from a command's arguments")
    .complexity("O(N) with N the number of arguments")
    .categories(&["connection"]),
    Spec::new("command|help", 2, LOADING.and(STALE), |_| {
        Ok(Command::Command(CommandCommand::Help))
    })
    .doc("5.0.0", "Lists the subcommands with their syntax")
    .categories(&["connection"]),
];

/// The command names given to COMMAND INFO or DOCS, limited in number.
fn command_names(args: Args<'_>) -> Result<Args<'_>, CommandError> {
    let names = args.slice(2);
    if names.len() > COMMAND_NAMES_MAX {
        return Err(CommandError::Static(
            "ERR too many command names: request at most 1024 at a time",
        ));
    }
    Ok(names)
}

fn command_list(args: Args<'_>) -> Decoded<'_> {
    let filter = match args.len() {
        2 => CommandFilter::All,
        5 if is(args.get(2), "FILTERBY") => match args.get(3) {
            token if is(token, "MODULE") => CommandFilter::Module(args.get(4)),
            token if is(token, "ACLCAT") => CommandFilter::AclCategory(args.get(4)),
            token if is(token, "PATTERN") => CommandFilter::Pattern(args.get(4)),
            _ => return Err(CommandError::Syntax),
        },
        _ => return Err(CommandError::Syntax),
    };
    Ok(Command::Command(CommandCommand::List { filter }))
}
