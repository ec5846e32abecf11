//! Scripts in progress.

use std::sync::Arc;

use velodrome_access::user::User;
use velodrome_scripts::ScriptRun;

use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::batch::Caller;
use crate::transaction::undo::Undo;

/// A request to run a script, whose turn has not come yet.
#[derive(Debug)]
pub(crate) struct Wanted {
    pub(crate) request: ArgumentBuffer,
    pub(crate) caller: Caller,
    /// Whose rights limit the script; `None` if the client may do everything.
    pub(crate) user: Option<Arc<User>>,
}

/// A script in progress.
#[derive(Debug)]
pub(crate) struct Evaluation {
    pub(crate) run: ScriptRun,
    /// The client, with the database that the script has selected.
    pub(crate) caller: Caller,
    pub(crate) user: Option<Arc<User>>,
    /// It has promised not to write.
    pub(crate) only_reads: bool,
    pub(crate) has_written: bool,
    /// SCRIPT KILL ends it.
    pub(crate) is_killed: bool,
    /// What the client has asked for, and when that began; only if others may run meanwhile.
    pub(crate) request: ArgumentBuffer,
    pub(crate) began_ms: u64,
    /// The slots that it has touched on the only shard where it runs.
    pub(crate) touched: Vec<u16>,
    pub(crate) undo: Undo,
    pub(crate) awaits: Awaits,
}

/// What a script needs to go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaits {
    /// Only time.
    Time,
    /// That what it has called is planned.
    Plan,
    /// The reply to that, which begins here in the reply of the whole.
    Reply { start: usize },
}
