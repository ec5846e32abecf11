//! Processes batches from other shards: requests to run, replies to this shard's requests, and
//! messages.

use velodrome_engine::Key;
use velodrome_metrics::command_times::Extent;
use velodrome_net::ConnId;
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::Args;

use crate::limits::{COMMANDS_PER_BATCH_MAX, REPLY_COPIED_BYTES_MAX};
use crate::mail::parcel::{Item, Note, Parcel, Request, Run, Ticket};
use crate::session::Session;
use crate::session::outlet::{send_ready, settle};
use crate::session::replies::Ready;
use crate::session::wire::Wire;
use crate::shard::Shard;
use crate::shard::detours::detour_conn;
use crate::shard::input::emptied;
use crate::tracking::Reader;

impl Shard {
    /// Processes a batch in order, as far as this turn's reply budget allows.
    pub(crate) fn deliver(&mut self, from: u16, parcel: Parcel, wire: &mut impl Wire) {
        // Nothing published or pushed after a permission was revoked may reach the user.
        self.follow_users(wire);
        self.mail.undelivered.push_back((from, parcel));
        self.deliver_waiting(wire);
    }

    /// Continues with batches that did not fit into an earlier turn.
    pub(crate) fn deliver_waiting(&mut self, wire: &mut impl Wire) {
        while let Some((from, mut parcel)) = self.mail.undelivered.pop_front() {
            if !self.deliver_some(from, &mut parcel, wire) {
                return self.mail.undelivered.push_front((from, parcel));
            }
            parcel.clear();
            if self.routes.is_own(from) {
                self.mail.pool.emptied(from, parcel);
            }
        }
    }

    /// Processes a batch's entries; returns false if some are left for another turn.
    fn deliver_some(&mut self, from: u16, parcel: &mut Parcel, wire: &mut impl Wire) -> bool {
        // Moving quota does not count as work, or two full shards would keep each other awake.
        self.served |= parcel.items.iter().any(|item| !item.is_quota());
        self.metrics.command_times.since_ns = parcel.since_ns;
        while let Some(item) = parcel.items.front() {
            match item {
                Item::Requests(_) => {
                    if !self.run_requests(from, parcel, wire) {
                        return false;
                    }
                }
                Item::Answers { conn, .. }
                | Item::Answer { ticket: Ticket::Reply { conn, .. }, .. } => {
                    let conn = *conn;
                    if conn == detour_conn() {
                        self.detours_over(from, parcel);
                    } else {
                        self.answered(from, conn, parcel, wire);
                    }
                }
                Item::Note(note) if self.flow.over() && matches!(**note, Note::Message { .. }) => {
                    return false;
                }
                Item::Answer { .. } | Item::Note(_) => match parcel.items.pop_front() {
                    Some(Item::Note(note)) => self.note(from, *note, wire),
                    Some(Item::Answer { ticket, end, tail })
                        if let Some((transaction, parts)) = ticket.parts() =>
                    {
                        let bytes = parcel.next_answer(end);
                        self.flow.answer_came(bytes.len() / parts.len().max(1));
                        self.parts_came(transaction, parts, bytes, tail, wire);
                    }
                    _ => unreachable!("the front is a message or a partial reply"),
                },
            }
        }
        true
    }

    /// Prefetches and runs a batch of requests from another shard. Returns false if they must wait
    /// for a later turn.
    fn run_requests(&mut self, from: u16, parcel: &mut Parcel, wire: &mut impl Wire) -> bool {
        let lags = self.mail.lagging.is_some_and(|(shard, _)| shard == from);
        if lags
            || self.flow.over()
            || parcel.next_heavy().is_some_and(|args| !self.has_room_for(args))
        {
            return false;
        }
        let mut runs = std::mem::take(&mut self.lists.runs);
        runs.clear();
        parcel.take_requests(COMMANDS_PER_BATCH_MAX, &mut runs);
        let full = self.run_taken(from, parcel, &runs, wire);
        self.lists.runs = runs;
        while let Some(collected) = parcel.take_attached() {
            self.facts.crossing_bytes.sub(from, collected.memory_bytes());
            self.engine.let_go(collected);
        }
        if full {
            self.flow.look(wire.now_ns());
        }
        true
    }

    /// Runs requests taken from a message batch, and puts back those that exceed the turn's reply
    /// budget. Returns whether a full execution batch was taken.
    fn run_taken(
        &mut self,
        from: u16,
        parcel: &mut Parcel,
        runs: &[Run],
        wire: &mut impl Wire,
    ) -> bool {
        let mut keys: Vec<Option<Key<'_>>> = emptied(std::mem::take(&mut self.lists.keys));
        for (run, range) in runs {
            keys.extend(range.clone().map(|at| {
                let crossing = &parcel.requests[at];
                let bytes = crossing.spec?.only_key(parcel.args_of(at))?;
                Some(self.engine.hasher().key(run.caller.db, crossing.slot, bytes))
            }));
        }
        self.engine.prefetch(keys.iter().flatten());
        let (mut located, mut first_left) = (keys.iter(), None);
        'runs: for (run, range) in runs {
            self.metrics.command_times.begin_run(parcel.since_ns, run.caller.if_curious());
            // One value for all requests: building one per request would stall on the stores.
            let mut request = Request::by(run);
            for (at, key) in range.clone().zip(&mut located) {
                let crossing = &parcel.requests[at];
                request.becomes(run.conn, crossing);
                let collected = parcel.attached(at);
                if let Some(collected) = collected {
                    self.engine.offer(collected);
                }
                let args = parcel.args_of(at);
                self.run_crossing(from, crossing.spec, &request, args, key.as_ref(), wire);
                if collected.is_some() {
                    self.engine.end_offer();
                }
                if self.flow.spent() {
                    first_left = Some(at + 1);
                    break 'runs;
                }
            }
        }
        let full = keys.len() == COMMANDS_PER_BATCH_MAX;
        self.lists.keys = emptied(keys);
        if let Some(first) = first_left {
            parcel.put_back(runs, first);
        }
        full
    }

    /// Runs one request of another shard's client.
    #[inline]
    fn run_crossing(
        &mut self,
        from: u16,
        spec: Option<&'static Spec>,
        request: &Request,
        args: Args<'_>,
        key: Option<&Key<'_>>,
        wire: &impl Wire,
    ) {
        let Some(spec) = spec else { return self.answer_unknown(from, request) };
        // Matched by reference, as in `Shard::decode_and_run`.
        match &spec.decode(args) {
            Ok(command) => self.run_timed(spec, args, Extent::Whole, wire, |shard| {
                shard.run_request(from, request, (spec, command), args, key);
            }),
            Err(refused) => self.answer_error(from, request, spec, &refused.to_string()),
        }
    }

    /// Processes the next replies in the batch, all for one connection. The replies that become
    /// ready are sent together.
    fn answered(&mut self, from: u16, conn: ConnId, parcel: &mut Parcel, wire: &mut impl Wire) {
        let mut session = self.take_session(conn);
        let is_own = self.routes.is_own(from);
        if (!is_own || parcel.replies.len() > REPLY_COPIED_BYTES_MAX)
            && let Some(session) = &session
        {
            self.close_if_flooded(session, is_own, wire);
        }
        let crossed = u64::from(from != self.id);
        loop {
            match parcel.items.front() {
                Some(Item::Answers { conn: to, count }) if *to == conn => {
                    let count = *count;
                    parcel.items.pop_front();
                    self.mail.answered(is_own, count);
                    self.metrics.crossed += crossed * u64::from(count);
                    self.take_answers(session.as_deref_mut(), count, parcel, wire);
                }
                Some(Item::Answer { ticket: Ticket::Reply { conn: to, place }, end, .. })
                    if *to == conn =>
                {
                    let (place, end) = (*place, *end);
                    let Some(Item::Answer { tail, .. }) = parcel.items.pop_front() else { break };
                    let bytes = parcel.next_answer(end).to_vec();
                    let copied = tail.as_ref().filter(|_| !is_own).map_or(0, |it| it.value.len());
                    self.flow.answer_came(bytes.len() + copied);
                    self.mail.answered(is_own, 1);
                    self.metrics.crossed += crossed;
                    if let Some(session) = &mut session {
                        let mut ready = Ready { bytes, values: Vec::new() };
                        ready.extend(b"", tail);
                        session.replies.fill(place, ready);
                        send_ready(session, wire);
                    }
                }
                _ => break,
            }
        }
        let Some(mut session) = session else { return };
        settle(&mut session, wire);
        session.output_stalled &= !session.replies.is_empty();
        self.put_session(session);
        self.wake(conn);
    }

    /// Relays the next replies to requests that this shard forwarded.
    fn detours_over(&mut self, from: u16, parcel: &mut Parcel) {
        match parcel.items.pop_front() {
            Some(Item::Answers { count, .. }) => {
                self.mail.answered(self.routes.is_own(from), count);
                for at in parcel.take_answers(count) {
                    let (place, bytes) = parcel.answer(at);
                    self.detour_over(place, bytes, None);
                }
            }
            Some(Item::Answer { ticket: Ticket::Reply { place, .. }, end, tail }) => {
                self.mail.answered(self.routes.is_own(from), 1);
                self.detour_over(place, parcel.next_answer(end), tail);
            }
            _ => unreachable!("the front is a reply"),
        }
    }

    /// Takes `count` replies. Their connection may have been closed.
    fn take_answers(
        &mut self,
        mut session: Option<&mut Session>,
        count: u32,
        parcel: &mut Parcel,
        wire: &mut impl Wire,
    ) {
        for at in parcel.take_answers(count) {
            let (place, bytes) = parcel.answer(at);
            self.flow.answer_came(bytes.len());
            let Some(session) = &mut session else { continue };
            let out = wire.output(session.conn);
            if !out.is_some_and(|out| session.replies.leave(place, bytes, out)) {
                take_answer(session, place, bytes, wire);
            }
        }
    }

    /// The number of requests awaiting a reply from other local shards.
    pub(crate) fn awaited(&self) -> usize {
        self.mail.unanswered - self.detours.own() - self.held.own()
    }

    /// Whether this shard is waiting for other shards: for replies, or for the next step of a
    /// transaction.
    pub(crate) fn awaits_siblings(&self) -> bool {
        self.awaited() > 0 || self.transactions.are_under_way()
    }

    fn note(&mut self, from: u16, note: Note, wire: &mut impl Wire) {
        match note {
            Note::Enter(enter) => self.enter(from, enter),
            Note::Run { transaction, batch, keep } => {
                self.start_batch(from, transaction, batch, keep)
            }
            Note::Leave { transaction, shares } => self.leave(transaction, shares),
            Note::Fetched { transaction, part, item } => {
                self.fetched(transaction, part, item, wire);
            }
            Note::Entered { transaction, clean } => self.entered(transaction, clean, wire),
            Note::Crowded { transaction } => self.crowded(transaction, wire),
            Note::Shown(lines) => self.shown(&lines, wire),
            Note::Message { message, count } => {
                self.take_message(from, &message, count, wire);
                self.flow.look(wire.now_ns());
            }
            Note::Received { number, receivers } => self.count_receivers(number, receivers),
            Note::Stale(stale) => self.invalidate(stale, wire),
            Note::Unread { client } => {
                self.engine.effects_mut().readers.forget(Reader { shard: from, client });
            }
            Note::Prefixes(prefixes) => self.listen(from, prefixes),
            Note::Await(wanted) => self.awaited_by(from, &wanted),
            Note::AwaitNoMore { client } => {
                self.engine.effects_mut().waiting.forget((from, client))
            }
            Note::Called { conn, client, key } => self.called(conn, client, key, wire),
            // Already handled by the link.
            Note::Clock { .. } => {}
            Note::LeaseWanted { asked_ms } => self.lease_wanted(from, asked_ms),
            Note::LeaseGiven(promise) => self.lease_given(from, promise),
            Note::Redirected { from, to, key } => self.redirected((from, to), key.as_ref(), wire),
            Note::RedirectBroken { from, to } => self.redirect_broken(from, to, wire),
            Note::Unwatch { watcher } => self.engine.effects_mut().watch.forget(watcher),
            Note::Adopt { socket, entrance } => self.sessions.arrivals.push((socket, entrance)),
            Note::Routes(routes) => self.reroute(routes),
            Note::Abroad { from, parcel } => {
                self.mail.reach(from);
                self.mail.undelivered.push_back((from, *parcel));
            }
            Note::Short { bytes } => self.replica_is_short(from, bytes),
            Note::Copies(mail) => self.receive_copies(from, mail),
            Note::Slice(slice) => self.take_slice(from, &slice),
            Note::Lost(addresses) => self.lost(&addresses, wire),
            Note::QuotaWanted(quota) => self.quota_wanted(from, quota),
            Note::QuotaGiven(quota) => self.quota_given(from, quota),
            // Only a wake-up: every shard checks for memory requests at the end of its turn.
            Note::MemoryWanted => {}
        }
    }

    /// Sends a message to a shard, which may be this one.
    pub(crate) fn send(&mut self, to: u16, note: Note) {
        self.mail.outbox[usize::from(to)].items.push_back(Item::Note(Box::new(note)));
    }
}

/// Stores a reply in its reserved entry, or sends it at once if no earlier reply is outstanding.
fn take_answer(session: &mut Session, place: u32, bytes: &[u8], wire: &mut impl Wire) {
    // Send the replies that were queued behind the previous one.
    send_ready(session, wire);
    if session.replies.is_front(place) {
        session.replies.drop_front();
        if let Some(out) = wire.output(session.conn) {
            out.extend_from_slice(bytes);
        }
    } else {
        session.replies.fill(place, Ready { bytes: bytes.to_vec(), values: Vec::new() });
    }
}
