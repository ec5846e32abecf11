//! `EXEC`: the queued commands, one after the other.

use velodrome_access::user::{Denied, User};
use velodrome_protocol::command::{Command, CommandError, Spec};
use velodrome_protocol::resp::Args;

use crate::call::{Call, Source};
use crate::reply::Reply;
use crate::script::run_script;
use crate::transaction::Transaction;

/// Commands that are sent to their shards together.
pub const COMMANDS_PER_ROUND_MAX: usize = 256;

/// Runs the commands that `MULTI` has queued, and writes the array of their replies.
pub async fn exec<'a>(
    transaction: &mut impl Transaction,
    queued: impl ExactSizeIterator<Item = Args<'a>>,
    reply: &mut Reply,
) {
    reply.encoder(transaction.proto()).array(queued.len());
    let user = transaction.user();
    // No queued command needs an earlier one's reply, so those with one owner share a round.
    let mut round = Vec::new();
    for args in queued {
        let call = decode(args, user.as_deref(), transaction.db());
        let has_one_owner = call.as_ref().is_ok_and(|it| transaction.has_one_owner(&it.command));
        if !round.is_empty() && (!has_one_owner || round.len() == COMMANDS_PER_ROUND_MAX) {
            transaction.run_on_owners(&round, reply).await;
            round.clear();
        }
        match call {
            Ok(call) if has_one_owner => round.push(call),
            Ok(call) if call.is_script() => run_script(transaction, &call, reply).await,
            Ok(call) => call.run(transaction, reply).await,
            Err(error) => refuse(transaction, args, &error, reply),
        }
    }
    if !round.is_empty() {
        transaction.expect_last_round();
        transaction.run_on_owners(&round, reply).await;
    }
}

/// Decodes a queued command, unless its user has lost the permission since it was queued.
fn decode<'a>(args: Args<'a>, user: Option<&User>, db: u8) -> Result<Call<'a>, CommandError> {
    let spec = Spec::of(args)?;
    let reason = match user.map(|user| user.check(spec, args, db)) {
        None | Some(Ok(())) => return Call::decode(args, Source::Multi),
        Some(Err(Denied::Command)) => "execute the command or subcommand",
        Some(Err(Denied::Key(_))) => "touch the specified keys",
        Some(Err(Denied::Channel(_))) => "access one of the channels used as arguments",
        Some(Err(Denied::Database(_))) => "access the database",
    };
    let text = format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC \
         call. This command is no longer allowed for the following reason: no permission to {reason}"
    );
    Err(CommandError::Formatted(text.into()))
}

/// Replies for a queued command that cannot run, and records it as a failed call.
fn refuse(
    transaction: &mut impl Transaction,
    args: Args<'_>,
    error: &CommandError,
    reply: &mut Reply,
) {
    let start = reply.bytes.len();
    reply.encoder(transaction.proto()).error(&error.to_string());
    if let Ok(spec) = Spec::of(args) {
        // Only the name and the arguments are recorded, so any command will do.
        let call = Call { spec, command: Command::Time, args, source: Source::Multi };
        transaction.begin_call(&call);
        transaction.end_call(&call, &reply.bytes[start..]);
    }
}
