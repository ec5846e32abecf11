//! One command within a transaction, whoever issued it.

use velodrome_acl::permission::{Context, Denial};
use velodrome_commands::{ErrorKind, run_on_keys};
use velodrome_protocol::command::{Command, CommandError, Route, Spec};
use velodrome_protocol::resp::Args;

use crate::reply::Reply;
use crate::transaction::Transaction;

/// A decoded command.
#[derive(Debug)]
pub struct Call<'a> {
    /// Its row in the command table.
    pub spec: &'static Spec,
    /// The command.
    pub command: Command<'a>,
    /// Its arguments, as they were sent.
    pub args: Args<'a>,
    /// Who issued it.
    pub source: Source,
}

/// Who issued a command. It decides where the command is counted and shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// A client; the command is the whole transaction.
    Client,
    /// A client, between `MULTI` and `EXEC`.
    Multi,
    /// A script.
    Script,
    /// A blocked client that is being served. The command was counted when it arrived.
    Blocked,
}

impl<'a> Call<'a> {
    /// Decodes a command.
    ///
    /// # Errors
    /// If the command is unknown or its arguments are invalid.
    pub fn decode(args: Args<'a>, source: Source) -> Result<Self, CommandError> {
        let spec = Spec::of(args)?;
        Ok(Self { spec, command: spec.decode(args)?, args, source })
    }

    /// A client's command that is the whole transaction.
    #[must_use]
    pub fn of_client(spec: &'static Spec, command: &Command<'a>, args: Args<'a>) -> Self {
        Self { spec, command: *command, args, source: Source::Client }
    }

    /// Whether the command runs a script or a function.
    #[must_use]
    pub fn is_script(&self) -> bool {
        matches!(self.command, Command::Eval { .. })
    }

    /// Runs any command but a script, and appends its reply. A blocking command does not block.
    #[inline]
    pub async fn run(&self, transaction: &mut impl Transaction, reply: &mut Reply) {
        if transaction.has_one_owner(&self.command) {
            return transaction.run_on_owners(std::slice::from_ref(self), reply).await;
        }
        let start = reply.bytes.len();
        transaction.begin_call(self);
        // Boxed, so that the many transactions that need neither have small futures.
        if let Route::Key(_) | Route::Keys(_) = self.command.route() {
            let mut out = reply.encoder(transaction.proto());
            Box::pin(run_on_keys(transaction, &self.command, &mut out)).await;
            reply.values.append(&mut transaction.take_large_values());
            if matches!(self.source, Source::Multi | Source::Script)
                && ErrorKind::of_reply(&reply.bytes[start..])
                    .is_some_and(|it| it.is_lack_of_memory_for(&self.command))
            {
                Box::pin(transaction.abort_for_memory()).await;
            }
        } else {
            Box::pin(transaction.run_on_node(self, reply)).await;
        }
        transaction.end_call(self, &reply.bytes[start..]);
    }
}

/// Checks a command of `EXEC` or of a script against the current permissions of the client.
#[inline]
pub(crate) fn authorize(
    transaction: &impl Transaction,
    (spec, args): (&'static Spec, Args<'_>),
    context: Context,
) -> Result<(), Box<Denial>> {
    transaction.user().map_or(Ok(()), |it| it.authorize(spec, args, transaction.db(), context))
}
