//! EXPORT (Velodrome extension): what `velodrome cluster backup` needs besides SCAN and DUMPITEM.

use crate::command::flags::{ADMIN, Flags, NO_MULTI, NOSCRIPT};
use crate::command::spec::Spec;
use crate::command::tokens::{Tokens, integer, is};
use crate::command::{Command, CommandError, Decoded};
use crate::resp::Args;

/// `EXPORT …`, on a point-in-time export. The client chooses its `id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are named in the syntax above each variant")]
pub enum ExportCommand {
    /// `BEGIN id [NAMES]`
    Begin { id: u64, only_names: bool },
    /// `CHANGES id round`. A higher round acknowledges the reply to the previous one.
    Changes { id: u64, round: u64 },
    /// `END id`
    End { id: u64 },
}

/// `EXPORT REPORT`: the outcome of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupReport<'a> {
    /// `COMPLETE`: a backup was stored.
    pub is_complete: bool,
    /// `ERROR message`
    pub error: Option<&'a [u8]>,
    /// `MAXAGE seconds`: the age at which the last backup is overdue; 0 for never.
    pub max_age_s: Option<u64>,
}

const FLAGS: Flags = ADMIN.and(NOSCRIPT).and(NO_MULTI);

pub(super) const SPECS: &[Spec] =
    &[Spec::container("export", "7.4.0", "Supports point-in-time backups", SUBCOMMANDS)];

const SUBCOMMANDS: &[Spec] = &[
    Spec::new("export|begin", -3, FLAGS, begin)
        .doc("7.4.0", "Starts to save the old value, or only the name, of each key that changes")
        .syntax("id:int [NAMES]"),
    Spec::new("export|changes", 4, FLAGS, |args| {
        let (id, round) = (number(args.get(2))?, number(args.get(3))?);
        Ok(Command::Export(ExportCommand::Changes { id, round }))
    })
    .doc("7.4.0", "Returns the next part of the saved values from each shard")
    .complexity("O(N) with N the number of shards")
    .tips(&["nondeterministic_output"])
    .syntax("id:int round:int"),
    Spec::new("export|end", 3, FLAGS, |args| {
        Ok(Command::Export(ExportCommand::End { id: number(args.get(2))? }))
    })
    .doc("7.4.0", "Stops saving old values")
    .syntax("id:int"),
    Spec::new("export|report", -3, FLAGS, report)
        .doc("7.4.0", "Records the outcome of a backup, for INFO, the metrics and the alert")
        .syntax("[COMPLETE] [ERROR message] [MAXAGE seconds:int]"),
    Spec::help("export|help", "7.4.0"),
];

fn begin(args: Args<'_>) -> Decoded<'_> {
    let only_names = match args.try_get(3) {
        None => false,
        Some(token) if is(token, "NAMES") && args.len() == 4 => true,
        Some(_) => return Err(CommandError::Syntax),
    };
    Ok(Command::Export(ExportCommand::Begin { id: number(args.get(2))?, only_names }))
}

fn report(args: Args<'_>) -> Decoded<'_> {
    let (mut tokens, mut report) = (Tokens::new(args, 2), BackupReport::default());
    while let Some(token) = tokens.next() {
        match token {
            _ if is(token, "COMPLETE") => report.is_complete = true,
            _ if is(token, "ERROR") => report.error = Some(tokens.value()?),
            _ if is(token, "MAXAGE") => report.max_age_s = Some(number(tokens.value()?)?),
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok(Command::ReportBackup(report))
}

fn number(token: &[u8]) -> Result<u64, CommandError> {
    u64::try_from(integer(token)?).map_err(|_| CommandError::NotInteger)
}
