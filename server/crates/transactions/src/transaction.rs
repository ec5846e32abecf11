//! What commands, `EXEC` and scripts may ask of the transaction that they run in.

use velodrome_acl::permission::Denial;
use velodrome_acl::user::User;
use velodrome_commands::{FastPaths, ZeroCopyValue};
use velodrome_protocol::command::{Command, Spec};
use velodrome_protocol::resp::{Args, Proto};
use velodrome_scripts::ScriptRun;

use crate::call::Call;
use crate::reply::Reply;

/// A running transaction. It locks the keys that an operation names, unless it has them already.
///
/// No method reports a conflict. A transaction that must restart is rolled back, and its future is
/// dropped at the point where it waits.
#[expect(async_fn_in_trait, reason = "the futures never leave their thread")]
pub trait Transaction: FastPaths {
    /// Whether operations may travel as messages, so that it pays to collect them into rounds.
    const SENDS_ROUNDS: bool;

    /// The protocol in which the following commands reply.
    fn proto(&self) -> Proto;

    /// Sets the database and the protocol of the following commands.
    fn select(&mut self, db: u8, proto: Proto);

    /// The user whose permissions apply; `None` if the client may do everything.
    fn user(&self) -> Option<&User>;

    /// Whether `min-replicas-to-write` refuses writes.
    fn lacks_replicas(&self) -> bool;

    /// The error for a command with these arguments if its database, or a shard of its keys, is full.
    fn memory_error(&self, spec: &'static Spec, args: Args<'_>) -> Option<&'static str>;

    /// Undoes the transaction, because one of its commands has failed for lack of memory. Returns only
    /// if it cannot be undone.
    async fn abort_for_memory(&mut self);

    /// Whether one shard owns all keys of a command and can run it in one step.
    fn has_one_owner(&self, command: &Command<'_>) -> bool;

    /// Runs commands that each have one owner, all in one round, and appends their replies. It
    /// records them too.
    async fn run_on_owners(&mut self, calls: &[Call<'_>], reply: &mut Reply);

    /// Runs a command that names no key: one about the connection, the node or all shards.
    async fn run_on_node(&mut self, call: &Call<'_>, reply: &mut Reply);

    /// Takes the large values that [`FastPaths::write_values`] has left out of its output.
    fn take_large_values(&mut self) -> Vec<(usize, ZeroCopyValue)>;

    /// Promises that no operation follows the next round, which may therefore carry the commit.
    fn expect_last_round(&mut self) {}

    /// Says whether a script discards the reply to its next call, which may save a round trip.
    fn ignore_reply(&mut self, _is_ignored: bool) {}

    /// Records the start of a command. Monitors and statistics see it at commit.
    fn begin_call(&mut self, call: &Call<'_>);

    /// Records the end of the innermost command that has begun.
    fn end_call(&mut self, call: &Call<'_>, reply: &[u8]);

    /// Records an error reply that no call has recorded, or what a script did with one.
    fn record_error(&mut self, error: CallError, reply: &[u8]);

    /// Prepares the script that an `EVAL` or `FCALL` names.
    ///
    /// # Errors
    /// The error reply, if there is no such script or it does not compile.
    fn start_script(&mut self, command: &Command<'_>) -> Result<ScriptRun, String>;

    /// Lets other clients run while the script of `call` keeps its locks.
    async fn yield_script(&mut self, run: &ScriptRun, call: &Call<'_>, has_written: bool)
    -> Resume;
}

/// What the statistics must know of an error reply within a transaction.
#[derive(Debug)]
pub enum CallError {
    /// The command was not allowed to run. `None` if it is unknown.
    Rejected(Option<&'static Spec>),
    /// The user lacks a permission for it.
    Denied(&'static Spec, Box<Denial>),
    /// Its arguments were invalid, which Redis counts as a call that has failed.
    Invalid(&'static Spec),
    /// The script has ended with this error, so it counts only once.
    PassedOn,
}

/// What becomes of a script that has yielded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resume {
    /// It continues.
    Continue,
    /// `SCRIPT KILL` or `FUNCTION KILL` ends it.
    Killed,
    /// It has exceeded the time limit without writing.
    TimedOut,
}
