//! The state of a command that runs on several shards (a "gather").
//!
//! The coordinator enters the shards in ascending order, so two transactions never wait for each
//! other. The last shard gets its batch together with the request to enter; the others run theirs
//! once all shards have been entered. A gather always runs to its end, even if its client
//! disconnects, so no slot stays held.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use velodrome_data::{ItemTransfer, OverBudget, ResultLimit, ZeroCopyValue};
use velodrome_engine::Cursor;
use velodrome_net::ConnId;
use velodrome_protocol::resp::{Elements, Encoded, Encoder, Proto, Reply};

use crate::mail::argument_buffer::ArgumentBuffer;
use crate::mail::batch::{Caller, Request, SlotSet, TransactionBatch, TransactionId};
use crate::mail::key_filter::KeyFilter;
use crate::session::replies::ReadyReply;
use crate::transaction::combine::Step;
use crate::transaction::evaluation::Evaluation;
use crate::transaction::exec::Exec;
use crate::transaction::planner::Then;

/// One shard's part of the command.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) shard: u16,
    pub(crate) slots: SlotSet,
    /// What it runs; taken when it is sent.
    pub(crate) batch: TransactionBatch,
}

/// SCAN, which goes on with further shards until it has enough keys.
#[derive(Debug)]
pub(crate) struct Scanning {
    pub(crate) caller: Caller,
    pub(crate) args: ArgumentBuffer,
    /// The COUNT option.
    pub(crate) count: u64,
    /// Until then it begins again where a node has died.
    pub(crate) until_ms: u64,
    /// Everything before has been visited.
    pub(crate) next: Option<Cursor>,
    /// What this round asks for, one part each.
    pub(crate) runs: Vec<Run>,
    /// How many keys were found, and their bytes in the reply.
    pub(crate) found: usize,
    pub(crate) keys: Vec<u8>,
}

/// FLUSHALL, KEYS or another command on all keys of a cluster, which begins again if it has missed a group.
#[derive(Debug)]
pub(crate) struct KeyspaceCommand {
    pub(crate) conn: ConnId,
    /// The place of its reply.
    pub(crate) place: u32,
    pub(crate) caller: Caller,
    pub(crate) args: ArgumentBuffer,
    /// No attempt begins later.
    pub(crate) until_ms: u64,
}

/// Neighbouring slots of one shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    pub(crate) from: Cursor,
    pub(crate) shard: u16,
    /// The slot behind the last one.
    pub(crate) end: usize,
}

/// A command that was split over several shards, before it starts.
#[derive(Debug, Default)]
pub(crate) struct Scattered {
    pub(crate) steps: Vec<Step>,
    pub(crate) part_count: u32,
    /// Ascending by shard.
    pub(crate) members: Vec<Member>,
    /// Hold no slots: the parts need not run at the same moment.
    pub(crate) loose: bool,
    /// Which keys of the slots are meant, if they are many.
    pub(crate) filter: Option<Arc<KeyFilter>>,
    /// EXEC: the client whose watched keys must be unchanged.
    pub(crate) watcher: Option<u64>,
    /// WATCH: the client that starts to watch.
    pub(crate) begins_to_watch: Option<u64>,
    /// EXEC: the queued commands, which are planned one round at a time.
    pub(crate) exec: Option<Exec>,
    /// What follows this round, if it is not the last.
    pub(crate) then: Option<Then>,
    pub(crate) scanning: Option<Box<Scanning>>,
    pub(crate) keyspace_command: Option<Box<KeyspaceCommand>>,
    /// The script in progress.
    pub(crate) evaluation: Option<Box<Evaluation>>,
    /// Whose script has changed something, once it is over.
    pub(crate) writer: Option<Caller>,
    /// Who gets the reply, if that is not an own client: the shard that has sent the request.
    pub(crate) asker: Option<(u16, Request)>,
}

impl Scattered {
    /// Work that asks no shard, because its reply is known.
    pub(crate) fn known(reply: Vec<u8>) -> Self {
        Self { steps: vec![Step::Known(reply)], loose: true, ..Self::default() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Waiting to enter `members[at]`.
    Entering { at: usize },
    /// All shards have been entered; their answers are arriving.
    Running,
}

/// A command in progress on several shards.
#[derive(Debug)]
pub(crate) struct Gather {
    pub(crate) id: TransactionId,
    pub(crate) conn: ConnId,
    /// The place of its reply in the connection's queue.
    pub(crate) place: u32,
    pub(crate) proto: Proto,
    pub(crate) phase: Phase,
    pub(crate) work: Scattered,
    /// The shards keep the slots after their batch, for another round.
    pub(crate) keeps: bool,
    /// This round changes nothing. Its answers tell whether everything before will last.
    pub(crate) closes: bool,
    /// How many shards change something that the log must have together; 0 if there are fewer than two.
    pub(crate) shares: u16,
    /// The answers of this round's parts.
    parts: Vec<Option<Part>>,
    bytes: Vec<u8>,
    missing: u32,
    /// The items that parts have fetched, with the numbers of the parts.
    pub(crate) fetched: Vec<(u32, ItemTransfer)>,
    /// The reply as far as it is complete.
    pub(crate) reply: ReadyReply,
    /// A part's answer was dropped because memory was short.
    pub(crate) left_out: bool,
    /// Length of the large values and fetched items that it keeps in memory.
    kept_bytes: usize,
    /// The addresses of these large values.
    kept_values: BTreeSet<usize>,
}

/// A part's answer: the position of its bytes, and the large value that belongs into them.
#[derive(Debug)]
struct Part {
    bytes: Range<usize>,
    value: Option<ZeroCopyValue>,
    /// For how many parts it stands. More than one only in an MGET, where the next places stay empty.
    count: u32,
}

impl Gather {
    pub(crate) fn new(
        id: TransactionId,
        conn: ConnId,
        place: u32,
        proto: Proto,
        work: Scattered,
    ) -> Self {
        let missing = work.part_count;
        let mut reply = ReadyReply::default();
        if let Some(exec) = &work.exec {
            let header = Reply::Array(exec.queued.commands.len());
            Encoder::new(&mut reply.bytes, proto).write(header);
        }
        let parts = (0..missing).map(|_| None).collect();
        let phase = Phase::Entering { at: 0 };
        Self {
            id,
            conn,
            place,
            proto,
            phase,
            work,
            keeps: true,
            closes: false,
            shares: 0,
            parts,
            bytes: Vec::new(),
            missing,
            fetched: Vec::new(),
            reply,
            left_out: false,
            kept_bytes: 0,
            kept_values: BTreeSet::new(),
        }
    }

    /// Whether another round follows this one.
    pub(crate) fn goes_on(&self) -> bool {
        self.work.then.is_some()
            || self.work.evaluation.is_some()
            || self.work.exec.as_ref().is_some_and(|exec| !exec.is_planned())
    }

    /// Bytes held for the reply, without large values.
    pub(crate) fn held_bytes(&self) -> usize {
        self.bytes.len() + self.reply.bytes.len()
    }

    /// Accounts for a large value in an answer. The same value costs nothing again, unless a script gets copies of it.
    pub(crate) fn keep_value(
        &mut self,
        tail: &ZeroCopyValue,
        limit: ResultLimit,
    ) -> Result<(), OverBudget> {
        let address = Arc::as_ptr(&tail.value).addr();
        if self.work.evaluation.is_some() || !self.kept_values.contains(&address) {
            self.keep(tail.value.len(), limit)?;
            self.kept_values.insert(address);
        }
        Ok(())
    }

    /// Accounts for bytes that it keeps beside its answers. The first always fit, so that any one key can be read.
    pub(crate) fn keep(&mut self, bytes: usize, limit: ResultLimit) -> Result<(), OverBudget> {
        if self.kept_bytes > 0 && bytes > 0 {
            limit.budget().check(self.kept_bytes + bytes)?;
        }
        self.kept_bytes += bytes;
        Ok(())
    }

    /// Makes room in the reply for the answers of this round.
    pub(crate) fn reserve_reply(&mut self) {
        self.reply.bytes.reserve(self.bytes.len());
    }

    /// Whether this part has not answered yet.
    pub(crate) fn awaits(&self, part: u32) -> bool {
        matches!(self.parts.get(part as usize), Some(None))
    }

    /// Stores the answer of these parts; true if it was the last one missing.
    fn fill(&mut self, parts: Range<u32>, bytes: &[u8], value: Option<ZeroCopyValue>) -> bool {
        let (start, count) = (self.bytes.len(), parts.len() as u32);
        self.bytes.extend_from_slice(bytes);
        let slot = &mut self.parts[parts.start as usize];
        assert!(slot.is_none(), "a part answers once");
        *slot = Some(Part { bytes: start..self.bytes.len(), value, count });
        self.missing -= count;
        self.missing == 0
    }

    /// The answers of `count` parts from `first` on. All must have arrived.
    pub(crate) fn parts(&self, first: u32, count: u32) -> Vec<Cow<'_, [u8]>> {
        let parts = self.parts[first as usize..(first + count) as usize].iter();
        let whole = |part: &Part| {
            let bytes = &self.bytes[part.bytes.clone()];
            match &part.value {
                Some(ZeroCopyValue { value, trailing_len: after }) => {
                    let (before, after) = bytes.split_at(bytes.len() - usize::from(*after));
                    Cow::Owned([before, value, after].concat())
                }
                None => Cow::Borrowed(bytes),
            }
        };
        parts.map(|part| whole(part.as_ref().expect("every part has answered"))).collect()
    }

    /// The first answer of this round that is an error.
    pub(crate) fn error(&self) -> Option<&[u8]> {
        let answers = self.parts.iter().flatten().map(|part| &self.bytes[part.bytes.clone()]);
        answers.into_iter().find(|answer| answer.first() == Some(&b'-'))
    }

    /// Appends the answers of these parts to the reply. Large values are passed on by reference.
    pub(crate) fn pass_on(&mut self, first: u32, count: u32) {
        for part in first..first + count {
            let Part { bytes, value, .. } = self.take(part);
            self.reply.extend(&self.bytes[bytes], value);
        }
    }

    /// The same for parts of an MGET, whose answers are arrays of values. Those of one shard must be passed on in
    /// ascending order.
    pub(crate) fn pass_on_values(&mut self, mut next: u32, mut wanted: u32) {
        while wanted > 0 {
            let Part { bytes, value, count } = self.take(next);
            let answer = &self.bytes[bytes.clone()];
            // An error has no header, and neither has what is left of an array.
            let values =
                if answer.starts_with(b"*") { Encoded(answer).elements().rest } else { answer };
            let (taken, mut left) = (count.min(wanted), Elements { count: 0, rest: b"" });
            (next, wanted) = (next + taken, wanted - taken);
            if taken < count {
                left = Elements { count: count as usize, rest: values };
                left.nth(taken as usize - 1);
                let bytes = bytes.end - left.rest.len()..bytes.end;
                self.parts[next as usize] = Some(Part { bytes, value: None, count: count - taken });
            }
            self.reply.extend(&values[..values.len() - left.rest.len()], value);
        }
    }

    fn take(&mut self, part: u32) -> Part {
        self.parts[part as usize].take().expect("every part has answered and was not taken before")
    }

    /// Starts another round.
    pub(crate) fn begin(&mut self, part_count: u32, steps: Vec<Step>, then: Option<Then>) {
        (self.work.part_count, self.work.steps, self.work.then) = (part_count, steps, then);
        self.bytes.clear();
        self.parts.clear();
        self.parts.resize_with(part_count as usize, || None);
        (self.missing, self.left_out) = (part_count, false);
        if self.reply.values.is_empty() {
            self.kept_bytes = 0;
            self.kept_values.clear();
        }
    }
}

/// The gathers that one shard coordinates.
#[derive(Debug, Default)]
pub(crate) struct Gathers {
    places: Vec<Option<Gather>>,
    free: Vec<u32>,
    serial: u32,
    /// Bytes held by all of them.
    held_bytes: usize,
}

impl Gathers {
    /// How many are in progress.
    pub(crate) fn len(&self) -> usize {
        self.places.len() - self.free.len()
    }

    /// The id for the next gather, to be stored with [`Gathers::put`].
    pub(crate) fn next_id(&mut self, shard: u16) -> TransactionId {
        let place = self.free.pop().unwrap_or_else(|| {
            self.places.push(None);
            (self.places.len() - 1) as u32
        });
        self.serial = self.serial.wrapping_add(1);
        TransactionId { shard, table_index: place, serial: self.serial }
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Stores a gather under its id.
    pub(crate) fn put(&mut self, gather: Gather) {
        let place = gather.id.table_index as usize;
        assert!(self.places[place].is_none(), "the place is free");
        self.held_bytes += gather.held_bytes();
        self.places[place] = Some(gather);
    }

    /// Stores the answer of these parts; true if it was the last one missing.
    pub(crate) fn fill(
        &mut self,
        id: TransactionId,
        parts: Range<u32>,
        bytes: &[u8],
        value: Option<ZeroCopyValue>,
    ) -> bool {
        let Some(gather) = self.get(id) else { return false };
        let complete = gather.fill(parts, bytes, value);
        self.held_bytes += bytes.len();
        complete
    }

    /// Takes back an id that is not or no longer used.
    pub(crate) fn give_back(&mut self, id: TransactionId) {
        self.free.push(id.table_index);
    }

    /// The gathers in which one of these shards takes part.
    pub(crate) fn ids_with(&self, shards: &Range<u16>) -> Vec<TransactionId> {
        let takes_part =
            |gather: &&Gather| gather.work.members.iter().any(|it| shards.contains(&it.shard));
        self.places.iter().flatten().filter(takes_part).map(|gather| gather.id).collect()
    }

    /// The scripts in progress.
    pub(crate) fn evaluations(&mut self) -> impl Iterator<Item = &mut Evaluation> {
        self.places.iter_mut().flatten().filter_map(|gather| gather.work.evaluation.as_deref_mut())
    }

    /// The gather with this id, if it is still in progress.
    pub(crate) fn get(&mut self, id: TransactionId) -> Option<&mut Gather> {
        self.places.get_mut(id.table_index as usize)?.as_mut().filter(|gather| gather.id == id)
    }

    /// Takes a gather out. It, or at least its id, must be given back.
    pub(crate) fn lend(&mut self, id: TransactionId) -> Option<Gather> {
        self.get(id)?;
        let gather = self.places[id.table_index as usize].take()?;
        self.held_bytes -= gather.held_bytes();
        Some(gather)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction::combine::Combine;

    fn scattered(part_count: u32) -> Scattered {
        let steps = vec![Step::Parts { first: 0, count: part_count, combine: Combine::Sum }];
        Scattered { steps, part_count, ..Scattered::default() }
    }

    #[test]
    fn values_of_two_shards_are_put_back_into_order() {
        let (id, conn) = (Gathers::default().next_id(0), ConnId::new(1, 1));
        let mut gather = Gather::new(id, conn, 0, Proto::Resp2, scattered(6));
        assert!(!gather.fill(3..5, b"*2\r\n$1\r\nb\r\n$2\r\n*e\r\n", None));
        assert!(!gather.fill(5..6, b"-ERR f\r\n", None));
        assert!(gather.fill(0..3, b"*3\r\n$1\r\na\r\n$-1\r\n$1\r\nd\r\n", None));
        for (first, count) in [(0, 1), (3, 1), (1, 2), (4, 2)] {
            gather.pass_on_values(first, count);
        }
        let reply = String::from_utf8(gather.reply.bytes).unwrap().replace("\r\n", " ");
        assert_eq!(reply, "$1 a $1 b $-1 $1 d $2 *e -ERR f ");
    }

    #[test]
    fn parts_come_in_any_order() {
        let mut gathers = Gathers::default();
        let id = gathers.next_id(3);
        let conn = ConnId::new(1, 1);
        gathers.put(Gather::new(id, conn, 0, Proto::Resp2, scattered(2)));
        assert!(!gathers.fill(id, 1..2, b":2\r\n", None));
        assert!(gathers.fill(id, 0..1, b":1\r\n", None));
        assert_eq!(gathers.held_bytes(), 8);
        let gather = gathers.lend(id).expect("it is there");
        assert_eq!(gather.parts(0, 2), [&b":1\r\n"[..], b":2\r\n"]);
        assert!(gathers.get(id).is_none() && gathers.held_bytes() == 0);
        gathers.give_back(id);
        let next = gathers.next_id(3);
        assert_eq!(next.table_index, id.table_index);
        assert_ne!(next, id);
        assert_eq!(gathers.len(), 1);
    }
}
