//! A client's request, from its parsed words to where it runs.

use velodrome_access::audit::{is_audited, report};
use velodrome_access::users::Edit;
use velodrome_config::Consistency;
use velodrome_control::Operation;
use velodrome_data as data;
use velodrome_engine::Key;
use velodrome_metrics::command_times::HEAVY_VALUE_BYTES;
use velodrome_protocol::command::{
    ClusterCommand, Command, CommandError, Keys, Route, Spec, flags,
};
use velodrome_protocol::resp::{Args, ArgumentRange, Proto, ProtocolError};
use velodrome_ring::replication::Level;
use velodrome_ring::{group_of, slot};
use velodrome_transactions::Call;

use crate::admin;
use crate::admin::After;
use crate::limits::{
    DIRECT_SEND_BYTES_MIN, DIRECT_SEND_MEAN_RECORD_BYTES, KEYS_PER_OP_MAX, VALUE_BYTES_PER_OP_MAX,
};
use crate::mail::batch::{Request, Ticket};
use crate::mail::routes::NO_ADDRESS;
use crate::pubsub::Publication;
use crate::request::gates::Verdict;
use crate::session::output::{
    flush_replies, push, replies_directly, reply, reply_now, reply_with_tail,
};
use crate::session::wire::Wire;
use crate::session::{Postponed, ReplyMode, Session};
use crate::shard::Shard;
use crate::shard::loans::Obstacle;
use crate::shard::parsed::LocatedKey;
use crate::shard::store::maintenance::value_len_of;
use crate::transaction::job::{keys_of, locks_of, mode_of, sorts_by_other_slots};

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
        if self.env.routes.cluster.is_some()
            && spec.is_some_and(|spec| !keeps_write_order(session, spec, args, key))
        {
            session.postponed = Postponed::This;
            return false;
        }
        let plain = (session.is_unrestricted || session.may_run(spec, args))
            && session.queued.is_none()
            && session.topics.is_none()
            && session.tracking.is_none()
            && !session.reads_replicas
            && !self.worker.restricted;
        match spec {
            Some(spec) if plain => {
                self.env.metrics.calls.count(spec);
                match key {
                    Some(key)
                        if self.worker.has_awaited_slots && self.is_awaited_slot(key.slot) =>
                    {
                        self.decode_and_run(session, spec, args, None, wire);
                    }
                    Some(key) if key.core != self.env.id && spec.routes_by_key => {
                        match self.loans.may_borrow() {
                            true => self.run_borrowed(session, spec, args, key, wire),
                            // The shard that has the key decodes the request.
                            false => self.send_request(session, key.core, key.slot, spec, args),
                        }
                    }
                    _ => self.decode_and_run(session, spec, args, key, wire),
                }
            }
            _ => {
                if !self.run_with_checks(session, spec, args, wire) {
                    return false;
                }
            }
        }
        if session.must_retry() {
            // Nobody serves its keys at the moment, or earlier work must be done first.
            spec.iter().for_each(|spec| self.env.metrics.calls.uncount(spec));
            return false;
        }
        if self.store.engine.effects().waiters.is_touched() {
            self.serve_touched_now(wire);
        }
        if session.reply_mode != ReplyMode::On {
            session.reply_mode = session.reply_mode.after_command();
        }
        true
    }

    /// Runs a command on another shard's key in that shard's store, or else forwards it.
    #[inline(never)]
    fn run_borrowed(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: Args<'_>,
        located: &LocatedKey<'_>,
        wire: &mut impl Wire,
    ) {
        let LocatedKey { bytes, slot, core, db, .. } = *located;
        // The owner frees memory for a large value, and takes it over without a copy.
        let is_large = args.len() > 2
            && value_len_of(args) >= HEAVY_VALUE_BYTES
            && value_len_of(args) > self.store.engine.inline_len_max();
        let held = match self.is_in_order(session) && !is_large {
            true => self.acquire_store(core),
            false => Err(Obstacle::Other),
        };
        if let Err(obstacle) = held {
            if !self.postpone(session, obstacle) {
                self.send_request(session, core, slot, spec, args);
            }
            return;
        }
        self.loans.contention.count_foreign_keys(1);
        let hashed;
        let located = if located.local_key.is_some() {
            located
        } else {
            let local_key = Some(self.store.engine.hasher().key(db, slot, bytes));
            hashed = LocatedKey { local_key, ..*located };
            &hashed
        };
        self.with_store(core, |shard| match &spec.decode(args) {
            Ok(command) => shard.run_located(session, spec, command, args, located, wire),
            Err(refused) => shard.reject_arguments(session, refused, wire),
        });
        self.adopt_touched_keys(core);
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
            Err(refused) => self.reject_arguments(session, refused, wire),
        }
    }

    /// Runs a request that needs checks first: the session is restricted or the command is unknown.
    #[inline(never)]
    fn run_with_checks(
        &mut self,
        session: &mut Session,
        spec: Option<&'static Spec>,
        args: Args<'_>,
        wire: &mut impl Wire,
    ) -> bool {
        let spec = match spec.map_or_else(|| Spec::of(args), Ok) {
            Ok(spec) => spec,
            Err(refused) => {
                self.reject(session, Spec::lookup(args), &refused, wire);
                return true;
            }
        };
        let command = spec.decode(args);
        match self.check_request(session, spec, command.as_ref(), args) {
            Verdict::Runs => self.run_monitored(session, spec, command, args, wire),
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
    fn run_monitored(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: Result<Command<'_>, CommandError>,
        args: Args<'_>,
        wire: &mut impl Wire,
    ) {
        self.env.metrics.calls.count(spec);
        // After READONLY, what is read may be old, and writes are as before.
        let is_relaxed = session.reads_replicas
            && session.consistency.is_none()
            && spec.flags.contains(flags::READONLY);
        if is_relaxed {
            session.consistency = Some(Consistency::One);
        }
        // Monitors see these along with their commands, at commit.
        let is_shown_later = match &command {
            Ok(Command::Exec) => session.queued.as_ref().is_some_and(|it| !it.has_error),
            command => matches!(command, Ok(Command::Eval { .. })),
        };
        match command {
            Ok(command) => self.place(session, spec, &command, args, wire),
            Err(refused) => self.reject_arguments(session, &refused, wire),
        }
        if is_relaxed {
            session.consistency = None;
        }
        let runs_later = session.must_retry();
        if let Some(tracking) = &mut session.tracking
            && session.queued.is_none()
            && !(runs_later || spec.full_name.starts_with("client|"))
        {
            tracking.caching = false;
        }
        if self.worker.sessions.monitor_buffer.is_enabled && !runs_later && !is_shown_later {
            self.worker.show(&self.env, session, spec, args);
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
        if let Command::Eval { keys, .. } = command {
            if !self.try_transaction_inline(session, &Call::of_client(spec, command, args), wire) {
                self.place_script(session, spec, (command, *keys), args, wire);
            }
            return;
        }
        if self.may_unblock(session, spec, command) {
            return self.transact_command(session, spec, command, args, wire);
        }
        if command.block_ms().is_some() {
            if self.pop_inline(session, spec, (command, args), wire).is_err() {
                self.transact_command(session, spec, command, args, wire);
            }
            return;
        }
        match command.route() {
            Route::Key(bytes) => {
                let mut located = self.locate(session.db, bytes);
                if self.is_observed(session) {
                    return self.send_request(session, located.core, located.slot, spec, args);
                }
                if located.core != self.env.id && self.loans.may_borrow() {
                    self.shed_loans(located.core, wire);
                    return self.run_borrowed(session, spec, args, &located, wire);
                }
                self.hash(&mut located);
                self.run_located(session, spec, command, args, &located, wire);
            }
            Route::Keys(keys) => self.run_on_keys(session, spec, command, args, keys, wire),
            Route::Slot(slot) => {
                let core = self.env.routes.core(slot);
                self.send_request(session, core, slot, spec, args);
            }
            Route::AllShards => {
                self.run_on_all_shards(session, spec, command, args, wire);
                self.uncount_internal(session, spec);
            }
            Route::Connection => {
                self.run_connection_command(session, command, wire);
                self.uncount_internal(session, spec);
            }
            Route::Transaction => self.run_multi_command(session, spec, command, args, wire),
        }
    }

    /// What the HTTP thread asks about the node, for the dashboard above all, is none of the users' commands.
    fn uncount_internal(&mut self, session: &Session, spec: &Spec) {
        // Commands that run later are taken back anyway.
        if session.profile.is_http && !session.must_retry() {
            self.env.metrics.calls.uncount(spec);
        }
    }

    /// Runs a command on several keys: as one step if one shard owns them all, otherwise as a
    /// transaction.
    fn run_on_keys(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: &Command<'_>,
        args: Args<'_>,
        keys: Keys<'_>,
        wire: &mut impl Wire,
    ) {
        let is_short = keys.len() <= KEYS_PER_OP_MAX && !sorts_by_other_slots(command);
        let only = is_short.then(|| self.only_shard_of(keys)).flatten();
        let only = only.filter(|_| !self.writes_several_groups(spec, keys));
        if is_short && only != Some(self.env.id) && self.loans.may_borrow() {
            match self.run_inline(session, spec, (command, args), (keys, only), wire) {
                Err(obstacle) if !self.postpone(session, obstacle) => {}
                _ => return,
            }
        }
        let Some(core) = only.filter(|core| !self.decompresses_much(session.db, command, *core))
        else {
            return self.transact_command(session, spec, command, args, wire);
        };
        if core == self.env.id && self.is_long(command, session.db) {
            return self.transact_command(session, spec, command, args, wire);
        }
        let concerns_others =
            |(key, _)| self.store.needs_acknowledgement(&self.env, session, spec, slot(key), key);
        let runs_here = core == self.env.id
            && self.is_in_order(session)
            && self.store.engine.effects().transactions.locks.is_idle()
            && !self.is_observed(session)
            && !(self.store.records_changes && keys.iter().any(concerns_others))
            && !self.store.needs_admission(spec, args);
        if !runs_here {
            return self.send_request(session, core, slot(keys.key(0)), spec, args);
        }
        let position = self.env.mail.order.current();
        let locks = &mut self.store.participants().locks;
        keys.iter().for_each(|(key, _)| locks.record(slot(key), mode_of(spec), position));
        if !data::is_bulk(command) {
            self.shed_loans(core, wire);
        }
        let caller = session.caller();
        reply(session, wire, |out| self.run_on_own_keys(spec, command, &caller, out));
    }

    /// Whether a command needs an atomic commit, even if its keys are on one shard.
    fn writes_several_groups(&self, spec: &Spec, keys: Keys<'_>) -> bool {
        let group = |key| group_of(slot(key));
        spec.flags.contains(flags::WRITE)
            && self.env.routes.is_clustered()
            && keys.iter().any(|(key, _)| group(key) != group(keys.key(0)))
    }

    /// Whether an MGET would decompress so much that it must be spread over turns. One that is
    /// refused because of its length is not spread.
    fn decompresses_much(&mut self, db: u8, command: &Command<'_>, core: u16) -> bool {
        let (items, raw_bytes) = self.store.engine.compressed();
        let (Command::MGet { keys }, 1..) = (command, items) else { return false };
        let (decompressed, all) = if core == self.env.id {
            data::value_lengths(&mut self.store.engine, keys, db, self.env.ctx.now_ms)
        } else {
            // Assumes that the values on other shards are like this shard's.
            let len = keys.len() * (raw_bytes / items) as usize;
            (len, len)
        };
        decompressed > VALUE_BYTES_PER_OP_MAX
            && self.env.ctx.result_limit.budget().check(all).is_ok()
    }

    /// Whether a command may unblock a client whose own command uses further slots.
    fn may_unblock(&self, session: &Session, spec: &Spec, command: &Command<'_>) -> bool {
        self.worker.has_awaited_slots
            && spec.flags.contains(flags::WRITE)
            && !matches!(session.proto, Proto::Memcached(_))
            && keys_of(command).any(|key| self.is_awaited_slot(slot(key)))
    }

    /// Forwards a script to the shard that has its keys, or runs it as a transaction from here.
    fn place_script(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        (script, keys): (&Command<'_>, Keys<'_>),
        args: Args<'_>,
        wire: &mut impl Wire,
    ) {
        let Some(first) = keys.iter().next().map(|(key, _)| slot(key)) else {
            return self.transact(session, self.work_of(spec, args), wire);
        };
        let home = self.env.routes.core(first);
        let is_with_home = |shard| match self.env.routes.is_local(home) {
            true => shard == home,
            false => {
                [home, shard].contains(&NO_ADDRESS) || self.env.routes.on_same_node(home, shard)
            }
        };
        let has_home = keys.iter().all(|(key, _)| is_with_home(self.env.routes.core(slot(key))));
        // Other shards know neither what the client may do, nor what it reads, nor its address.
        let is_plain = session.is_unrestricted
            && session.tracking.is_none()
            && !self.worker.sessions.monitor_buffer.is_enabled
            && !self.env.logs_script_calls();
        let (may_forward, is_own) = (has_home && is_plain, home == self.env.id);
        // Only its coordinator learns of a script's commit, and can go on before the fsync.
        let awaits_fsync = self.store.awaits_log() && !self.env.routes.is_clustered();
        if may_forward
            && !(is_own && self.is_in_order(session))
            && self.pipelines_script(session, script, keys)
        {
            self.send_request(session, home, first, spec, args);
        } else if may_forward && !is_own && !awaits_fsync {
            self.send_request(session, home, first, spec, args);
            // The script may restart at a later position, and must still precede the next request.
            if session.postponed == Postponed::None {
                (session.postponed, session.ran_transaction) = (Postponed::Next, true);
            }
        } else if let Some(text) = self.redirection(session, first).filter(|_| has_home) {
            self.reply_with_error(session, &text);
        } else {
            self.transact(session, self.work_of(spec, args), wire);
        }
    }

    /// Runs a command on keys as a transaction, unless its client must ask another node.
    fn transact_command(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: &Command<'_>,
        args: Args<'_>,
        wire: &mut impl Wire,
    ) {
        if self.try_transaction_inline(session, &Call::of_client(spec, command, args), wire) {
            return;
        }
        if self.env.routes.is_clustered() && !session.replies.is_empty() {
            // Its locks would overtake an earlier request that is being retried.
            session.postponed = Postponed::This;
            return;
        }
        let mut slots = keys_of(command).map(slot);
        if let Some(first) = slots.next()
            && let Some(text) = self.redirection(session, first)
            && slots.all(|slot| self.env.routes.core(slot) == self.env.routes.core(first))
        {
            return self.reply_with_error(session, &text);
        }
        self.transact(session, self.work_of(spec, args), wire);
    }

    fn run_on_all_shards(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: &Command<'_>,
        args: Args<'_>,
        wire: &mut impl Wire,
    ) {
        // The HTTP thread checks the permissions for the command within.
        if matches!(command, Command::Cluster(ClusterCommand::Call { .. }))
            && !session.profile.is_http
        {
            return self.fail(
                session,
                "ERR CLUSTER CALL is internal: send the command to that node",
                wire,
            );
        }
        // Without locks, it could overtake an earlier request that waits for its own.
        let overtakes = !session.replies.is_empty() && locks_of(spec, command).is_empty();
        session.postponed = if overtakes { Postponed::This } else { Postponed::None };
        if overtakes {
            return;
        }
        if let Command::Scan(scan) = command
            && self.scan_inline(session, scan, wire).is_ok()
        {
            return;
        }
        if matches!(command, Command::DbSize) && self.count_keys_inline(session, wire).is_ok() {
            return;
        }
        if let Command::Info { sections } = command {
            admin::observe_info(session, *sections);
        }
        self.transact(session, self.work_of(spec, args), wire);
    }

    /// Runs a command about the connection or the node.
    fn run_connection_command(
        &mut self,
        session: &mut Session,
        command: &Command<'_>,
        wire: &mut impl Wire,
    ) {
        session.postponed = Postponed::None;
        if self.postpones(session, command) {
            session.postponed = Postponed::This;
            return;
        }
        if self.awaits_publishers(command) {
            session.is_delayed = true;
            return;
        }
        if let Command::Cluster(command) = command
            && self.env.config.is_clustered()
            && let Some(operation) = admin::operation_of(command)
        {
            let ticket = self.reserve_reply(session);
            return self.worker.operations.push((Some(ticket), operation));
        }
        // Another thread changes users and functions. The rest of a pipeline waits for it.
        if let Command::Acl(command) = command
            && let Some(edit) = Edit::of(command)
            && (self.env.config.is_clustered() || edit.needs_disk())
        {
            let ticket = self.reserve_reply(session);
            session.postponed = Postponed::Next;
            return self.worker.operations.push((Some(ticket), Operation::Users(edit)));
        }
        if let Some(change) = admin::change_of(self, session, command) {
            let ticket = self.reserve_reply(session);
            session.postponed = Postponed::Next;
            return match change {
                Ok(change) => self.worker.operations.push((Some(ticket), change)),
                Err(text) => {
                    self.env.answer(self.env.id, ticket, session.proto, |out| out.error(&text))
                }
            };
        }
        if let Command::Publish { topic, channel, text } = *command {
            let ticket = self.reserve_reply(session);
            // Its own message waits behind this reply, where those of later commands could overtake it.
            if session.topics.is_some() {
                session.postponed = Postponed::Next;
            }
            // Other shards only count the receivers, so it is timed here.
            self.env.metrics.runs_elsewhere = false;
            return self.worker.send_message(
                &mut self.env,
                ticket,
                &Publication::new(topic, channel, text),
            );
        }
        if matches!(command, Command::Sync) {
            return self.sync(session);
        }
        if *command == Command::Save
            && let Some(snapshots) = self.env.node_state.snapshots.clone()
        {
            let ticket = self.reserve_reply(session);
            if snapshots.request_with_reply(self.env.id, ticket).is_err() {
                self.env.answer(self.env.id, ticket, session.proto, |out| {
                    out.error(admin::SAVE_IN_PROGRESS)
                });
            }
            return;
        }
        let mut bytes = std::mem::take(&mut self.worker.scratch);
        bytes.clear();
        let mut out = velodrome_protocol::resp::Encoder::new(&mut bytes, session.proto);
        let after = admin::run_on_connection(self, session, command, &mut out);
        if let Some(spec) = session.last_command {
            self.env.metrics.calls.record_reply(spec, &bytes);
            self.env.metrics.reply_bytes = bytes.len();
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
        self.worker.scratch = bytes;
        // The next command of a pipeline must see a change of users.
        if self.worker.sync_users(&mut self.env, wire) {
            self.worker.renew(&mut self.env, session, false, wire);
        }
        match after {
            After::Nothing => {}
            After::Unwatch => self.unwatch(session),
            After::Close => {
                session.closing = true;
                flush_replies(session, wire);
            }
            After::Shutdown(shutdown) => self.worker.shutdown_requested = Some(shutdown),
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
        self.env.metrics.calls.rejected(spec, &text);
        reply(session, wire, |out| out.error(&text));
    }

    /// Answers the current command, whose arguments make no sense.
    #[cold]
    fn reject_arguments(
        &mut self,
        session: &mut Session,
        refused: &CommandError,
        wire: &mut impl Wire,
    ) {
        match refused {
            CommandError::CrossProtocol => self.hang_up(session, wire),
            _ => self.fail(session, &refused.to_string(), wire),
        }
    }

    /// Leaves a browser without a reply. The rest of what it sent may be commands of another website.
    fn hang_up(&mut self, session: &mut Session, wire: &mut impl Wire) {
        session.closing = true;
        wire.close(session.conn);
    }

    /// Answers the current command, which has run, with an error.
    pub(crate) fn fail(&mut self, session: &mut Session, text: &str, wire: &mut impl Wire) {
        let (calls, spec) = (&mut self.env.metrics.calls, session.last_command);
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
        self.env.metrics.calls.rejected(None, "ERR Protocol error");
        reply(session, wire, |out| out.protocol_error(*error));
        session.closing = true;
        flush_replies(session, wire);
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
        let key = match &located.local_key {
            Some(key) if self.may_run_now(session, key.slot, spec) => key,
            _ => return self.send_request(session, located.core, located.slot, spec, args),
        };
        // The key was hashed before a SELECT in the same batch ran.
        let selected;
        let key = if key.db == session.db {
            key
        } else {
            selected = self.store.engine.hasher().key(session.db, key.slot, key.bytes);
            &selected
        };
        if self.is_long(command, key.db) {
            return self.send_long_request(session, (located.core, located.slot), spec, args);
        }
        if self.store.needs_acknowledgement(&self.env, session, spec, key.slot, key.bytes) {
            return self.run_acknowledged(session, spec, command, args, key, wire);
        }
        if self.store.engine.has_records_above(DIRECT_SEND_MEAN_RECORD_BYTES)
            && matches!(command, Command::Get { .. })
            && self.get_long_value(session, key, wire)
        {
            return;
        }
        self.run_on_key(session, spec, command, key, wire);
    }

    /// Answers a GET straight from the value's record. Returns false if that does not pay.
    #[inline(never)]
    fn get_long_value(&mut self, session: &Session, key: &Key<'_>, wire: &mut impl Wire) -> bool {
        if !replies_directly(session) {
            return false;
        }
        let (ctx, engine) = (self.env.context_of(&session.caller()), &mut self.store.engine);
        let Some(value) = data::get_in_place(engine, key, DIRECT_SEND_BYTES_MIN, &ctx) else {
            return false;
        };
        self.env.metrics.reply_bytes = reply_now(session, wire, value);
        self.env.budget.add_output(self.env.metrics.reply_bytes);
        true
    }

    /// Runs a command that the AOF or replicas may have to confirm. Otherwise its reply leaves at once.
    #[inline(never)]
    fn run_acknowledged(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: &Command<'_>,
        args: Args<'_>,
        key: &Key<'_>,
        wire: &mut impl Wire,
    ) {
        let level = session.consistency.unwrap_or(self.env.config.consistency);
        let is_enough = !self.store.awaits_log()
            && (!self.store.replication.is_enabled()
                || level == Consistency::One
                    && !self.store.ledger().is_in_doubt(key.slot)
                    && self
                        .store
                        .may_write_group(&self.env, spec, group_of(key.slot), Level::One)
                        .is_ok());
        if is_enough {
            self.run_on_key(session, spec, command, key, wire);
            self.store.count_changes(&mut self.env);
            return;
        }
        let request = self.own_request(session, key.slot);
        self.run_admitted(self.env.id, &request, (spec, command), args, Some(key));
    }

    /// A request of an own client that this shard runs as if another one had sent it.
    fn own_request(&mut self, session: &mut Session, slot: u16) -> Request {
        let place =
            session.replies.reserve(session.reply_mode != ReplyMode::On, self.env.id, false);
        let (ticket, caller) =
            (Ticket::Reply { conn: session.conn, reply_index: place }, session.caller());
        self.env.mail.outstanding += 1;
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
        let ctx = self.env.context_of(&session.caller());
        let mut executor = self.executor(spec, command, key.db, &ctx);
        reply_with_tail(session, wire, |out| {
            executor.run(out, |engine, out| data::on_key(engine, command, key, &ctx, out))
        });
    }
}

/// Whether a command in a cluster may run before its connection's earlier ones have their replies.
#[inline(never)]
fn keeps_write_order(
    session: &mut Session,
    spec: &'static Spec,
    args: Args<'_>,
    key: Option<&LocatedKey<'_>>,
) -> bool {
    if session.replies.is_empty() {
        session.write_order.reset();
    }
    let only_slot = || {
        let mut slots = spec.keys_in(args).map(|(key, _)| slot(key));
        slots.next().filter(|first| slots.all(|slot| slot == *first))
    };
    let is_queued = session.queued.is_some() && spec.name != "exec";
    is_queued || session.write_order.admit(spec, args, || key.map(|it| it.slot).or_else(only_slot))
}
