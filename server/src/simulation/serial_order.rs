//! Searches for a serial order of concurrent operations.
//!
//! A history is serializable if a model that runs the operations one by one produces every recorded
//! reply, and no operation precedes one that completed before it was invoked (strict
//! serializability). An operation without a reply may have run at any later time, or never. The
//! search is exponential in the worst case; it memoises visited states, and histories have at most
//! 64 operations.

use std::collections::HashSet;

use super::actor::Reply;

/// The integer value of each key: first the clients' database, then the other one.
pub(super) type State = Vec<Option<i64>>;

/// An operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Get(usize),
    Set(usize, i64),
    Increment(usize),
    GetMany(Vec<usize>),
    SetMany(Vec<(usize, i64)>),
    SetIfNone(Vec<(usize, i64)>),
    Delete(Vec<usize>),
    Count,
    Flush,
    Rename(usize, usize),
    Copy(usize, usize),
    /// MOVE to the other database.
    Move(usize),
    /// SWAPDB of both databases.
    Swap,
    Exec(Vec<Operation>),
}

/// One operation of a history.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) operation: Operation,
    pub(super) invoked_at: u64,
    /// When the reply arrived and what it was, if one did.
    pub(super) response: Option<(u64, Reply)>,
}

impl Operation {
    /// Runs the operation in the model.
    fn apply(&self, state: &mut State) -> Reply {
        let value = |value: Option<i64>| {
            value.map_or(Reply::Null, |number| Reply::Bulk(number.to_string()))
        };
        match self {
            Self::Get(key) => value(state[*key]),
            Self::Set(key, number) => {
                state[*key] = Some(*number);
                Reply::ok()
            }
            Self::Increment(key) => {
                let sum = state[*key].unwrap_or(0) + 1;
                state[*key] = Some(sum);
                Reply::Integer(sum)
            }
            Self::GetMany(keys) => {
                Reply::Array(keys.iter().map(|key| value(state[*key])).collect())
            }
            Self::SetMany(pairs) => {
                pairs.iter().for_each(|(key, number)| state[*key] = Some(*number));
                Reply::ok()
            }
            Self::SetIfNone(pairs) => {
                let free = pairs.iter().all(|(key, _)| state[*key].is_none());
                if free {
                    pairs.iter().for_each(|(key, number)| state[*key] = Some(*number));
                }
                Reply::Integer(free.into())
            }
            Self::Delete(keys) => {
                let gone = keys.iter().filter(|key| state[**key].take().is_some()).count();
                Reply::Integer(gone as i64)
            }
            Self::Count => {
                let own = &state[..state.len() / 2];
                Reply::Integer(own.iter().flatten().count() as i64)
            }
            Self::Rename(from, to) => match state[*from].take() {
                None => Reply::Error("ERR no such key".into()),
                item => {
                    state[*to] = item;
                    Reply::ok()
                }
            },
            Self::Copy(from, to) => {
                let copied = state[*from].is_some() && state[*to].is_none();
                if copied {
                    state[*to] = state[*from];
                }
                Reply::Integer(copied.into())
            }
            Self::Move(key) => {
                let to = key + state.len() / 2;
                let moved = state[*key].is_some() && state[to].is_none();
                if moved {
                    state[to] = state[*key].take();
                }
                Reply::Integer(moved.into())
            }
            Self::Swap => {
                let own = state.len() / 2;
                state.rotate_left(own);
                Reply::ok()
            }
            Self::Flush => {
                state.fill(None);
                Reply::ok()
            }
            Self::Exec(operations) => {
                Reply::Array(operations.iter().map(|operation| operation.apply(state)).collect())
            }
        }
    }
}

pub(super) fn is_serializable(events: &[Event], keys: usize) -> bool {
    // A rejected operation did not run.
    let has_run = |event: &&Event| !matches!(&event.response, Some((_, reply)) if reply.is_error());
    let events: Vec<&Event> = events.iter().filter(has_run).collect();
    assert!(events.len() <= 64, "a history has at most 64 operations");
    search(&events, 0, vec![None; 2 * keys], &mut HashSet::new())
}

fn search(events: &[&Event], done: u64, state: State, visited: &mut HashSet<(u64, State)>) -> bool {
    let remaining = || events.iter().enumerate().filter(|(at, _)| done >> at & 1 == 0);
    let Some(first_response_at) =
        remaining().filter_map(|(_, event)| event.response.as_ref()).map(|h| h.0).min()
    else {
        return true;
    };
    if !visited.insert((done, state.clone())) {
        return false;
    }
    remaining().filter(|(_, event)| event.invoked_at <= first_response_at).any(|(at, event)| {
        let mut next = state.clone();
        let reply = event.operation.apply(&mut next);
        let matches = event.response.as_ref().is_none_or(|(_, recorded)| *recorded == reply);
        matches && search(events, done | 1 << at, next, visited)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(operation: Operation, invoked_at: u64, response: Option<(u64, Reply)>) -> Event {
        Event { operation, invoked_at, response }
    }

    fn seen(values: &[i64]) -> Reply {
        let bulk = |value: &i64| match value {
            0 => Reply::Null,
            value => Reply::Bulk(value.to_string()),
        };
        Reply::Array(values.iter().map(bulk).collect())
    }

    #[test]
    fn partial_write_is_detected() {
        let write = event(Operation::SetMany(vec![(0, 1), (1, 1)]), 1, Some((9, Reply::ok())));
        let read =
            |values: &[i64]| event(Operation::GetMany(vec![0, 1]), 2, Some((8, seen(values))));
        for (values, is_valid) in [([0, 0], true), ([1, 1], true), ([1, 0], false), ([0, 1], false)]
        {
            assert_eq!(is_serializable(&[write.clone(), read(&values)], 2), is_valid, "{values:?}");
        }
    }

    #[test]
    fn real_time_order_counts_and_unanswered_writes_may_have_run() {
        let write = event(Operation::Set(0, 1), 1, Some((2, Reply::ok())));
        let late = event(Operation::Get(0), 3, Some((4, Reply::Null)));
        assert!(!is_serializable(&[write, late.clone()], 1), "the write completed before the read");
        let unanswered = event(Operation::Set(0, 1), 1, None);
        let one = event(Operation::Get(0), 3, Some((4, Reply::Bulk("1".into()))));
        assert!(is_serializable(&[unanswered.clone(), late], 1));
        assert!(is_serializable(&[unanswered, one], 1));
    }
}
