//! A client's request, from its parsed words to where it runs.

use velodrome_access::audit::{is_audited, report};
use velodrome_access::users::Edit;
use velodrome_config::Consistency;
use velodrome_control::Operation;
use velodrome_data::{self as data, ExecContext};
use velodrome_engine::Key;
use velodrome_protocol::command::{Command, CommandError, Keys, Route, Spec, flags};
use velodrome_protocol::resp::{Args, ProtocolError};
use velodrome_ring::group_of;
use velodrome_ring::replication::Level;

use crate::admin;
use crate::admin::After;
use crate::limits::KEYS_PER_OP_MAX;
use crate::mail::argument_buffer::ArgumentRange;
use crate::mail::batch::{Caller, Request, Ticket};
use crate::pubsub::Publication;
use crate::request::gates::Verdict;
use crate::session::output::{flush_replies, push, reply, reply_with_tail};
use crate::session::wire::Wire;
use crate::session::{Postponed, ReplyMode, Session};
use crate::shard::Shard;
use crate::shard::input::LocatedKey;

impl Shard {
    /// Runs one request. `spec` is its row in the command table, `key` its key if it has one.
    /// Returns false if the request must wait for a later turn.
    pub(crate) fn run(
        &mut self,
        session: &mut Session,
        spec: Option<&'static Spec>,
        args: Args<'_>,
        key: Option<&LocatedKey<'_>>,
        wire: &mut impl Wire,
    ) -> bool {
        let plain = (session.is_unrestricted || session.may_run(spec, args))
            && session.queued.is_none()
            && session.topics.is_none()
            && session.tracking.is_none()
            && !session.reads_replicas
            && !self.restricted;
        match spec {
            Some(spec) if plain => {
                self.metrics.calls.count(spec);
                match key {
                    // The shard that has the key decodes the request.
                    Some(LocatedKey { slot, core, local_key: None, .. }) if spec.routes_by_key => {
                        self.send_request(session, *core, *slot, spec, args);
                    }
                    _ => self.decode_and_run(session, spec, args, key, wire),
                }
            }
            _ => {
                if !self.run_with_care(session, args, wire) {
                    return false;
                }
            }
        }
        if session.is_delayed || session.postponed == Postponed::This {
            // Nobody serves its keys at the moment, or earlier work must be done first.
            spec.iter().for_each(|spec| self.metrics.calls.uncount(spec));
            return false;
        }
        if session.reply_mode != ReplyMode::On {
            session.reply_mode = session.reply_mode.after_command();
        }
        true
    }

    /// Runs a request here, or sends it to where it belongs if it is valid.
    #[inline(always)]
    fn decode_and_run(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: Args<'_>,
        key: Option<&LocatedKey<'_>>,
        wire: &mut impl Wire,
    ) {
        // Matched by reference: moving the command would read back what was just written, which
        // stalls until all earlier stores, the previous value's included, have reached the cache.
        match &spec.decode(args) {
            Ok(command) => match key {
                Some(located) if spec.routes_by_key => {
                    debug_assert_eq!(command.route(), Route::Key(located.bytes));
                    self.run_located(session, spec, command, args, located, wire);
                }
                _ => self.place(session, spec, command, args, wire),
            },
            Err(refused) => self.misread(session, refused, wire),
        }
    }

    /// Runs a request that needs checks first: the session is restricted or the command is unknown.
    #[inline(never)]
    fn run_with_care(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        let spec = match Spec::of(args) {
            Ok(spec) => spec,
            Err(refused) => {
                self.reject(session, Spec::lookup(args), &refused, wire);
                return true;
            }
        };
        let command = spec.decode(args);
        match self.judge(session, spec, command.as_ref(), args) {
            Verdict::Runs => self.run_with_traces(session, spec, command, args, wire),
            // Errors in the arguments are answered when the command runs, like its other errors.
            Verdict::Queues => self.queue(session, spec, command.ok().as_ref(), args, wire),
            Verdict::Waits => {
                session.is_delayed = true;
                return false;
            }
            Verdict::Refused(refused) => self.reject(session, Some(spec), &refused, wire),
        }
        // If `place` has held it back, it was counted, and `run` takes that back.
        true
    }

    /// Runs a request that may leave traces in its session and on the screens of monitors.
    fn run_with_traces(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: Result<Command<'_>, CommandError>,
        args: Args<'_>,
        wire: &mut impl Wire,
    ) {
        self.metrics.calls.count(spec);
        // After READONLY, what is read may be old, and writes are as before.
        let is_relaxed = session.reads_replicas
            && session.consistency.is_none()
            && spec.flags.contains(flags::READONLY);
        if is_relaxed {
            session.consistency = Some(Consistency::One);
        }
        match command {
            Ok(command) => self.place(session, spec, &command, args, wire),
            Err(refused) => self.misread(session, &refused, wire),
        }
        if is_relaxed {
            session.consistency = None;
        }
        let runs_later = session.is_delayed || session.postponed == Postponed::This;
        if let Some(tracking) = &mut session.tracking
            && session.queued.is_none()
            && !(runs_later || spec.full_name.starts_with("client|"))
        {
            tracking.caching = false;
        }
        // Monitors see EXEC after the commands that it runs.
        if self.sessions.monitor_buffer.is_enabled
            && !runs_later
            && !(session.in_multi_shard_command && spec.name == "exec")
        {
            self.show(session, spec, args);
        }
    }

    /// Sends a command to where it runs.
    #[inline(never)]
    fn place(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: &Command<'_>,
        args: Args<'_>,
        wire: &mut impl Wire,
    ) {
        // The HTTP thread reports by itself who sends one.
        if is_audited(spec) && !session.profile.is_http {
            let user = session.user.as_ref().map_or("", |user| &user.name);
            report(spec, user, &session.profile.peer);
        }
        if let Some(wait_ms) = command.block_ms() {
            return self.begin_to_wait(session, command, args, wait_ms);
        }
        if let Command::Eval { .. } = command {
            return self.place_script(session, spec, command, args, wire);
        }
        match command.route() {
            Route::Key(bytes) => {
                let mut located = self.locate(session.db, bytes);
                if self.is_observed(session) {
                    return self.send_request(session, located.core, located.slot, spec, args);
                }
                self.hash(&mut located);
                self.run_located(session, spec, command, args, &located, wire);
            }
            Route::Keys(keys) => self.run_on_keys(session, spec, command, args, keys, wire),
            Route::Slot(slot) => {
                let core = self.routes.core(slot);
                self.send_request(session, core, slot, spec, args);
            }
            Route::AllShards => {
                self.scatter_to_all(session, command, args);
                self.forget_upkeep(session, spec);
            }
            Route::Connection => {
                self.run_here(session, command, wire);
                self.forget_upkeep(session, spec);
            }
            Route::Transaction => self.run_transaction(session, command, args, wire),
        }
    }

    /// What the HTTP thread asks about the node, for the dashboard above all, is none of the users' commands.
    fn forget_upkeep(&mut self, session: &Session, spec: &Spec) {
        // Commands that run later are taken back anyway.
        if session.profile.is_http && !session.is_delayed && session.postponed != Postponed::This {
            self.metrics.calls.uncount(spec);
        }
    }

    fn run_on_keys(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: &Command<'_>,
        args: Args<'_>,
        keys: Keys<'_>,
        wire: &mut impl Wire,
    ) {
        let few = keys.len() <= KEYS_PER_OP_MAX;
        let only = self.only_shard_for(command, keys);
        match only.filter(|core| few && !self.unpacks_much(session.db, command, keys, *core)) {
            Some(core)
                if core == self.id
                    && self.may_run_now(session)
                    && !self.is_observed(session)
                    && !(self.records_changes
                        && keys.iter().any(|(key, _)| {
                            self.concerns_others(session, spec, velodrome_ring::slot(key), key)
                        })) =>
            {
                let moment = self.moment_of(&session.caller());
                let (mut executor, db) = (self.executor(Some(spec)), session.db);
                reply(session, wire, |out| {
                    executor
                        .run(out, |engine, out| data::on_keys(engine, command, db, &moment, out));
                });
            }
            Some(core) => {
                let slot = velodrome_ring::slot(keys.key(0));
                self.send_request(session, core, slot, spec, args);
            }
            None => self.scatter_keys(session, command, args, keys),
        }
    }

    /// Runs a command about the connection or the node.
    fn run_here(&mut self, session: &mut Session, command: &Command<'_>, wire: &mut impl Wire) {
        session.postponed = Postponed::None;
        if self.postpones(session, command) {
            session.postponed = Postponed::This;
            return;
        }
        if let Command::Cluster(command) = command
            && self.config.is_clustered()
            && let Some(operation) = admin::operation_of(command)
        {
            let ticket = self.reserve_reply(session);
            return self.operations.push((Some(ticket), operation));
        }
        // Another thread changes users and functions. The rest of a pipeline waits for it.
        if let Command::Acl(command) = command
            && let Some(edit) = Edit::of(command)
            && (self.config.is_clustered() || edit.needs_disk())
        {
            let ticket = self.reserve_reply(session);
            session.postponed = Postponed::Next;
            return self.operations.push((Some(ticket), Operation::Users(edit)));
        }
        if let Some(change) = admin::change_of(self, session, command) {
            let ticket = self.reserve_reply(session);
            session.postponed = Postponed::Next;
            return match change {
                Ok(change) => self.operations.push((Some(ticket), change)),
                Err(text) => self.answer(self.id, ticket, session.proto, |out| out.error(&text)),
            };
        }
        if let Command::Publish { topic, channel, text } = *command {
            let ticket = self.reserve_reply(session);
            return self.send_message(self.id, ticket, &Publication::new(topic, channel, text));
        }
        if *command == Command::Save
            && let Some(snapshots) = self.node_state.snapshots.clone()
        {
            let ticket = self.reserve_reply(session);
            if snapshots.request_with_reply(self.id, ticket).is_err() {
                self.answer(self.id, ticket, session.proto, |out| {
                    out.error(admin::SAVE_IN_PROGRESS)
                });
            }
            return;
        }
        let mut bytes = std::mem::take(&mut self.scratch);
        bytes.clear();
        let mut out = velodrome_protocol::resp::Encoder::new(&mut bytes, session.proto);
        let after = admin::run_on_connection(self, session, command, &mut out);
        if let Some(spec) = session.last_command {
            self.metrics.calls.record_reply(spec, &bytes);
        }
        let confirms = matches!(command, Command::Subscribe { .. } | Command::Unsubscribe { .. })
            && !bytes.starts_with(b"-");
        if confirms {
            // To Redis a confirmation is a message, which CLIENT REPLY does not concern.
            push(session, wire, |out| out.encoded(&bytes));
        } else if !bytes.is_empty() {
            reply(session, wire, |out| out.encoded(&bytes));
        }
        bytes.shrink_to(crate::limits::BATCH_CAPACITY_KEPT_BYTES);
        self.scratch = bytes;
        // The next command of a pipeline must see a change of users.
        if self.follow_users(wire) {
            self.renew(session, false, wire);
        }
        match after {
            After::Nothing => {}
            After::Unwatch => self.unwatch(session),
            After::Close => {
                session.closing = true;
                flush_replies(session, wire);
            }
            After::Shutdown(shutdown) => self.shutdown_requested = Some(shutdown),
        }
    }

    /// Answers a request that does not run. An open transaction will fail because of it; if the
    /// request is EXEC itself, the transaction fails at once.
    pub(crate) fn reject(
        &mut self,
        session: &mut Session,
        spec: Option<&'static Spec>,
        refused: &CommandError,
        wire: &mut impl Wire,
    ) {
        if *refused == CommandError::CrossProtocol {
            return self.hang_up(session, wire);
        }
        let mut text = refused.to_string();
        if spec.is_some_and(|spec| spec.name == "exec") {
            let why = text.strip_prefix("ERR ").unwrap_or(&text);
            text = format!("EXECABORT Transaction discarded because of: {why}");
            session.queued = None;
            self.unwatch(session);
        } else if let Some(queued) = &mut session.queued {
            queued.has_error = true;
        }
        self.metrics.calls.rejected(spec, &text);
        reply(session, wire, |out| out.error(&text));
    }

    /// Answers the current command, whose arguments make no sense.
    #[cold]
    fn misread(&mut self, session: &mut Session, refused: &CommandError, wire: &mut impl Wire) {
        match refused {
            CommandError::CrossProtocol => self.hang_up(session, wire),
            _ => self.fail(session, &refused.to_string(), wire),
        }
    }

    /// Leaves a browser without an answer. The rest of what it sent may be commands of another website.
    fn hang_up(&mut self, session: &mut Session, wire: &mut impl Wire) {
        session.closing = true;
        wire.close(session.conn);
    }

    /// Answers the current command, which has run, with an error.
    pub(crate) fn fail(&mut self, session: &mut Session, text: &str, wire: &mut impl Wire) {
        let (calls, spec) = (&mut self.metrics.calls, session.last_command);
        reply(session, wire, |out| {
            let start = out.written_len();
            out.error(text);
            if let Some(spec) = spec {
                calls.record_reply(spec, out.written_from(start));
            }
        });
    }

    /// Answers bytes that are not a request, and closes the connection.
    pub(crate) fn refuse_protocol(
        &mut self,
        session: &mut Session,
        error: &ProtocolError,
        wire: &mut impl Wire,
    ) {
        self.metrics.calls.rejected(None, "ERR Protocol error");
        reply(session, wire, |out| out.protocol_error(*error));
        session.closing = true;
        flush_replies(session, wire);
    }

    /// The time and the settings for a caller's command.
    #[inline]
    pub(crate) fn moment_of(&self, caller: &Caller) -> ExecContext {
        ExecContext { no_touch: caller.no_touch, ..self.ctx }
    }

    /// Runs a command on a key here, or sends it to the shard that has the key.
    #[inline(always)]
    pub(crate) fn run_located(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: &Command<'_>,
        args: Args<'_>,
        located: &LocatedKey<'_>,
        wire: &mut impl Wire,
    ) {
        let Some(key) = located.local_key.as_ref().filter(|_| self.may_run_now(session)) else {
            return self.send_request(session, located.core, located.slot, spec, args);
        };
        // The key was hashed before a SELECT in the same batch ran.
        let selected;
        let key = if key.db == session.db {
            key
        } else {
            selected = self.engine.hasher().key(session.db, key.slot, key.bytes);
            &selected
        };
        if self.concerns_others(session, spec, key.slot, key.bytes) {
            return self.run_for_others(session, spec, command, args, key, wire);
        }
        self.run_on_key(session, spec, command, key, wire);
    }

    /// Runs such a command here. Its answer leaves at once if nobody has to confirm it.
    #[inline(never)]
    fn run_for_others(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: &Command<'_>,
        args: Args<'_>,
        key: &Key<'_>,
        wire: &mut impl Wire,
    ) {
        let level = session.consistency.unwrap_or(self.config.consistency);
        let is_enough = !self.awaits_log()
            && (!self.replication.is_enabled()
                || level == Consistency::One
                    && self.may_write_group(spec, group_of(key.slot), Level::One).is_ok());
        if is_enough {
            self.run_on_key(session, spec, command, key, wire);
            self.count_changes();
            return;
        }
        let request = self.own_request(session, key.slot);
        self.run_admitted(self.id, &request, (spec, command), args, Some(key));
    }

    /// A request of an own client that this shard runs as if another one had sent it.
    pub(super) fn own_request(&mut self, session: &mut Session, slot: u16) -> Request {
        let place = session.replies.reserve(session.reply_mode != ReplyMode::On, self.id, false);
        let (ticket, caller) =
            (Ticket::Reply { conn: session.conn, reply_index: place }, session.caller());
        self.mail.outstanding += 1;
        Request { ticket, caller, slot, args: ArgumentRange::default() }
    }

    #[inline]
    fn run_on_key(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: &Command<'_>,
        key: &Key<'_>,
        wire: &mut impl Wire,
    ) {
        let moment = self.moment_of(&session.caller());
        let mut executor = self.executor(Some(spec));
        reply_with_tail(session, wire, |out| {
            executor.run(out, |engine, out| data::on_key(engine, command, key, &moment, out))
        });
    }
}
