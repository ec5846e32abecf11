//! MULTI, EXEC, DISCARD, WATCH and UNWATCH.
//!
//! Unless it can run at once (`inline_exec.rs`), EXEC becomes a transaction that locks all queued and
//! watched slots. Nothing runs unless every watched key is unchanged.

use velodrome_protocol::command::{ClientCommand, Command, CommandError, Keys, Route, Spec, flags};
use velodrome_protocol::resp::Args;
use velodrome_ring::slot;
use velodrome_transactions::Mode;

use crate::limits::{INPUT_BYTES_ALWAYS, KEYS_PER_OP_MAX};
use crate::mail::batch::Message;
use crate::request::operations::WATCHED_MUCH;
use crate::session::Session;
use crate::session::output::reply;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::transaction::job::{Work, places_of, sorts_by_other_slots};

const NESTED_MULTI: &str = "ERR MULTI calls can not be nested";
const EXEC_ALONE: &str = "ERR EXEC without MULTI";
const DISCARD_ALONE: &str = "ERR DISCARD without MULTI";
const LATE_WATCH: &str = "ERR WATCH inside MULTI is not allowed";
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";
const NOT_IN_MULTI: CommandError =
    CommandError::Static("ERR Command not allowed inside a transaction");
const QUEUE_FULL: CommandError = CommandError::Static(
    "ERR the transaction's queue is full: DISCARD it and send fewer commands at a time",
);

impl Shard {
    pub(crate) fn run_multi_command(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: &Command<'_>,
        args: Args<'_>,
        wire: &mut impl Wire,
    ) {
        let queueing = session.queued.is_some();
        match command {
            Command::Multi if queueing => self.fail(session, NESTED_MULTI, wire),
            Command::Exec if !queueing => self.fail(session, EXEC_ALONE, wire),
            Command::Discard if !queueing => self.fail(session, DISCARD_ALONE, wire),
            Command::Watch { .. } if queueing => self.fail(session, LATE_WATCH, wire),
            Command::Multi => {
                session.queued = Some(self.worker.sessions.spare_queue.take().unwrap_or_default());
                reply(session, wire, |out| out.ok());
            }
            Command::Exec => self.exec(session, args, wire),
            Command::Discard => {
                session.queued = None;
                self.unwatch(session);
                reply(session, wire, |out| out.ok());
            }
            Command::Watch { keys } => {
                session.count_watched(keys.iter().map(|(key, _)| key));
                session.watch(places_of(*keys, &self.env.routes));
                match self.watch_inline(session, *keys) {
                    Some(true) => reply(session, wire, |out| out.ok()),
                    Some(false) => self.fail(session, WATCHED_MUCH, wire),
                    None => self.transact(session, self.work_of(spec, args), wire),
                }
            }
            _ => {
                self.unwatch(session);
                reply(session, wire, |out| out.ok());
            }
        }
    }

    /// Watches keys at once if this shard can acquire their stores. Returns whether there is memory for all.
    fn watch_inline(&mut self, session: &Session, keys: Keys<'_>) -> Option<bool> {
        let is_possible = keys.len() <= KEYS_PER_OP_MAX
            && !self.store.replication.is_enabled()
            && self.is_in_order(session)
            && keys.iter().all(|(key, _)| self.acquire_store_of(slot(key), Mode::Shared).is_ok());
        let (caller, now_ms) = (session.caller(), self.env.ctx.now_ms);
        let watch = |(key, _)| {
            self.stamp(slot(key), Mode::Shared);
            let shard = self.env.routes.core(slot(key));
            self.with_store(shard, |it| it.store.start_watching(&it.env, &caller, key, now_ms))
        };
        is_possible.then(|| keys.iter().all(watch))
    }

    /// Queues a command after MULTI.
    pub(crate) fn queue(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        command: Option<&Command<'_>>,
        args: Args<'_>,
        wire: &mut impl Wire,
    ) {
        let Some(queued) = session.queued.as_mut() else { return };
        // A command without a reply would leave a gap in EXEC's array.
        let mute = matches!(command, Some(Command::Client(ClientCommand::Reply { .. })));
        let refused = if mute || spec.flags.contains(flags::NO_MULTI) {
            Some(NOT_IN_MULTI)
        } else if queued.args.len_bytes() > INPUT_BYTES_ALWAYS
            && !self.may_queue(queued.memory_bytes(), wire)
        {
            Some(QUEUE_FULL)
        } else {
            None
        };
        if let Some(refused) = refused {
            return self.reject(session, Some(spec), &refused, wire);
        }
        let range = queued.args.push_received(args);
        queued.commands.push((spec, range));
        match command.map(|command| (command, command.route())) {
            Some((Command::Eval { .. }, _)) | None => queued.needs_coordinator = true,
            Some((_, Route::Key(key))) => queued.touch(slot(key)),
            Some((command, Route::Keys(keys))) => {
                keys.iter().for_each(|(key, _)| queued.touch(slot(key)));
                queued.has_multi_key |= keys.len() > 1 && !velodrome_data::is_bulk(command);
                queued.needs_coordinator |=
                    keys.len() > KEYS_PER_OP_MAX || sorts_by_other_slots(command);
            }
            Some(_) => queued.needs_coordinator = true,
        }
        queued.may_be_long |= command.is_some_and(velodrome_data::may_be_long);
        queued.may_amplify |= command.is_some_and(velodrome_data::may_amplify);
        queued.flags = queued.flags.and(spec.flags);
        // It is timed when it runs.
        self.env.metrics.runs_elsewhere = true;
        reply(session, wire, |out| out.encoded(b"+QUEUED\r\n"));
    }

    fn exec(&mut self, session: &mut Session, args: Args<'_>, wire: &mut impl Wire) {
        let Some(queued) = session.queued.as_ref() else { return };
        match self.hold_for_exec(session, queued) {
            Ok(shards) => return self.exec_inline(session, shards, wire),
            Err(obstacle) if self.postpone(session, obstacle) => return,
            Err(_) => {}
        }
        let Some(mut queued) = session.queued.take() else { return };
        queued.exec_name = args.get(0).try_into().unwrap_or(*b"EXEC");
        if queued.has_error {
            self.unwatch(session);
            return self.fail(session, ABORTED, wire);
        }
        queued.keeps_position =
            self.pipelines_exec(session, &queued) && self.is_self_contained(session, &queued);
        let watched = std::mem::take(&mut session.watching);
        self.transact(session, Work::Exec { queued, watched }, wire);
    }

    /// Removes all keys that a client watches, on every shard.
    pub(crate) fn unwatch(&mut self, session: &mut Session) {
        self.end_watch(&std::mem::take(&mut session.watching), session.id);
    }

    /// Removes a client from the shards of its watched keys.
    pub(super) fn end_watch(&mut self, watched: &[(u16, u16)], watcher: u64) {
        let mut shards: Vec<u16> = watched.iter().map(|(shard, _)| *shard).collect();
        shards.sort_unstable();
        shards.dedup();
        for shard in shards {
            // The client's next WATCH may run here before a message would arrive.
            if self.acquire_store(shard).is_ok() {
                self.acquired_store(shard).engine.effects_mut().watch.forget(watcher);
            } else if self.env.mail.outbox.get_mut(shard).is_some() {
                self.env.send(shard, Message::Unwatch { watcher });
            }
        }
    }
}
