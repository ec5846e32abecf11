//! EXEC in progress.

use std::sync::Arc;

use velodrome_access::user::User;
use velodrome_protocol::command::Spec;

use crate::mail::batch::Caller;
use crate::mail::routes::Routes;
use crate::session::MultiQueue;

/// A transaction in progress, which runs a few commands at a time.
#[derive(Debug)]
pub(crate) struct Exec {
    pub(crate) queued: Box<MultiQueue>,
    /// The first command that has not been planned.
    pub(crate) next: usize,
    /// The first command that has not been answered.
    pub(crate) unanswered: usize,
    /// The client's state for that command, because a queued SELECT changes the database.
    pub(crate) caller: Caller,
    /// Whose rights limit its scripts; `None` if the client may do everything.
    pub(crate) user: Option<Arc<User>>,
    /// The database before the transaction.
    pub(crate) db: u8,
    /// The routes from the start of the transaction.
    pub(crate) routes: Arc<Routes>,
}

impl Exec {
    pub(crate) fn is_planned(&self) -> bool {
        self.next == self.queued.commands.len()
    }

    /// The next command to be counted as answered; they are answered in order.
    pub(crate) fn next_answered(&mut self) -> Option<&'static Spec> {
        let range = self.queued.commands.get(self.unanswered)?;
        self.unanswered += 1;
        Spec::lookup_valid(self.queued.args.get(*range))
    }
}
