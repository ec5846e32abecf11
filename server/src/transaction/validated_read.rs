//! `MGET` and `EXISTS` on several nodes, without locks.
//!
//! ```text
//!   other nodes   ── read ──►              ── validate ──►
//!   this node                  ── read ──►
//! ```
//!
//! Each node reads its keys in one step, and returns their version (`runtime/validated_read.rs`). If no
//! version has changed by the second round, all values were current while this node read its own.
//! Otherwise the command takes locks. At consistency `one`, nothing is validated.
//!
//! A node also returns the *age* of its values: for how long it has seen their versions stand. If all are
//! older than the command, they were current when it began, and the second round is skipped. Like a lease,
//! this compares only durations between nodes.

use std::iter;

use smallvec::SmallVec;
use velodrome_config::Consistency;
use velodrome_ids::ShardId;
use velodrome_protocol::command::{Command, Keys, Spec};
use velodrome_protocol::resp::{ArgumentBuffer, Encoded, Encoder};
use velodrome_transactions::Reply;

use crate::limits::KEYS_PER_OP_MAX;
use crate::mail::batch::{Caller, Message};
use crate::mail::distributed::{KeysVersion, Read};
use crate::mail::step::OpResult;
use crate::planted::Bug;
use crate::transaction::exchange::{Action, ExchangeHandle};
use crate::transaction::job::Job;

/// The length of a version in an answer.
const VERSION_LEN: usize = "$24\r\n\r\n".len() + size_of::<KeysVersion>();
/// The length of an age in an answer.
const AGE_LEN: usize = "$8\r\n\r\n".len() + size_of::<u64>();
/// A longer command takes locks, under which it can pause.
const KEYS_MAX: usize = 2048;

/// One such command.
pub(super) struct ValidatedRead<'a> {
    exchange: &'a ExchangeHandle,
    caller: Caller,
    spec: &'static Spec,
    keys: Keys<'a>,
    pieces: Vec<Piece>,
    /// For each key, the index of its piece.
    piece_of: Vec<usize>,
}

/// Keys that one node reads in a step.
struct Piece {
    /// A shard of that node.
    to: ShardId,
    indexes: SmallVec<u16, 16>,
    /// Their version, their age and the reply, once they are read.
    answer: Vec<u8>,
}

impl Piece {
    /// The age of its values, and their reply.
    fn age_ns_and_reply(&self) -> (u64, Encoded<'_>) {
        let rest = &self.answer[VERSION_LEN..];
        let age_ns = Encoded(rest).bulk().try_into().map_or(0, u64::from_le_bytes);
        (age_ns, Encoded(rest.get(AGE_LEN..).unwrap_or_default()))
    }
}

impl<'a> ValidatedRead<'a> {
    /// `None` for other jobs, and if the client wants replicas to confirm its reads.
    pub(super) fn of(exchange: &'a ExchangeHandle, job: &'a Job) -> Option<Self> {
        let (spec, Command::MGet { keys } | Command::Exists { keys }) = job.command()? else {
            return None;
        };
        let (view, caller) = (&exchange.get().view, job.caller);
        if keys.len() > KEYS_MAX
            || job.client_shard != view.shard
            || caller.reports_cost
            || caller.consistency.is_some_and(|level| level != Consistency::One)
        {
            return None;
        }
        let (mut pieces, mut piece_of) = (Vec::<Piece>::new(), Vec::with_capacity(keys.len()));
        for (index, (key, _)) in (0..).zip(keys.iter()) {
            let to = match view.routes.shard_of_key(caller.db, key) {
                shard if view.routes.is_local(shard) => view.shard,
                shard => view.routes.peer(shard)?.addresses.start,
            };
            let open =
                pieces.iter().rposition(|it| it.to == to && it.indexes.len() < KEYS_PER_OP_MAX);
            let at = open.unwrap_or_else(|| {
                pieces.push(Piece { to, indexes: SmallVec::new(), answer: Vec::new() });
                pieces.len() - 1
            });
            pieces[at].indexes.push(index);
            piece_of.push(at);
        }
        let applies = pieces.iter().any(|it| it.to != view.shard)
            && pieces.iter().all(|it| view.reaches(it.to));
        applies.then_some(Self { exchange, caller, spec, keys, pieces, piece_of })
    }

    /// Returns the reply; `None` if the command needs locks.
    pub(super) async fn run(mut self) -> Option<Reply> {
        self.exchange.get().begin_attempt();
        let (is_valid, exchange) = (self.read().await, self.exchange);
        if is_valid {
            return Some(Reply::of(self.caller.proto, |out| self.write(out)));
        }
        let slots = exchange.get().view.routes.slots(self.caller.db);
        let counted =
            self.pieces.iter().filter(|it| !it.answer.is_empty()).flat_map(|it| &it.indexes);
        exchange.get().counted_slots =
            counted.map(|at| slots.of(self.keys.key((*at).into()))).collect();
        exchange.perform(Action::Restart).await;
        None
    }

    async fn read(&mut self) -> bool {
        let (shard, level, began_ns) = {
            let exchange = &mut *self.exchange.get();
            exchange.began_ns = Some(exchange.now_ns);
            (exchange.view.shard, exchange.view.level_of(&self.caller), exchange.now_ns)
        };
        let own = self.pieces.iter().position(|it| it.to == shard);
        let is_other = |at| Some(at) != own;
        if level == Consistency::One {
            return self.round(|_| true, false).await;
        }
        if Bug::EarlyOwnRead.is_planted() {
            return self.round(|_| true, false).await && self.round(is_other, true).await;
        }
        // To validate the first piece too early is as good as not to.
        let is_validated = |at| is_other(at) && !(Bug::EarlyValidation.is_planted() && at == 0);
        self.round(is_other, false).await
            && self.round(|at| !is_other(at), false).await
            && (self.are_older_than(began_ns) || self.round(is_validated, true).await)
    }

    /// Whether all values are known to have been current at `began_ns`.
    fn are_older_than(&self, began_ns: u64) -> bool {
        let took_ns = self.exchange.get().now_ns.saturating_sub(began_ns);
        // The margin is for clocks that run at different rates.
        let needed_ns = if Bug::YoungValues.is_planted() { 0 } else { took_ns + took_ns / 4 };
        self.pieces.iter().all(|it| it.age_ns_and_reply().0 > needed_ns)
    }

    /// Reads or validates some pieces. Returns whether all have succeeded.
    async fn round(&mut self, is_asked: impl Fn(usize) -> bool, is_validation: bool) -> bool {
        let asked = (0..self.pieces.len()).filter(|at| is_asked(*at));
        self.exchange.get().begin_round();
        for Piece { to, indexes, .. } in asked.clone().map(|at| &self.pieces[at]) {
            let (mut exchange, mut args) = (self.exchange.get(), ArgumentBuffer::default());
            let words = iter::once(self.spec.name.as_bytes())
                .chain(indexes.iter().map(|at| self.keys.key((*at).into())));
            args.reserve(1 + indexes.len(), words.clone().map(<[u8]>::len).sum());
            args.push(words);
            let (ticket, caller) = (exchange.add_part(), self.caller);
            let read = Read { ticket, caller, args, is_validation, waited: Default::default() };
            exchange.send(*to, Message::Read(read));
        }
        if self.exchange.unless_aborted(self.exchange.flush()).await.is_err() {
            return false;
        }
        let mut has_succeeded = true;
        for (index, at) in asked.enumerate() {
            match self.exchange.get().take_result(index) {
                OpResult::Reply { bytes, .. }
                    if bytes.starts_with(b"$") && bytes.len() >= VERSION_LEN =>
                {
                    match is_validation {
                        true => has_succeeded &= self.pieces[at].answer.starts_with(&bytes),
                        false => self.pieces[at].answer = bytes,
                    }
                }
                _ => has_succeeded = false,
            }
        }
        has_succeeded
    }

    fn write(&self, out: &mut Encoder<'_>) {
        let replies = self.pieces.iter().map(|it| it.age_ns_and_reply().1);
        if let Some(error) = replies.clone().find(|it| it.is_error()) {
            return out.encoded(error.0);
        }
        if self.spec.name == "exists" {
            return out.integer(replies.map(Encoded::integer).sum());
        }
        out.bytes().reserve(self.pieces.iter().map(|it| it.answer.len()).sum());
        let mut values: SmallVec<_, 8> = replies.map(Encoded::elements).collect();
        out.array(self.keys.len());
        for at in &self.piece_of {
            match values[*at].next() {
                Some(value) => out.encoded(value.0),
                None => out.null(),
            }
        }
    }
}
