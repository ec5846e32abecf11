//! `EXEC`: the queued commands, one after the other.

use velodrome_acl::permission::Context;
use velodrome_protocol::command::{Command, CommandError, Spec};
use velodrome_protocol::resp::Args;

use crate::call::{Call, Source, authorize};
use crate::reply::Reply;
use crate::script::run_script;
use crate::transaction::{CallError, Transaction};

/// Commands that are sent to their shards together.
pub const COMMANDS_PER_ROUND_MAX: usize = 256;

/// Runs the commands that `MULTI` has queued, and writes the array of their replies.
pub async fn exec<'a, T: Transaction>(
    transaction: &mut T,
    queued: impl ExactSizeIterator<Item = (&'static Spec, Args<'a>)>,
    reply: &mut Reply,
) {
    reply.encoder(transaction.proto()).array(queued.len());
    // No queued command needs an earlier one's reply, so those with one owner share a round.
    let mut round = Vec::new();
    for (spec, args) in queued {
        // An earlier command or another client may have changed the user since it was queued.
        let permission = authorize(transaction, (spec, args), Context::Exec);
        let call =
            spec.decode(args).map(|command| Call { spec, command, args, source: Source::Multi });
        let joins_round = T::SENDS_ROUNDS
            && permission.is_ok()
            && call.as_ref().is_ok_and(|it| transaction.has_one_owner(&it.command));
        if !round.is_empty() && (!joins_round || round.len() == COMMANDS_PER_ROUND_MAX) {
            transaction.run_on_owners(&round, reply).await;
            round.clear();
        }
        let start = reply.bytes.len();
        if let Err(denial) = permission {
            reply.encoder(transaction.proto()).error(&denial.error());
            transaction.record_error(CallError::Denied(spec, denial), &reply.bytes[start..]);
            continue;
        }
        match &call {
            Ok(_) if joins_round => round.extend(call),
            Ok(call) if call.is_script() => {
                Box::pin(run_script(transaction, call, &mut None, reply)).await;
            }
            Ok(call) => call.run(transaction, reply).await,
            Err(error) => fail(transaction, (spec, args), error, reply),
        }
    }
    if !round.is_empty() {
        transaction.expect_last_round();
        transaction.run_on_owners(&round, reply).await;
    }
}

/// Replies for a queued command whose arguments are invalid, and records it as a failed call.
fn fail(
    transaction: &mut impl Transaction,
    (spec, args): (&'static Spec, Args<'_>),
    error: &CommandError,
    reply: &mut Reply,
) {
    let start = reply.bytes.len();
    reply.encoder(transaction.proto()).error(&error.to_string());
    // Only the name and the arguments are recorded, so any command will do.
    let call = Call { spec, command: Command::Time, args, source: Source::Multi };
    transaction.begin_call(&call);
    transaction.end_call(&call, &reply.bytes[start..]);
}
