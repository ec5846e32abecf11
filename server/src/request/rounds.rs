//! Commands with several rounds: what they read on one shard decides what they write on another.
//!
//! ```text
//! MSETNX, MSETEX  how many keys exist? → write all
//! COPY            fetch the item, does the target exist? → store the copy
//! RENAME          fetch the item → store it under its new key → remove the old one
//! XREADGROUP      are the groups there? → read
//! BITOP           fetch the values → store the result
//! SORT            see `sort.rs`
//! EVAL            see `scripts.rs`
//! ```
//!
//! All slots are held until the last round. An item is removed from its old key only after it is
//! stored under the new one.

use velodrome_data::{self as data, ItemTransfer, NO_KEY};
use velodrome_protocol::command::{Command, Keys, StreamRead};
use velodrome_protocol::resp::{Args, Encoded, Proto};

use crate::mail::batch::Caller;
use crate::shard::Shard;
use crate::transaction::combine::{Combine, Step, encoded};
use crate::transaction::gather::Gather;
use crate::transaction::planner::{Place, Planner, Then, Transfer};

/// The highest id of an entry.
const HIGHEST: &[u8] = b"18446744073709551615-18446744073709551615";

pub(super) enum Next {
    /// The command is done and has this reply.
    Answer(Vec<u8>),
    /// Another round with these pieces, and perhaps more after it.
    Round(Planner, Option<Then>),
}

/// The keys of a command that needs several rounds if they are on different shards, or that is refused
/// then.
pub(crate) fn keys_of_rounds<'a>(command: &Command<'a>) -> Option<Keys<'a>> {
    match command {
        Command::MSetEx { pairs: keys, .. }
        | Command::Rename { keys, .. }
        | Command::Copy { keys, .. }
        | Command::BitOp { keys, .. }
        | Command::ListMove { keys, .. }
        | Command::SetMove { keys, .. }
        | Command::MultiPop { keys, .. }
        | Command::PfCountOrMerge { keys, .. }
        | Command::GeoSearchStore { keys, .. }
        | Command::Sort { keys, .. }
        | Command::RangeStore { keys, .. } => Some(*keys),
        Command::Merge(merge) => Some(merge.keys),
        Command::ReadStreams(read) => Some(read.keys()),
        _ => None,
    }
}

impl Shard {
    /// Plans the first round of a command on keys of several shards; returns what follows it.
    pub(crate) fn plan_first_round(
        &self,
        caller: Caller,
        command: &Command<'_>,
        args: Args<'_>,
        keys: Keys<'_>,
        planner: &mut Planner,
    ) -> Option<Then> {
        if keys_of_rounds(command).is_none() {
            self.plan_keys(caller, command, keys, planner);
            return None;
        }
        if let Some(then) = self.plan_between(caller, command, args, keys, planner) {
            return Some(then);
        }
        if let Command::Sort { .. } = command {
            return self.plan_sort(caller, command, (args, keys), planner);
        }
        let place = |index, db| {
            let (key, caller): (&[u8], _) = (keys.key(index), Caller { db, ..caller });
            let slot = velodrome_ring::slot(key);
            Place { shard: self.routes.core(slot), slot, caller, key: key.to_vec() }
        };
        let (to_db, renames, spares, reply) = match command {
            Command::Rename { nx: false, .. } => (caller.db, true, false, Combine::Ok),
            Command::Rename { nx: true, .. } => (caller.db, true, true, Combine::Number(1)),
            Command::Copy { db, replace, .. } => {
                if let Some(refused) = data::copy_error(&keys, caller.db, *db, &self.ctx) {
                    planner.step(Step::Known(encoded(caller.proto, |out| out.error(refused))));
                    return None;
                }
                (db.map_or(caller.db, |db| db as u8), false, !replace, Combine::Number(1))
            }
            Command::ReadStreams(read) => {
                if read.group.is_none() {
                    self.plan_reads(caller, read, None, planner);
                    return None;
                }
                let mut reads = Planner::new(planner.id());
                self.plan_reads(caller, read, None, &mut reads);
                // Nothing is behind the highest id.
                self.plan_reads(caller, read, Some(HIGHEST), planner);
                return Some(Then::Read(reads));
            }
            Command::BitOp { op, .. } => {
                let sources = data::bit_sources(*op, &keys);
                sources.iter().for_each(|key| planner.fetch(&self.place_of(caller, key.to_vec())));
                let to = place(0, caller.db);
                planner.touch(to.shard, to.slot);
                return Some(Then::Join { op: *op, count: sources.len(), to });
            }
            _ => {
                let existing = match command {
                    Command::MSetEx { condition, .. } => data::required_existing(&keys, *condition),
                    _ => None,
                };
                if let Some(existing) = existing {
                    let mut writes = Planner::new(planner.id());
                    self.plan_keys(caller, command, keys, &mut writes);
                    // If some pair could never be held, the error is already known.
                    if writes.has_parts() {
                        self.plan_keys(caller, &Command::Exists { keys }, keys, planner);
                        return Some(Then::SetIf { existing, writes });
                    }
                }
                self.plan_keys(caller, command, keys, planner);
                return None;
            }
        };
        let (from, to) = (place(0, caller.db), place(1, to_db));
        planner.fetch(&from);
        planner.touch(to.shard, to.slot);
        if spares {
            planner.run(&to, b"EXISTS");
        }
        Some(Then::Put(Transfer { from, to, renames, reply }))
    }

    /// Plans to read each stream by itself, from its own id on or from this one.
    fn plan_reads(
        &self,
        caller: Caller,
        read: &StreamRead<'_>,
        from: Option<&[u8]>,
        planner: &mut Planner,
    ) {
        let count = read.count.to_string();
        let mut options: Vec<&[u8]> = match read.group {
            Some((group, consumer)) => vec![b"XREADGROUP", b"GROUP", group, consumer],
            None => vec![b"XREAD"],
        };
        options.extend(read.no_ack.then_some(&b"NOACK"[..]));
        options.extend(read.returns_last_ids.then_some(&b"TELLLAST"[..]));
        options.extend([b"COUNT", count.as_bytes(), b"STREAMS"]);
        for ((key, _), id) in read.keys().iter().zip(read.ids().iter()) {
            let slot = velodrome_ring::slot(key);
            let words = options.iter().copied().chain([key, from.unwrap_or(id)]);
            planner.piece(self.routes.core(slot), slot, caller, words);
        }
        planner.step_of_last(read.keys().len() as u32, Combine::Streams);
    }

    /// What follows a round of one command: another round, or `None` if the command has its reply.
    pub(crate) fn after(&self, then: Then, gather: &mut Gather) -> Option<(Planner, Option<Then>)> {
        let next = match then {
            Then::Between(between) => self.next_between(*between, gather),
            Then::Sort(arranging) => self.next_sort(*arranging, gather),
            then => self.next_transfer(then, gather),
        };
        match next {
            Next::Round(planner, then) => Some((planner, then)),
            Next::Answer(bytes) => {
                gather.reply.extend(&bytes, None);
                None
            }
        }
    }

    fn next_transfer(&self, then: Then, gather: &mut Gather) -> Next {
        let (fetched, proto) = (std::mem::take(&mut gather.fetched), gather.proto);
        let fetched = fetched.into_iter().map(|(_, item)| item).collect();
        let parts = gather.parts(0, gather.work.part_count);
        let answers = || parts.iter().map(|part| Encoded(part));
        let failed = answers().find(|answer| answer.is_error()).map(|answer| answer.0.to_vec());
        let found = answers().map(Encoded::integer).sum();
        match failed {
            Some(error) => Next::Answer(error),
            None => self.next(then, found, fetched, proto, Planner::new(gather.id)),
        }
    }

    /// What follows a round in which `found` of the checked keys exist and these items were
    /// `fetched`.
    fn next(
        &self,
        then: Then,
        found: i64,
        mut fetched: Vec<ItemTransfer>,
        proto: Proto,
        mut planner: Planner,
    ) -> Next {
        let zero = || Next::Answer(encoded(proto, |out| out.integer(0)));
        match then {
            Then::SetIf { existing, .. } if found != existing => zero(),
            Then::SetIf { writes, .. } | Then::Read(writes) => Next::Round(writes, None),
            Then::Put(transfer) => match fetched.pop() {
                None if transfer.renames => Next::Answer(encoded(proto, |out| out.error(NO_KEY))),
                Some(item) if found == 0 => {
                    let command: &[u8] = if transfer.renames { b"rename" } else { b"copy" };
                    planner.put(&transfer.to, item, command);
                    planner.reply(transfer.reply.clone());
                    let then = transfer.renames.then_some(Then::Remove(transfer));
                    Next::Round(planner, then)
                }
                _ => zero(),
            },
            Then::Remove(Transfer { from, reply, .. }) => {
                planner.remove(&from);
                planner.reply(reply);
                Next::Round(planner, None)
            }
            Then::Between(_) | Then::Sort(_) | Then::Evaluate(_) => {
                unreachable!("others deal with it")
            }
            Then::Join { .. } if fetched.iter().any(ItemTransfer::is_collection) => {
                Next::Answer(encoded(proto, |out| out.error(data::WRONG_TYPE)))
            }
            Then::Join { op, count, to } => {
                let len = match data::combine(op, &fetched, count, &self.ctx) {
                    Some(made) => {
                        let len = made.value().len();
                        planner.put(&to, made, b"bitop");
                        len
                    }
                    None => {
                        planner.run(&to, b"DEL");
                        0
                    }
                };
                planner.reply(Combine::Number(len as i64));
                Next::Round(planner, None)
            }
        }
    }
}
