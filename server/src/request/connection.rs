//! Commands about the connection or the node, sent on their own or queued by `MULTI`. They are
//! implemented in `admin/`, or by another thread.

use velodrome_acl::users::Edit;
use velodrome_control::Operation;
use velodrome_ids::ShardId;
use velodrome_protocol::command::{ClientCommand, Command, ConfigCommand, SentinelCommand, traits};
use velodrome_protocol::resp::{Encoded, Encoder, Proto, SimpleReply};
use velodrome_transactions::Call;

use crate::admin::{self, After};
use crate::limits::PUBLISHED_BYTES_MAX;
use crate::mail::batch::{Message, Scope, Ticket};
use crate::mail::records::{Counted, Name};
use crate::mail::waiting::Reason;
use crate::pubsub::Publication;
use crate::pubsub::receipts::Sender;
use crate::session::Session;
use crate::session::output::{flush_replies, push};
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::node_state::ShutdownRequest;
use crate::shard::worker::Worker;
use crate::shard::worker::echoes::HeldReply;

impl Shard {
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
        } else if matches!(command, Command::Publish { .. })
            && (self.env.awaits_acknowledgements()
                || self.env.awaits_receipt(session.conn(), Sender::Own))
        {
            return self.park(session, Reason::Messages);
        }
        match *command {
            Command::Publish { topic, channel, text } => {
                self.publish_for(session, Publication::new(topic, channel, text));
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
            if call.spec.has(traits::CHANGES_SUBSCRIPTIONS) {
                return shard.reserve_confirmation(session);
            }
            // The rest of a pipeline must see the change.
            session.drain();
            shard.own_request(session).ticket
        };
        let after = self.run_on_connection(session, &call.command, out, reserve);
        self.record_reply(self.env.id, call.spec, &reply);
        match call.command {
            _ if reply.bytes.is_empty() => {}
            // To Redis a confirmation is a message, which CLIENT REPLY does not concern.
            Command::Subscribe { .. } | Command::Unsubscribe { .. }
                if !Encoded(&reply.bytes).is_error() =>
            {
                push(session, wire, |out| out.encoded(&reply.bytes));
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
                    let shard = self.env.id;
                    let ticket = reserve(self, session);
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
            None if is_listening(command) => self.start_listening(session, command, out, reserve),
            None => return admin::run_on_connection(self, session, command, out),
            Some(Err(text)) => out.error(&text),
            Some(Ok(operation)) => {
                let ticket = reserve(self, session);
                self.worker.operations_mut().push((Some(ticket), operation));
            }
        }
        After::Nothing
    }

    /// Runs a command by which a client starts or stops listening. If other shards must know of that
    /// first, the reply follows under the ticket from `reserve`.
    fn start_listening(
        &mut self,
        session: &mut Session,
        command: &Command<'_>,
        out: &mut Encoder<'_>,
        reserve: impl FnOnce(&mut Self, &mut Session) -> Ticket,
    ) {
        let mut bytes = Vec::new();
        let held = &mut Encoder::new(&mut bytes, session.proto());
        admin::run_on_connection(self, session, command, held);
        let changes = self.worker.take_subscription_changes(&self.env);
        if !changes.is_empty() {
            let reply = Some((reserve(self, session), bytes));
            return self.env.send(ShardId::FIRST, Message::SubscriptionsChanged { changes, reply });
        }
        let awaited = match command {
            // Without a reply, the client is a monitor already.
            _ if bytes.is_empty() || Encoded(&bytes).is_error() => return out.encoded(&bytes),
            Command::Subscribe { .. } | Command::Unsubscribe { .. } => return out.encoded(&bytes),
            Command::Monitor
                if session.options().scope == Scope::Cluster && self.env.routes.is_clustered() =>
            {
                Worker::monitor_nodes(&mut self.env)
            }
            Command::Monitor => return out.encoded(&bytes),
            // The reply also follows the prefixes to this node's stores, so no read overtakes them.
            _ => self.env.linked_shards().split_off(self.env.node_state.shard_count()),
        };
        let shard = self.env.id;
        let ticket = reserve(self, session);
        let is_for_prefixes = *command != Command::Monitor;
        let reply = HeldReply { shard, ticket, bytes, is_for_prefixes };
        self.worker.reply_after(&mut self.env, awaited, reply);
    }

    /// Reserves the place of the reply to SUBSCRIBE or UNSUBSCRIBE, which CLIENT REPLY does not concern.
    fn reserve_confirmation(&mut self, session: &mut Session) -> Ticket {
        self.env.mail.outstanding += 1;
        let reply_index = session.reserve_push(self.env.id);
        session.pipeline_mut().confirmation = Some(reply_index);
        Ticket::Reply { conn: session.conn(), reply_index }
    }

    /// Replies to a client whose operation another thread has completed.
    pub(crate) fn operated(&mut self, ticket: Ticket, outcome: &Result<SimpleReply, String>) {
        // It may have removed scripts or functions, whose memory all shards report.
        self.env.node_state.gauges.iter().for_each(|gauges| gauges.client_freshness.outdate());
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

    /// Parks a request for which `sender` may publish, if that could overtake earlier messages.
    #[inline]
    pub(super) fn waits_for_receipt(&mut self, session: &mut Session, sender: Sender) -> bool {
        let waits = self.env.awaits_receipt(session.conn(), sender);
        if waits {
            self.park(session, Reason::Messages);
        }
        waits
    }

    fn publish_for(&mut self, session: &mut Session, publication: Publication) {
        let ticket = self.own_request(session).ticket;
        // Its own message waits behind this reply, where those of later commands could overtake it.
        if session.topics().is_some() {
            session.drain();
        }
        self.worker.send_message(&mut self.env, (ticket, session.options().scope), publication);
    }

    /// Whether a command must wait for a later turn.
    ///
    /// Some need all earlier replies: subscriptions, users, scripts and snapshots are not ordered by
    /// locks. Publishers wait while other shards have too many
    /// messages to deliver.
    fn postpones(&self, session: &Session, command: &Command<'_>) -> bool {
        match command {
            // A run of them need not wait for each other.
            Command::Subscribe { .. } | Command::Unsubscribe { .. } => {
                let last_index = session.replies().next_index().wrapping_sub(1);
                !session.replies().is_empty() && session.pipeline().confirmation != Some(last_index)
            }
            Command::Acl(_)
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

/// Whether a command changes which messages, commands or invalidations other shards must send.
fn is_listening(command: &Command<'_>) -> bool {
    match command {
        Command::Client(ClientCommand::Tracking(options)) => options.broadcast,
        _ => matches!(
            command,
            Command::Subscribe { .. } | Command::Unsubscribe { .. } | Command::Monitor
        ),
    }
}
