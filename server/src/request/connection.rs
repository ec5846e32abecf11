//! Commands about the connection or the node, sent on their own or queued by `MULTI`. They are
//! implemented in `admin/`, or by another thread.

use velodrome_acl::users::Edit;
use velodrome_control::Operation;
use velodrome_protocol::command::{ClientCommand, Command, ConfigCommand, SentinelCommand};
use velodrome_protocol::resp::{Encoder, Proto, SimpleReply};
use velodrome_transactions::Call;

use crate::admin::{self, After};
use crate::limits::PUBLISHED_BYTES_MAX;
use crate::mail::batch::Ticket;
use crate::mail::records::{Counted, Name};
use crate::mail::waiting::Reason;
use crate::pubsub::Publication;
use crate::session::Session;
use crate::session::output::{flush_replies, push};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::node_state::ShutdownRequest;

impl Shard {
    /// Whether a subscription must wait until all other nodes send their messages here again.
    pub(super) fn awaits_publishers(&self, command: &Command<'_>) -> bool {
        matches!(command, Command::Subscribe { .. })
            && !self.env.node_state.silence.end(self.env.ctx.now_ms)
    }

    /// Runs a command that a client has sent on its own.
    pub(super) fn run_connection_command(
        &mut self,
        session: &mut Session,
        call: &Call<'_>,
        wire: &mut impl Wire,
    ) {
        let command = &call.command;
        session.end_wait_for_replies();
        if self.postpones(session, command) {
            return session.wait_for_replies();
        } else if self.awaits_publishers(command) {
            return self.park(session, Reason::Publishers);
        }
        match *command {
            Command::Publish { topic, channel, text } => {
                self.publish_for(session, &Publication::new(topic, channel, text));
            }
            Command::Sync => self.sync(session),
            Command::Save if let Some(snapshots) = self.env.node_state.snapshots.clone() => {
                let ticket = self.reserve_reply(session);
                session.drain();
                if snapshots.request_with_reply(self.env.id, ticket).is_err() {
                    let refuse = |out: &mut Encoder<'_>| out.error(admin::SAVE_IN_PROGRESS);
                    self.env.answer(self.env.id, ticket, session.proto(), refuse);
                }
            }
            _ => self.run_and_reply(session, call, wire),
        }
    }

    fn run_and_reply(&mut self, session: &mut Session, call: &Call<'_>, wire: &mut impl Wire) {
        admin::observe_command(session, call.spec);
        let mut reply = self.new_reply();
        let out = &mut reply.encoder(session.proto());
        let reserve = |shard: &mut Self, session: &mut Session| {
            // The rest of a pipeline must see the change.
            session.drain();
            shard.own_request(session).ticket
        };
        let after = self.run_on_connection(session, &call.command, out, reserve);
        self.record_reply(self.env.id, call.spec, &reply);
        match call.command {
            _ if reply.bytes.is_empty() => {}
            // To Redis a confirmation is a message, which CLIENT REPLY does not concern.
            Command::Subscribe { .. } | Command::Unsubscribe { .. } if reply.bytes[0] != b'-' => {
                push(session, wire, |out| out.encoded(&reply.bytes));
            }
            // The reply follows the prefixes to this shard's store, so no read overtakes them.
            Command::Client(ClientCommand::Tracking(options)) if options.broadcast => {
                let ticket = reserve(self, session);
                self.env
                    .answer(self.env.id, ticket, session.proto(), |out| out.encoded(&reply.bytes));
            }
            _ => self.send_reply(session, reply, None, wire),
        }
        self.renew_user(session, wire);
        match after {
            After::Nothing => {}
            After::Unwatch => self.unwatch(session),
            After::Close => {
                session.close();
                flush_replies(session, wire);
            }
            After::Shutdown(how) => {
                // It gets an error if the data cannot be saved.
                if self.env.log.has_files() {
                    let (shard, ticket) = (self.env.id, reserve(self, session));
                    let request = ShutdownRequest { how, shard, ticket };
                    self.env.node_state.shutdown_requests.lock().push(request);
                }
                self.worker.clients_mut().is_shutdown_requested = true;
            }
        }
    }

    /// Runs a command, for a client or for its `EXEC`. Another thread changes the cluster, users and
    /// functions; it answers under the ticket from `reserve`, and nothing is written here.
    pub(crate) fn run_on_connection(
        &mut self,
        session: &mut Session,
        command: &Command<'_>,
        out: &mut Encoder<'_>,
        reserve: impl FnOnce(&mut Self, &mut Session) -> Ticket,
    ) -> After {
        let is_clustered = self.env.config.is_clustered();
        let operation = match command {
            Command::Cluster(command) if is_clustered => admin::operation_of(command).map(Ok),
            Command::Sentinel(SentinelCommand::Failover { name }) => {
                Some(admin::failover_operation(&self.env, session, name))
            }
            Command::Acl(command) => Edit::of(command)
                .filter(|edit| is_clustered || edit.needs_disk())
                .map(|edit| Ok(Operation::Users(edit))),
            Command::Config(ConfigCommand::Rewrite) => {
                Some(admin::rewrite_config(self, session.options().scope))
            }
            _ => admin::change_of(self, session, command),
        };
        match operation {
            None => return admin::run_on_connection(self, session, command, out),
            Some(Err(text)) => out.error(&text),
            Some(Ok(operation)) => {
                let ticket = reserve(self, session);
                self.worker.operations_mut().push((Some(ticket), operation));
            }
        }
        After::Nothing
    }

    /// Replies to a client whose operation another thread has completed.
    pub(crate) fn operated(&mut self, ticket: Ticket, outcome: &Result<SimpleReply, String>) {
        // The connection has run no command since.
        if let (Ticket::Reply { conn, .. }, Err(_)) = (ticket, outcome) {
            let spec = self.worker.session(conn).and_then(|session| session.last_command());
            self.record_error(self.env.id, Counted::Failed(Name(spec)), b"ERR ");
        }
        self.env.answer(self.env.id, ticket, Proto::Resp2, |out| match outcome {
            Ok(done) => done.write(out),
            Err(text) => out.error(&format!("ERR {text}")),
        });
    }

    /// Lets a client's next command see a change of users.
    pub(crate) fn renew_user(&mut self, session: &mut Session, wire: &mut impl Wire) {
        if self.worker.sync_users(&mut self.env, wire) {
            self.worker.renew(&mut self.env, session, false, wire);
        }
    }

    fn publish_for(&mut self, session: &mut Session, publication: &Publication) {
        let ticket = self.own_request(session).ticket;
        // Its own message waits behind this reply, where those of later commands could overtake it.
        if session.topics().is_some() {
            session.drain();
        }
        self.worker.send_message(&mut self.env, ticket, publication);
    }

    /// Whether a command must wait for a later turn.
    ///
    /// Some need all earlier replies: a subscriber's messages could overtake them, and users, scripts
    /// and snapshots are not ordered by locks. Publishers wait while other shards have too many
    /// messages to deliver.
    fn postpones(&self, session: &Session, command: &Command<'_>) -> bool {
        match command {
            Command::Subscribe { .. }
            | Command::Unsubscribe { .. }
            | Command::Acl(_)
            | Command::Script(_)
            | Command::Function(_)
            | Command::Config(ConfigCommand::Rewrite)
            | Command::Save
            | Command::BgSave
            | Command::BgRewriteAof
            | Command::Shutdown(_)
            | Command::Sync
            | Command::Auth { .. }
            | Command::Hello(_) => !session.replies().is_empty(),
            Command::Publish { .. } => {
                self.env.node_state.cross_shard_bytes.of(self.env.id) > PUBLISHED_BYTES_MAX
            }
            _ => false,
        }
    }
}
