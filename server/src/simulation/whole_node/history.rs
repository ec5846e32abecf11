//! What the clients have sent and received, and whether that is strictly serializable.
//!
//! Each write appends its own id to its keys, so their final values tell the order of all writes. That
//! gives every dependency between two transactions, and the check takes linear time.

use std::time::Duration;

use crate::simulation::actor::Reply;

pub(super) const KEYS: usize = 6;
const ELEMENT_LEN: usize = 4;

#[derive(Debug, Default)]
pub(super) struct History(Vec<Transaction>);

#[derive(Debug)]
pub(super) struct Transaction {
    keys: Vec<usize>,
    is_write: bool,
    sent_at: Duration,
    /// `None` if the connection was closed first.
    end: Option<(Duration, Outcome)>,
}

#[derive(Debug)]
pub(super) enum Outcome {
    /// By key: its value, or after a write its length.
    Done(Vec<Reply>),
    Rejected(String),
    Uncertain,
}

/// By key: the ids of its writes.
pub(super) type Orders = Vec<Vec<usize>>;

impl Transaction {
    pub(super) fn new(keys: Vec<usize>, is_write: bool, sent_at: Duration) -> Self {
        Self { keys, is_write, sent_at, end: None }
    }

    fn replies(&self) -> Option<(Duration, &[Reply])> {
        match &self.end {
            Some((at, Outcome::Done(replies))) => Some((*at, replies)),
            Some((_, Outcome::Rejected(_) | Outcome::Uncertain)) | None => None,
        }
    }

    fn rejection(&self) -> Option<&str> {
        match &self.end {
            Some((_, Outcome::Rejected(text))) => Some(text),
            Some((_, Outcome::Done(_) | Outcome::Uncertain)) | None => None,
        }
    }
}

impl History {
    pub(super) fn key(number: usize) -> String {
        format!("key:{number}")
    }

    /// What the write with this id appends.
    pub(super) fn element(id: usize) -> String {
        assert!(id < 1 << (4 * ELEMENT_LEN));
        format!("{id:0ELEMENT_LEN$x}")
    }

    /// The number of transactions, and so the id of the next.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn begin(&mut self, transaction: Transaction) {
        self.0.push(transaction);
    }

    pub(super) fn end(&mut self, id: usize, at: Duration, outcome: Outcome) {
        self.0[id].end = Some((at, outcome));
    }

    pub(super) fn is_write(&self, id: usize) -> bool {
        self.0[id].is_write
    }

    pub(super) fn acknowledged_writes(&self) -> usize {
        self.0.iter().filter(|it| it.is_write && it.replies().is_some()).count()
    }

    /// The error replies.
    pub(super) fn rejections(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(Transaction::rejection)
    }

    /// What the first read of all keys has found that has an id of at least `from`.
    pub(super) fn audit(&self, from: usize) -> Option<Orders> {
        let (_, replies) = self.0[from..]
            .iter()
            .filter(|it| it.keys.len() == KEYS)
            .find_map(Transaction::replies)?;
        Some(replies.iter().map(ids_in).collect())
    }

    /// Checks what holds after any loss: a write takes effect at most once, and never if it was rejected.
    pub(super) fn check_origins(&self, orders: &Orders) -> Result<(), String> {
        for (key, order) in orders.iter().enumerate() {
            let mut is_present = vec![false; self.len()];
            for &id in order {
                let write = &self.0[id];
                if std::mem::replace(&mut is_present[id], true) {
                    return Err(format!("key {key} has write {id} twice: {write:?}"));
                }
                if !write.is_write || !write.keys.contains(&key) || write.rejection().is_some() {
                    return Err(format!("key {key} has write {id}, which is {write:?}"));
                }
            }
        }
        Ok(())
    }

    /// Forgets the reads that have seen a write which was neither acknowledged nor kept.
    pub(super) fn forget_early_reads(&mut self, orders: &Orders) {
        let is_gone = |id: &usize| {
            self.0[*id].replies().is_none() && !orders.iter().any(|order| order.contains(id))
        };
        let is_early = |id: &usize| {
            let replies = self.0[*id].replies().filter(|_| !self.is_write(*id));
            replies.is_some_and(|(_, values)| values.iter().flat_map(ids_in).any(|it| is_gone(&it)))
        };
        let early: Vec<_> = (0..self.len()).filter(is_early).collect();
        early.into_iter().for_each(|id| self.0[id].end = None);
    }

    /// Checks that one order explains all replies, and respects real time.
    pub(super) fn check_serializable(&self, orders: &Orders) -> Result<(), String> {
        let mut successors = vec![Vec::new(); self.len()];
        for pair in orders.iter().flat_map(|order| order.windows(2)) {
            successors[pair[0]].push(pair[1]);
        }
        for (id, transaction) in self.0.iter().enumerate() {
            if transaction.is_write {
                self.check_write(id, orders)?;
                continue;
            }
            let replies = transaction.replies().map_or(&[][..], |(_, replies)| replies);
            for (&key, reply) in transaction.keys.iter().zip(replies) {
                let seen = ids_in(reply);
                if !orders[key].starts_with(&seen) {
                    return Err(format!(
                        "read {id} has seen lost writes of key {key}: {:?}",
                        transaction.sent_at
                    ));
                }
                seen.last().into_iter().for_each(|&write| successors[write].push(id));
                successors[id].extend(orders[key].get(seen.len()));
            }
        }
        self.check_schedule(&successors)
    }

    fn check_write(&self, id: usize, orders: &Orders) -> Result<(), String> {
        let write = &self.0[id];
        let end_in = |key: &usize| {
            orders[*key].iter().position(|it| *it == id).map(|at| (at + 1) * ELEMENT_LEN)
        };
        let ends: Vec<_> = write.keys.iter().map(end_in).collect();
        let is_right = match write.replies() {
            Some((_, replies)) => ends
                .iter()
                .map(|end| end.map(|it| Reply::Integer(it as i64)))
                .eq(replies.iter().cloned().map(Some)),
            None => ends.iter().all(|end| end.is_some() == ends[0].is_some()),
        };
        match is_right {
            true => Ok(()),
            false => Err(format!("write {id} ends at {ends:?} in its keys, and is {write:?}")),
        }
    }

    /// Gives each transaction the earliest time after its predecessors, which must precede its reply.
    fn check_schedule(&self, successors: &[Vec<usize>]) -> Result<(), String> {
        let mut awaited = vec![0; self.len()];
        successors.iter().flatten().for_each(|&id| awaited[id] += 1);
        let mut earliest: Vec<_> = self.0.iter().map(|it| it.sent_at).collect();
        let mut ready: Vec<_> = (0..self.len()).filter(|id| awaited[*id] == 0).collect();
        while let Some(id) = ready.pop() {
            if let Some((at, _)) = self.0[id].replies().filter(|(at, _)| *at < earliest[id]) {
                return Err(format!(
                    "transaction {id} ended at {at:?}, and follows one sent at {:?}",
                    earliest[id]
                ));
            }
            for &next in &successors[id] {
                earliest[next] = earliest[next].max(earliest[id]);
                awaited[next] -= 1;
                ready.extend((awaited[next] == 0).then_some(next));
            }
        }
        match awaited.iter().position(|count| *count > 0) {
            Some(id) => Err(format!("transaction {id} depends on a cycle")),
            None => Ok(()),
        }
    }
}

fn ids_in(value: &Reply) -> Vec<usize> {
    let id = |bytes| usize::from_str_radix(str::from_utf8(bytes).unwrap(), 16).unwrap();
    match value {
        Reply::Bulk(text) => text.as_bytes().chunks(ELEMENT_LEN).map(id).collect(),
        Reply::Null => Vec::new(),
        other => panic!("{other:?} is no value"),
    }
}

#[test]
fn anomalies_are_found() {
    let at = Duration::from_secs;
    let check = |read_at: u64, seen: [&str; 2], orders: [&[usize]; 2]| {
        let mut history = History::default();
        history.begin(Transaction::new(vec![0, 1], true, at(1)));
        history.end(0, at(3), Outcome::Done(vec![Reply::Integer(4); 2]));
        history.begin(Transaction::new(vec![0, 1], false, at(read_at)));
        history.end(1, at(read_at), Outcome::Done(seen.map(|it| Reply::Bulk(it.into())).into()));
        let orders = orders.map(Vec::from).into();
        history
            .check_origins(&orders)
            .and(history.check_serializable(&orders))
            .err()
            .unwrap_or_default()
    };
    let (none, both, half) = (["", ""], ["0000", "0000"], ["0000", ""]);
    assert_eq!([check(2, none, [&[0]; 2]), check(2, both, [&[0]; 2])], ["", ""]);
    assert!(check(4, none, [&[0]; 2]).contains("follows one"), "a stale read");
    assert!(check(0, both, [&[0]; 2]).contains("follows one"), "a read of the future");
    assert!(check(2, half, [&[0]; 2]).contains("cycle"), "a read of half a transaction");
    assert!(check(2, none, [&[0], &[]]).contains("ends at"), "a lost write");
    assert!(check(2, none, [&[0], &[0, 0]]).contains("twice"));
}
