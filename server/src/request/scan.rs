//! SCAN: the keys in the order of their slots, whichever shards of whichever nodes have them.
//!
//! A cursor means the same everywhere, so it does not matter if slots move between two pages. A page comes from the shard
//! that has the cursor's slot. If it has too few keys until its next slot of another shard, more and more of the
//! following runs of slots are asked together.
//!
//! ```text
//!   slots    │ run of shard 2 │ run of shard 0 │ run of shard 5 │ …
//!   round 1  ├──── page ──────┤
//!   round 2                   ├──── page ──────┼──── page ──┤   the next cursor
//! ```

use velodrome_control::features::Features;
use velodrome_data as data;
use velodrome_engine::{Cursor, SLOT_COUNT};
use velodrome_net::ConnId;
use velodrome_protocol::command::Scan;
use velodrome_protocol::resp::{Args, Elements, Encoded, Encoder, Proto, Reply};
use velodrome_ring::slot;

use crate::limits::RETRY_WAIT_MS_MAX;
use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::batch::{Caller, Request, Scope};
use crate::request::several_shards::LEFT_OUT;
use crate::session::wire::Wire;
use crate::session::{ReplyMode, Session};
use crate::shard::Shard;
use crate::transaction::combine::{Combine, Step, encoded};
use crate::transaction::gather::{Gather, Run, Scanning};
use crate::transaction::planner::Planner;

/// The part of a cursor that says where it stands. The release before has the place of a shard above it.
const CURSOR_BITS: u32 = 44;

impl Shard {
    /// Starts a client's SCAN.
    pub(super) fn begin_scan(&mut self, session: &mut Session, scan: &Scan<'_>, args: Args<'_>) {
        let place = session.replies.reserve(session.reply_mode != ReplyMode::On, self.id, false);
        session.in_multi_shard_command = true;
        let scanning = Scanning {
            caller: session.caller(),
            args: ArgumentBuffer::of(args),
            count: scan.count,
            until_ms: self.ctx.now_ms + RETRY_WAIT_MS_MAX,
            next: Some(Cursor(scan.cursor & ((1 << CURSOR_BITS) - 1))),
            runs: Vec::new(),
            found: 0,
            keys: Vec::new(),
        };
        self.scan_runs((session.conn, place, session.proto), scanning, 1);
    }

    /// Asks for the next `width` runs of slots.
    fn scan_runs(
        &mut self,
        (conn, place, proto): (ConnId, u32, Proto),
        mut scanning: Scanning,
        width: usize,
    ) {
        let id = self.transactions.gathers.next_id(self.id);
        let mut planner = Planner::new(id);
        let Scanning { caller, count, found, .. } = scanning;
        scanning.runs = self.runs_from(scanning.next, caller.scope, width);
        for run in &scanning.runs {
            let lacking = count.saturating_sub(found as u64).max(1);
            let words = self.words_for(run, &scanning.args, lacking);
            // Whoever cannot be reached at the moment is awaited here.
            let is_there = self.routes.is_local(run.shard) || self.reaches(run.shard);
            let shard = if is_there { run.shard } else { self.id };
            planner.piece_on(shard, caller, words.iter().map(Vec::as_slice));
        }
        let mut work = planner.finish();
        (work.loose, work.scanning) = (true, Some(Box::new(scanning)));
        let is_empty = work.part_count == 0;
        self.transactions.gathers.put(Gather::new(id, conn, place, proto, work));
        match is_empty {
            true => self.transactions.rounds_over.push_back(id),
            false => self.run_members(id),
        }
    }

    fn words_for(&self, run: &Run, args: &ArgumentBuffer, count: u64) -> Vec<Vec<u8>> {
        let mut words = vec![b"SCAN".to_vec(), run.from.0.to_string().into_bytes()];
        words.extend(args.all().slice(2).iter().map(<[u8]>::to_vec));
        // If an option is given twice, the last one counts.
        words.extend([b"COUNT".to_vec(), count.to_string().into_bytes()]);
        let features = self.features_of(run.shard);
        if features.is_none_or(|features| features.contains(Features::SCAN_SLOT)) {
            words.extend([b"SLOT".to_vec(), run.from.slot().to_string().into_bytes()]);
        }
        words
    }

    /// The runs of neighbouring slots that one shard has, among those that a client sees.
    pub(super) fn runs_from(&self, from: Option<Cursor>, scope: Scope, width: usize) -> Vec<Run> {
        let is_seen = |shard| match scope {
            Scope::Cluster => true,
            Scope::Node => self.routes.is_local(shard),
            Scope::Core => shard == self.id,
        };
        let (mut runs, mut next) = (Vec::new(), from);
        while runs.len() < width
            && let Some(from) = next.filter(|from| from.slot() < SLOT_COUNT)
        {
            let shard = self.routes.core(from.slot() as u16);
            let end = self.end_of_run(from.slot());
            if is_seen(shard) {
                runs.push(Run { from, shard, end });
            }
            next = Some(Cursor::at(end));
        }
        runs
    }

    /// The first slot from this one on that another shard has.
    fn end_of_run(&self, from: usize) -> usize {
        let shard = self.routes.core(from as u16);
        let is_other = |slot: &usize| self.routes.core(*slot as u16) != shard;
        (from..SLOT_COUNT).find(is_other).unwrap_or(SLOT_COUNT)
    }

    /// All runs of a round have answered.
    pub(super) fn scan_round_over(&mut self, mut gather: Gather, wire: &mut impl Wire) {
        let Some(mut scanning) = gather.work.scanning.take() else { return };
        let width = scanning.runs.len();
        if gather.left_out {
            Encoder::new(&mut gather.reply.bytes, gather.proto).error(LEFT_OUT);
            return self.end(gather, wire);
        }
        let parts = gather.parts(0, gather.work.part_count);
        let failed = parts.iter().find(|part| Encoded(part).is_error());
        if let Some(error) = failed {
            // A node has died. Its keys are served again soon.
            if error.starts_with(b"-TRYAGAIN") && self.ctx.now_ms < scanning.until_ms {
                return self.scan_again(gather, *scanning);
            }
            gather.reply.bytes = error.to_vec();
            return self.end(gather, wire);
        }
        let runs = std::mem::take(&mut scanning.runs);
        for (part, run) in parts.iter().zip(&runs) {
            scanning.take_page(&Page::of(Encoded(part)), run);
            if scanning.next != Some(Cursor::at(run.end)) {
                break;
            }
        }
        // Runs that the client does not see lie behind the last one.
        let scope = scanning.caller.scope;
        let rest = self.runs_from(scanning.next, scope, 1);
        scanning.next = rest.first().map(|run| run.from);
        let is_short = (scanning.found as u64) < scanning.count;
        let ended_run =
            runs.last().is_some_and(|run| scanning.next.is_some_and(|next| next.slot() >= run.end));
        if is_short && ended_run {
            let reply = (gather.conn, gather.place, gather.proto);
            self.transactions.gathers.give_back(gather.id);
            return self.scan_runs(reply, *scanning, 2 * width);
        }
        let mut out = Encoder::new(&mut gather.reply.bytes, gather.proto);
        out.write(Reply::Array(2));
        out.bulk_str(&scanning.next.map_or(0, |next| next.0).to_string());
        out.write(Reply::Array(scanning.found));
        out.encoded(&scanning.keys);
        self.end(gather, wire);
    }

    /// Adds a page to a transaction, which holds all slots that it sees.
    pub(super) fn plan_scan(
        &self,
        caller: Caller,
        scan: &Scan<'_>,
        args: Args<'_>,
        planner: &mut Planner,
    ) {
        let from = Some(Cursor(scan.cursor & ((1 << CURSOR_BITS) - 1)));
        let Some(run) = self.runs_from(from, caller.scope, 1).pop() else {
            let empty = encoded(caller.proto, |out| out.encoded(b"*2\r\n$1\r\n0\r\n*0\r\n"));
            return planner.step(Step::Known(empty));
        };
        let words = self.words_for(&run, &ArgumentBuffer::of(args), scan.count);
        planner.touch_all(run.shard);
        planner.piece_on(run.shard, caller, words.iter().map(Vec::as_slice));
        planner.step_of_last(1, Combine::Same);
    }

    /// Repeats a round.
    pub(crate) fn scan_again(&mut self, gather: Gather, mut scanning: Scanning) {
        let width = scanning.runs.len();
        scanning.next = scanning.runs.first().map(|run| run.from);
        self.transactions.gathers.give_back(gather.id);
        self.scan_runs((gather.conn, gather.place, gather.proto), scanning, width);
    }

    /// Answers with a page of this shard. If it was asked for a slot, the page ends at the first slot that another
    /// shard has, and its cursor means the same everywhere.
    pub(super) fn scan(&mut self, from: u16, request: &Request, scan: &Scan<'_>) {
        let own = Cursor(scan.cursor & ((1 << CURSOR_BITS) - 1));
        let moment = self.moment_of(&request.caller);
        let mut page = data::scan_page(&mut self.engine, scan, own, request.caller.db, &moment);
        let next = match scan.slot {
            Some(_) => {
                let end = self.end_of_run(own.slot().min(SLOT_COUNT - 1));
                page.keys.retain(|key| usize::from(slot(key)) < end);
                let next = page.next.map_or(Cursor::at(end), |next| next.min(Cursor::at(end)));
                if next.slot() < SLOT_COUNT { next.0 } else { 0 }
            }
            None => self.cursor_of_before(&request.caller, page.next),
        };
        self.answer(from, request.ticket, request.caller.proto, |out| {
            out.write(Reply::Array(2));
            out.bulk_str(&next.to_string());
            out.write(Reply::Array(page.keys.len()));
            page.keys.iter().for_each(|key| out.bulk(key));
        });
    }

    /// What a node of the release before expects: above the cursor, the shard's place among all.
    fn cursor_of_before(&self, caller: &Caller, next: Option<Cursor>) -> u64 {
        let shards = self.within(caller.scope);
        let at = shards.iter().position(|shard| *shard == self.id).unwrap_or(0) as u64;
        match next {
            Some(cursor) => (at << CURSOR_BITS) | cursor.0,
            None if at + 1 < shards.len() as u64 => (at + 1) << CURSOR_BITS,
            None => 0,
        }
    }
}

impl Scanning {
    /// Takes what a shard has found in its run, and notes where to go on.
    fn take_page(&mut self, page: &Page<'_>, run: &Run) {
        let cursor = Cursor(page.cursor & ((1 << CURSOR_BITS) - 1));
        let end = Cursor::at(run.end);
        let next = if cursor == Cursor(0) { end } else { cursor.min(end) };
        for key in page.keys {
            // A shard of the release before goes on with its next run.
            if Cursor::at(slot(key.bulk()).into()) < next {
                self.keys.extend_from_slice(key.0);
                self.found += 1;
            }
        }
        self.next = Some(next);
    }
}

/// A reply to SCAN.
struct Page<'a> {
    cursor: u64,
    keys: Elements<'a>,
}

impl<'a> Page<'a> {
    fn of(reply: Encoded<'a>) -> Self {
        let mut inside = reply.elements();
        let cursor = inside.next().and_then(|cursor| cursor.text().parse().ok()).unwrap_or(0);
        Self { cursor, keys: inside.next().unwrap_or(Encoded(b"")).elements() }
    }
}
