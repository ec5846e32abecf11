//! Commands that wait for elements: BLPOP, BLMOVE, BZPOPMIN and their relatives.
//!
//! Such a command is tried like one that does not wait. If it finds nothing, the shards of its keys are told who
//! waits, and call when there is something. Until its reply, its client runs nothing else.

use velodrome_control::features::Features;
use velodrome_data::{WaitCondition, blocking_keys, wait_conditions};
use velodrome_net::ConnId;
use velodrome_protocol::command::{Command, Spec, flags};
use velodrome_protocol::resp::Args;
use velodrome_ring::replication::Member;

use crate::limits::TICK_MS;
use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::batch::Message;
use crate::request::several_shards::SPREAD;
use crate::session::blocked::Blocked;
use crate::session::output::flush_replies;
use crate::session::replies::ReadyReply;
use crate::session::wire::Wire;
use crate::session::{ReplyMode, Session};
use crate::shard::Shard;
use crate::tracking::SharedBytes;
use crate::tracking::blocking::BlockRequest;
use crate::transaction::combine::{Combine, encoded};
use crate::transaction::planner::Planner;

const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
/// Refusals that are over soon.
const PASSING: [&[u8]; 4] = [b"-TRYAGAIN", b"-CLUSTERDOWN", b"-NOQUORUM", b"-LOADING"];

impl Shard {
    /// Runs such a command for the first time.
    pub(super) fn begin_to_wait(
        &mut self,
        session: &mut Session,
        command: &Command<'_>,
        args: Args<'_>,
        wait_ms: u64,
    ) {
        let Some(keys) = blocking_keys(command) else { return };
        let cores: Vec<u16> =
            keys.iter().map(|(key, _)| self.routes.core(velodrome_ring::slot(key))).collect();
        if !self.may_send(session, cores.iter().copied()) {
            return;
        }
        if cores.iter().any(|core| !self.routes.on_same_node(cores[0], *core)) {
            return self.answer_own(session, SPREAD);
        }
        let place = session.replies.reserve(session.reply_mode != ReplyMode::On, self.id, false);
        let since_ms = self.ctx.now_ms;
        session.blocked = Some(Box::new(Blocked {
            args: telling(command, args),
            reply_index: place,
            since_ms,
            until_ms: (wait_ms > 0).then(|| since_ms.saturating_add(wait_ms)),
            fails_on_wrong_type: true,
            is_parked: false,
            ready_keys: Vec::new(),
            must_poll: false,
            shards: Vec::new(),
            error: None,
        }));
        session.in_multi_shard_command = true;
        self.try_to_end_wait(session);
    }

    /// Tries the command of a client that waits, with the key for which it was called if there is one.
    fn try_to_end_wait(&mut self, session: &mut Session) {
        let Some(mut blocked) = session.blocked.take() else { return };
        // Another node's client may have pushed an element while CLIENT PAUSE delays the writes of ours.
        let writes = |spec: &Spec| spec.flags.contains(flags::WRITE);
        if self.pausing() && Spec::lookup_valid(blocked.args.all()).is_some_and(writes) {
            (blocked.is_parked, blocked.must_poll) = (true, true);
            session.blocked = Some(blocked);
            return;
        }
        blocked.is_parked = false;
        let key = blocked.ready_keys.pop();
        let called = key.as_ref().and_then(|key| with_key(blocked.args.all(), &key.0));
        // An element has come. If it cannot go on from there, the target is to blame.
        blocked.fails_on_wrong_type |= key.is_some() && called.is_none();
        let (args, caller) = (called.as_ref().unwrap_or(&blocked.args).all(), session.caller());
        let command = Command::decode(args).expect("it was decoded before");
        let keys = blocking_keys(&command).expect("it has keys");
        let id = self.transactions.gathers.next_id(self.id);
        let mut planner = Planner::new(id);
        let then = match self.only_shard_of(keys) {
            Some(core) => {
                let slots = keys.iter().map(|(key, _)| velodrome_ring::slot(key));
                slots.for_each(|slot| planner.touch(core, slot));
                planner.piece(core, velodrome_ring::slot(keys.key(0)), caller, args.iter());
                planner.step_of_last(1, Combine::Same);
                None
            }
            None => self.plan_first_round(caller, &command, args, keys, &mut planner),
        };
        let mut work = planner.finish();
        let reaches = |shard: u16| self.routes.is_local(shard) || self.reaches(shard);
        if !work.members.iter().all(|member| reaches(member.shard)) || self.spans_nodes(&work) {
            self.transactions.gathers.give_back(id);
            (blocked.is_parked, blocked.must_poll) = (true, true);
            session.blocked = Some(blocked);
            return;
        }
        work.then = then;
        let place = blocked.reply_index;
        session.blocked = Some(blocked);
        self.start_at(session, id, work, place);
    }

    /// Whether a client goes on waiting after this reply of an attempt. If its time is over, the reply says so.
    pub(super) fn goes_on_waiting(
        &mut self,
        session: &mut Session,
        reply: &mut ReadyReply,
    ) -> bool {
        let Some(mut blocked) = session.blocked.take() else { return false };
        let told = reply.bytes.strip_prefix(LAST_IDS);
        let is_nothing =
            told.is_some() || [&b"$-1\r\n"[..], b"*-1\r\n", b"_\r\n"].contains(&&reply.bytes[..]);
        if let Some(request) = told.and_then(|ids| with_ids(blocked.args.all(), ids)) {
            blocked.args = request;
        }
        let is_passing = PASSING.iter().any(|code| reply.bytes.starts_with(code));
        let is_other = !blocked.fails_on_wrong_type && reply.bytes.starts_with(b"-WRONGTYPE");
        if !(is_nothing || is_passing || is_other) {
            self.forget_wait(session.id, &blocked);
            return false;
        }
        let is_over = blocked.until_ms.is_some_and(|until_ms| until_ms <= self.ctx.now_ms);
        if is_over || session.closing {
            self.forget_wait(session.id, &blocked);
            *reply = over(session, &blocked);
            return false;
        }
        (blocked.fails_on_wrong_type, blocked.is_parked) = (false, true);
        let is_called = !blocked.ready_keys.is_empty();
        if !is_called {
            self.await_elements(session, &mut blocked, is_passing);
        }
        session.blocked = Some(blocked);
        if is_called {
            self.try_to_end_wait(session);
        }
        true
    }

    /// Tells the shards of its keys that a client waits.
    fn await_elements(&mut self, session: &Session, blocked: &mut Blocked, is_passing: bool) {
        let command = Command::decode(blocked.args.all()).expect("it was decoded before");
        let mut wanted: Vec<(u16, Vec<(SharedBytes, WaitCondition)>)> = Vec::new();
        for (key, wish) in wait_conditions(&command) {
            let core = self.routes.core(velodrome_ring::slot(key));
            let key = (SharedBytes(key.into()), wish);
            match wanted.iter_mut().find(|(other, _)| *other == core) {
                Some((_, keys)) => keys.push(key),
                None => wanted.push((core, vec![key])),
            }
        }
        blocked.must_poll = is_passing;
        for shard in std::mem::take(&mut blocked.shards) {
            if wanted.iter().all(|(core, _)| *core != shard) {
                self.send(shard, Message::Unblock { client: session.id });
            }
        }
        for (core, keys) in wanted {
            let knows = |features: Features| features.contains(Features::COLLECTIONS);
            if !self.routes.is_local(core) && !self.features_of(core).is_some_and(knows) {
                blocked.must_poll = true;
                continue;
            }
            blocked.shards.push(core);
            let (conn, client, since_ms) = (session.conn, session.id, blocked.since_ms);
            let db = session.db;
            self.send(core, Message::Block(BlockRequest { conn, client, since_ms, db, keys }));
        }
        let until_ms = blocked.until_ms.unwrap_or(u64::MAX);
        self.sessions.next_block_timeout_ms = self.sessions.next_block_timeout_ms.min(until_ms);
    }

    fn forget_wait(&mut self, client: u64, blocked: &Blocked) {
        for shard in &blocked.shards {
            self.send(*shard, Message::Unblock { client });
        }
    }

    /// The client of a session that is gone waits no more.
    pub(crate) fn end_wait(&mut self, session: &mut Session) {
        if let Some(blocked) = session.blocked.take() {
            self.forget_wait(session.id, &blocked);
        }
    }

    /// A client of `from` waits for keys of this shard.
    pub(crate) fn awaited_by(&mut self, from: u16, wanted: &BlockRequest) {
        self.engine.effects_mut().waiting.add(from, wanted);
        self.engine.effects_mut().refresh_listeners();
    }

    /// Calls the clients for whom there may be something now.
    pub(crate) fn call_waiting(&mut self) {
        let mut waiting = std::mem::take(&mut self.engine.effects_mut().waiting);
        for look in waiting.take_checks() {
            let (db, bytes) = &look.db_key;
            let key = self.engine.hasher().key(*db, velodrome_ring::slot(bytes), bytes);
            let called = waiting.wake(&look, |wish| wish.available(&self.engine, &key, &self.ctx));
            for waiter in called {
                let (conn, client, key) =
                    (waiter.conn, waiter.client, SharedBytes(bytes[..].into()));
                self.send(waiter.shard, Message::KeyReady { conn, client, key });
            }
        }
        self.engine.effects_mut().waiting = waiting;
    }

    /// There may be something at this key for a client that has waited for it.
    pub(crate) fn called(
        &mut self,
        conn: ConnId,
        client: u64,
        key: SharedBytes,
        wire: &mut impl Wire,
    ) {
        let Some(mut session) = self.take_session(conn) else { return };
        // The call may be for an earlier command of the client, which has timed out meanwhile.
        if session.id == client
            && let Some(blocked) = session.blocked.as_mut().filter(|it| awaits(it, &key.0))
        {
            blocked.ready_keys.push(key);
            if blocked.is_parked && wire.has_hung_up(conn) {
                self.end_wait(&mut session);
                wire.close(conn);
            } else if blocked.is_parked {
                self.try_to_end_wait(&mut session);
            }
        }
        self.put_session(session);
    }

    /// Lets clients that wait try again: all after keys have moved, otherwise those whom nobody would call.
    pub(crate) fn retry_waits(&mut self, all: bool) {
        let retries = |session: &&Session| {
            session.blocked.as_ref().is_some_and(|it| it.is_parked && (all || it.must_poll))
        };
        let waiting: Vec<ConnId> = self.sessions().filter(retries).map(|it| it.conn).collect();
        for conn in waiting {
            let Some(mut session) = self.take_session(conn) else { continue };
            self.try_to_end_wait(&mut session);
            self.put_session(session);
        }
    }

    /// Closes the blocked clients that have gone unnoticed, because they are not read from.
    pub(crate) fn close_hung_up_waiters(&mut self, wire: &mut impl Wire) {
        let unread = self.sessions().filter(|it| it.paused && it.blocked.is_some());
        let gone: Vec<ConnId> =
            unread.map(|it| it.conn).filter(|it| wire.has_hung_up(*it)).collect();
        for conn in gone {
            wire.close(conn);
            self.give_up_wait(conn, wire);
        }
    }

    /// A link to this node has ended or begun, so it may have forgotten the blocked clients of this shard. They
    /// try again at the next tick.
    pub(crate) fn register_waits_again(&mut self, node: Member) {
        let is_there = |shard: &u16| self.routes.peer(*shard).is_some_and(|it| it.member == node);
        let sessions = self.sessions.by_conn.iter_mut().flatten();
        for blocked in sessions.filter_map(|session| session.blocked.as_mut()) {
            blocked.must_poll |= blocked.shards.iter().any(is_there);
        }
    }

    /// Answers the clients whose time to wait is over.
    pub(crate) fn end_waits(&mut self, wire: &mut impl Wire) {
        let now_ms = self.ctx.now_ms;
        if now_ms < self.sessions.next_block_timeout_ms {
            return;
        }
        self.sessions.next_block_timeout_ms = u64::MAX;
        let mut over_now = Vec::new();
        for session in self.sessions.by_conn.iter().flatten() {
            let parked = session.blocked.as_ref().filter(|blocked| blocked.is_parked);
            match parked.and_then(|blocked| blocked.until_ms) {
                Some(until_ms) if until_ms <= now_ms => over_now.push(session.conn),
                Some(until_ms) => {
                    self.sessions.next_block_timeout_ms =
                        self.sessions.next_block_timeout_ms.min(until_ms);
                }
                None => {}
            }
        }
        over_now.into_iter().for_each(|conn| self.give_up_wait(conn, wire));
    }

    /// Answers a client that waits with nothing.
    pub(crate) fn give_up_wait(&mut self, conn: ConnId, wire: &mut impl Wire) {
        let Some(mut session) = self.take_session(conn) else { return };
        if let Some(blocked) = session.blocked.take_if(|blocked| blocked.is_parked) {
            self.forget_wait(session.id, &blocked);
            session.in_multi_shard_command = false;
            session.replies.fill(blocked.reply_index, over(&session, &blocked));
            flush_replies(&mut session, wire);
        }
        self.put_session(session);
        self.wake(conn);
    }

    /// CLIENT UNBLOCK: ends the wait of a client of this shard in the next turn. Returns whether there is one.
    pub(crate) fn unblock(&mut self, client: u64, is_refused: bool) -> bool {
        let now_ms = self.ctx.now_ms;
        let mut all = self.sessions.by_conn.iter_mut().flatten();
        let found = all.find(|session| session.id == client);
        let Some(blocked) = found.and_then(|session| session.blocked.as_mut()) else {
            return false;
        };
        (blocked.until_ms, blocked.error) = (Some(now_ms), is_refused.then(|| UNBLOCKED.into()));
        self.sessions.next_block_timeout_ms = now_ms;
        true
    }

    /// When the next wait ends.
    pub(crate) fn wait_due_ms(&self) -> Option<u64> {
        let due_ms =
            Some(self.sessions.next_block_timeout_ms).filter(|due_ms| *due_ms < u64::MAX)?;
        Some(due_ms.max(self.ctx.now_ms).min(self.ctx.now_ms + 1000 * TICK_MS))
    }
}

/// How XREAD tells the last ids of streams that have nothing new.
const LAST_IDS: &[u8] = b"+$ ";

/// The request as it is tried. What `$` means is found out by the first attempt.
fn telling(command: &Command<'_>, args: Args<'_>) -> ArgumentBuffer {
    let mut request = ArgumentBuffer::default();
    match command {
        Command::ReadStreams(read) if read.group.is_none() => {
            let words = [args.get(0), b"TELLLAST"];
            request.push(words.into_iter().chain(args.slice(1).iter()));
        }
        _ => drop(request.push(args.iter())),
    }
    request
}

/// The request of XREAD with these ids; `None` if another node has told something else.
fn with_ids(args: Args<'_>, ids: &[u8]) -> Option<ArgumentBuffer> {
    let ids: Vec<&[u8]> = ids.trim_ascii().split(|byte| *byte == b' ').collect();
    let mut request = ArgumentBuffer::default();
    request.push(args.iter().take(args.len().checked_sub(ids.len())?).chain(ids));
    Command::decode(request.all()).is_ok().then_some(request)
}

/// Whether a blocked command names this key.
fn awaits(blocked: &Blocked, key: &[u8]) -> bool {
    let command = Command::decode(blocked.args.all()).expect("it was decoded before");
    wait_conditions(&command).iter().any(|(awaited, _)| *awaited == key)
}

/// The request with one of its keys alone; `None` if it is about two at once.
fn with_key(args: Args<'_>, key: &[u8]) -> Option<ArgumentBuffer> {
    let Ok(Command::MultiPop { keys, count, .. }) = Command::decode(args) else { return None };
    let words: Vec<&[u8]> = match count {
        None => vec![args.get(0), key, b"0"],
        Some(_) => {
            let options = args.slice(3 + keys.len());
            [args.get(0), b"0", b"1", key].into_iter().chain(options.iter()).collect()
        }
    };
    let mut request = ArgumentBuffer::default();
    request.push(words.into_iter());
    Some(request)
}

/// The reply when nothing has come.
fn over(session: &Session, blocked: &Blocked) -> ReadyReply {
    let bytes = encoded(session.proto, |out| match &blocked.error {
        Some(text) => out.error(text),
        None => out.null_array(),
    });
    ReadyReply { bytes, values: Vec::new() }
}
