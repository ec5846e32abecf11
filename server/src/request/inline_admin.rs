//! `INFO`, `CLIENT LIST` and `CLIENT KILL` when no other shard has anything to add.
//!
//! They then need no transaction, and wake no shard.

use velodrome_protocol::command::{ClientCommand, Command, Spec};
use velodrome_protocol::resp::{Args, Encoded};

use crate::admin;
use crate::session::output::reply;
use crate::session::wire::Wire;
use crate::session::{Postponed, Profile, Session};
use crate::shard::Shard;
use crate::transaction::combine::{Combine, combine, encoded};

impl Shard {
    /// Answers a command about all shards by itself. Returns false if it cannot; nothing has
    /// happened then.
    pub(super) fn run_admin_inline(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: &Command<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        let bytes = match command {
            _ if !self.is_in_order(session) => None,
            Command::Info { sections } => self.info_inline(session, *sections),
            Command::Client(ClientCommand::List(_) | ClientCommand::Kill(_)) => {
                self.clients_inline(session, command)
            }
            _ => None,
        };
        let Some(bytes) = bytes else { return false };
        self.env.metrics.calls.record_reply(spec, &bytes);
        self.env.metrics.reply_bytes = bytes.len();
        self.env.budget.add_output(bytes.len());
        if self.worker.sessions.to_kill.is_empty() && !session.closing {
            reply(session, wire, |out| out.encoded(&bytes));
        } else {
            // Connections are closed at the end of the turn, so the next command waits for that.
            let ticket = self.reserve_reply(session);
            self.env.answer(self.env.id, ticket, session.proto, |out| out.encoded(&bytes));
            (session.postponed, self.env.metrics.runs_elsewhere) = (Postponed::Next, false);
        }
        true
    }

    fn info_inline(&mut self, session: &mut Session, sections: Args<'_>) -> Option<Vec<u8>> {
        let sections: Vec<_> = sections.iter().map(<[u8]>::to_vec).collect();
        let mut reports = Vec::new();
        if admin::needs_all_shards(&sections) {
            reports = self.other_shards().map(|it| self.idle_report(it)).collect::<Option<_>>()?;
            reports.push(self.with_session_listed(session, Self::info_report));
        }
        let reports = reports.iter().map(String::as_str);
        let is_cluster = admin::is_cluster_enabled(&self.env.config, session);
        Some(encoded(session.proto, |out| admin::info(self, &sections, is_cluster, reports, out)))
    }

    /// The report of a shard that is idle and has no work coming.
    fn idle_report(&self, shard: u16) -> Option<String> {
        if self.env.mailboxes.has_store_batches(shard)
            || self.env.mail.outbox[shard].concerns_store()
        {
            return None;
        }
        self.env.node_state.idle_reports.of(shard, self.env.ctx.now_ms)
    }

    fn clients_inline(&mut self, session: &mut Session, command: &Command<'_>) -> Option<Vec<u8>> {
        if self.other_shards().any(|shard| self.env.node_state.connections.of(shard) > 0) {
            return None;
        }
        let caller = session.caller();
        let part = self.with_session_listed(session, |shard| {
            encoded(caller.proto, |out| admin::run_on_every_shard(shard, &caller, command, out))
        });
        let mut bytes = Vec::new();
        combine(&[Encoded(&part)], &Combine::of(command), caller.proto, &mut bytes);
        Some(bytes)
    }

    fn other_shards(&self) -> impl Iterator<Item = u16> {
        self.env.routes.local_shards().iter().copied().filter(|shard| *shard != self.env.id)
    }

    /// Puts the session, which is taken out while its commands run, among the others for a moment.
    fn with_session_listed<R>(
        &mut self,
        session: &mut Session,
        run: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let placeholder = Session::new(session.conn, session.id, Profile::default());
        self.worker.put_session(Box::new(std::mem::replace(session, placeholder)));
        let result = run(self);
        *session = *self.worker.take_session(session.conn).expect("it closes after the turn");
        result
    }
}
