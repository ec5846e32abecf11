//! The history that clients observed, and two consistency checkers for it.

use std::collections::{BTreeMap, BTreeSet};

use crate::replication::{Level, Version};

/// A client's operation on a key. Every written value is unique, and keys start with value 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Read,
    Write(u64),
    /// Compare-and-set: writes the second value if the key has the first.
    Swap(u64, u64),
}

#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) key: u64,
    pub(crate) request: Request,
    pub(crate) level: Level,
    /// The primary confirms a read with a barrier even if it has a lease.
    pub(crate) uses_barrier: bool,
    /// Times are positions in the order of all events.
    pub(crate) called: u64,
    /// None as long as the outcome is unknown.
    pub(crate) returned: Option<u64>,
    /// Rejected operations had no effect.
    pub(crate) rejected: bool,
    /// The value that the operation found, or the one that it wrote, with its version.
    pub(crate) seen: (Version, u64),
}

impl Operation {
    fn wrote(&self) -> bool {
        match self.request {
            Request::Read => false,
            Request::Write(_) => true,
            Request::Swap(_, new) => self.seen.1 == new,
        }
    }

    /// Only confirmed operations carry guarantees. Writes at `Level::One` may be lost.
    fn is_confirmed(&self) -> bool {
        self.returned.is_some() && self.level != Level::One
    }
}

/// Runs both checkers on each key's history.
pub(crate) fn check(operations: &[Operation]) -> Result<(), String> {
    let mut by_key: BTreeMap<u64, Vec<&Operation>> = BTreeMap::new();
    for operation in operations.iter().filter(|operation| !operation.rejected) {
        by_key.entry(operation.key).or_default().push(operation);
    }
    by_key.values().try_for_each(|operations| {
        check_versions(operations)?;
        check_linearizable(operations)
    })
}

/// No operation observes a version older than one confirmed before it began, and writes get newer
/// versions.
fn check_versions(operations: &[&Operation]) -> Result<(), String> {
    let confirmed = || operations.iter().filter(|operation| operation.is_confirmed());
    let mut values = BTreeMap::new();
    let mut returns: Vec<_> = confirmed().map(|done| (done.returned, done.seen.0)).collect();
    returns.sort_unstable();
    let mut returns = returns.into_iter().peekable();
    let mut newest = Version::default();
    // Operations are in the order of their calls.
    for operation in confirmed() {
        while let Some((_, version)) = returns.next_if(|&(at, _)| at < Some(operation.called)) {
            newest = newest.max(version);
        }
        let (version, value) = operation.seen;
        if version < newest || version == newest && operation.wrote() {
            return Err(format!("{newest:?} was confirmed before {operation:?}"));
        }
        if *values.entry(version).or_insert(value) != value {
            return Err(format!("another value had the version of {operation:?}"));
        }
    }
    Ok(())
}

/// Searches for a linearization that explains every result, just in time: an operation takes effect
/// only when a returning one needs it (Lowe, Testing for linearizability, 2017).
fn check_linearizable(operations: &[&Operation]) -> Result<(), String> {
    // A write with an unknown outcome is irrelevant if it was never observed. A compare-and-set
    // starts after the write that it depends on, so one backward pass finds all relevant ones.
    let confirmed = operations.iter().filter(|operation| operation.is_confirmed());
    let mut seen: BTreeSet<u64> = confirmed.map(|operation| operation.seen.1).collect();
    let mut matters = vec![false; operations.len()];
    for (index, operation) in operations.iter().enumerate().rev() {
        matters[index] = operation.is_confirmed()
            || matches!(operation.request, Request::Write(new) | Request::Swap(_, new) if seen.contains(&new));
        if let Request::Swap(old, _) = operation.request
            && matters[index]
        {
            seen.insert(old);
        }
    }
    let mut events = Vec::new();
    for (index, operation) in operations.iter().enumerate().filter(|(index, _)| matters[*index]) {
        events.push((operation.called, index, false));
        if operation.is_confirmed() {
            events.extend(operation.returned.map(|at| (at, index, true)));
        }
    }
    events.sort_unstable();
    // A state is the key's value and the open operations that have taken effect.
    let mut states = BTreeSet::from([(0, BTreeSet::new())]);
    let mut open = BTreeSet::new();
    for (_, index, returns) in events {
        if !returns {
            open.insert(index);
            continue;
        }
        let mut reached = BTreeSet::new();
        let mut untried: Vec<_> = states.iter().cloned().collect();
        while let Some((value, done)) = untried.pop() {
            if done.contains(&index) {
                let mut done = done;
                done.remove(&index);
                reached.insert((value, done));
                continue;
            }
            for &next in open.difference(&done) {
                if let Some(value) = effect(operations[next], value) {
                    let state = (value, done.iter().copied().chain([next]).collect());
                    if states.insert(state.clone()) {
                        untried.push(state);
                    }
                }
            }
        }
        if reached.is_empty() {
            return Err(format!("no order explains {:?}", operations[index]));
        }
        open.remove(&index);
        states = reached;
    }
    Ok(())
}

/// The key's value after the operation, if the operation can happen at `value`.
fn effect(operation: &Operation, value: u64) -> Option<u64> {
    let confirmed = operation.is_confirmed();
    match operation.request {
        Request::Write(new) => Some(new),
        Request::Swap(old, new) if value == old => (!confirmed || operation.wrote()).then_some(new),
        _ => (confirmed && !operation.wrote() && operation.seen.1 == value).then_some(value),
    }
}
