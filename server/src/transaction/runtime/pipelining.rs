//! When a connection's next command may start although its transaction has no reply yet.
//!
//! Commands take effect in the order of their positions, and a transaction that restarts gets a later
//! one. So a pipeline goes on as soon as the position is final:
//!
//! | transaction | its position is final |
//! |---|---|
//! | a short `EXEC` of commands on keys, without `WATCH` | when it requests its locks |
//! | a forwarded script that provably uses only its declared keys | when it is sent |
//! | any other on keys | when it commits, before the append-only log has it |
//!
//! In a cluster a failover can still abort it then, so the connection waits for the reply. So it does
//! while the node has a monitor, which would see later commands before those of the transaction.

use velodrome_ids::ShardId;
use velodrome_net::ConnId;
use velodrome_protocol::command::{Command, Keys, Spec};

use crate::durability::aof::Durability;
use crate::limits::{PIPELINED_REPLIES_MAX, REPLY_COPIED_BYTES_MAX};
use crate::mail::batch::{Message, Request};
use crate::planted::Bug;
use crate::session::{MultiQueue, Session};
use crate::shard::Shard;
use crate::transaction::job::Work;

impl Shard {
    /// Whether the pipeline may go on while a coordinator runs this `EXEC`, provided that it is
    /// self-contained. It then must not restart.
    pub(crate) fn pipelines_exec(&self, session: &Session, queued: &MultiQueue) -> bool {
        self.may_run_ahead(session) && session.watching().is_empty() && !queued.may_be_long
    }

    /// Whether the pipeline may go on while the shard of its keys runs this script.
    pub(crate) fn pipelines_script(
        &self,
        session: &Session,
        script: &Command<'_>,
        keys: Keys<'_>,
    ) -> bool {
        // Serving a client that is blocked on several slots takes further locks.
        let may_unblock = || {
            keys.iter()
                .any(|(key, _)| self.is_awaited_slot(self.env.routes.slots(session.db()).of(key)))
        };
        self.may_run_ahead(session)
            && !may_unblock()
            && (self.worker.host().script_of(script).is_ok_and(|it| it.uses_only_declared_keys)
                || Bug::PipelinedRestart.is_planted())
    }

    /// Lets a connection go on if the position of its transaction has become final.
    pub(super) fn continue_pipeline(&mut self, session: &mut Session) {
        let Some(id) = session.transaction() else { return };
        let may_run_ahead = self.may_run_ahead(session) && !session.is_blocking();
        let transaction = self.worker.transaction(id);
        let is_final = match &transaction.job.work {
            Work::Exec { queued, .. } if queued.keeps_position => {
                session.pipeline_mut().last_send = self.env.mail.order.outgoing();
                true
            }
            // Its end would also end the client's next WATCH.
            Work::Exec { watched, .. } if !watched.is_empty() => false,
            Work::Command { .. } if !transaction.job.command().is_some_and(is_on_keys) => false,
            _ => {
                let is_short =
                    transaction.exchange.get().reply_size.copied_bytes() <= REPLY_COPIED_BYTES_MAX;
                may_run_ahead && transaction.has_committed && is_short
            }
        };
        if is_final {
            session.end_transaction();
            session.pipeline_mut().ran_transaction = false;
        }
    }

    /// Tells a shard of this node that its client's script has committed, if the reply now waits for an
    /// fsync. Otherwise each script of a pipeline would wait for one of its own.
    pub(crate) fn report_commit(&mut self, to: ShardId, request: &Request) {
        if self.store.promise() == Some(Durability::Synced) && !self.env.routes.is_clustered() {
            let (conn, reply_index) = request.reply_place();
            self.env.send(to, Message::ScriptCommitted { conn, reply_index });
        }
    }

    /// Lets a connection go on whose last request is a script that has committed on another shard.
    pub(crate) fn continue_behind_script(&mut self, conn: ConnId, reply_index: u32) {
        let Some(mut session) = self.worker.take_session(conn) else { return };
        let is_last = session.replies().next_index() == reply_index.wrapping_add(1);
        if is_last && self.may_run_ahead(&session) {
            session.end_drain();
        }
        self.worker.put_session(session);
        self.worker.wake(conn);
    }

    pub(crate) fn may_run_ahead(&self, session: &Session) -> bool {
        !self.env.routes.is_clustered()
            && !self.env.thresholds.is_monitored
            && session.replies().len() < PIPELINED_REPLIES_MAX
    }
}

/// Whether a command changes nothing but keys. Others, such as `WATCH`, take effect with their reply.
fn is_on_keys((spec, command): (&Spec, Command<'_>)) -> bool {
    matches!(command, Command::Eval { .. }) || spec.touches_keys() && !spec.keys.is_empty()
}
