//! Searches for a serial order in which the model gives the recorded replies.
//!
//! The order must respect real time and each connection's program order. The search is that of
//! Wing and Gong, with memoisation. A blocking command is up to two events: its attempt, and then
//! its timeout or the request that serves it. Any other request without a reply may have run at any
//! later time, or never.

use std::collections::HashSet;

use super::client::Operation;
use super::model::Model;
use super::node::Node;
use crate::simulation::actor::Reply;

const STATES_MAX: usize = 2_000_000;
/// The node counts whole milliseconds, so a timeout may seem this much early.
const TIMEOUT_SLACK_NS: u64 = 1_000_000;

/// The operations of each client, in program order.
type Histories<'a> = [&'a [Operation]];

/// Panics unless a serial order explains the histories, which are those of `clients`.
pub(super) fn assert_serializable(node: &Node, clients: &[usize], histories: &Histories<'_>) {
    if let Err(explained) = check(histories) {
        panic!(
            "no serial order on {}; the longest attempt leaves out what is marked:\n{}",
            node.describe_clients(clients),
            describe(histories, &explained),
        );
    }
}

/// Panics unless a serial order explains the operations of clients that reconnect, which only real
/// time orders. An operation that was rejected must not have run.
pub(crate) fn assert_serializable_in_real_time(operations: &[Operation]) {
    let accepted = operations.iter().filter(|it| !it.reply().is_some_and(Reply::is_error));
    let histories: Vec<_> = accepted.map(std::slice::from_ref).collect();
    if let Err(explained) = check(&histories) {
        panic!(
            "no serial order; the longest attempt leaves out what is marked:\n{}",
            describe(&histories, &explained),
        );
    }
}

/// One line for each operation, with its client and its times in microseconds. Marks all but the
/// first `unmarked[client]` operations of each client.
pub(super) fn describe(histories: &Histories<'_>, unmarked: &[usize]) -> String {
    let all = histories.iter().copied().flatten();
    let start_ns = all.map(|operation| operation.sent_ns).min().unwrap_or_default();
    let us = |ns: u64| ((ns - start_ns) / 1000).to_string();
    let mut lines = Vec::new();
    for (client, history) in histories.iter().enumerate() {
        for (position, operation) in history.iter().enumerate() {
            let mark = if position < unmarked[client] { ' ' } else { '!' };
            let sent = us(operation.sent_ns);
            let answered = operation.response.as_ref().map_or(String::new(), |(ns, _)| us(*ns));
            let blocked = operation.blocked_ns.map(|ns| format!(" (blocked by {})", us(ns)));
            let blocked = blocked.unwrap_or_default();
            let line = format!("{mark} c{client} {sent:>7}..{answered:<7} {operation}{blocked}\n");
            lines.push((operation.sent_ns, line));
        }
    }
    lines.sort_by_key(|(sent_ns, _)| *sent_ns);
    lines.into_iter().map(|(_, line)| line).collect()
}

/// On failure, returns how many operations of each client the longest partial order explains.
fn check(histories: &Histories<'_>) -> Result<(), Vec<usize>> {
    let start = State { completed: vec![0; histories.len()], model: Model::default() };
    let mut longest = start.completed.clone();
    let mut stack = vec![start];
    let mut visited = HashSet::new();
    while let Some(state) = stack.pop() {
        if visited.contains(&state) {
            continue;
        }
        let mut pending: Vec<_> = state.deadlines(histories).collect();
        // Replies usually arrive in serial order, so the earliest is pushed last and tried first.
        pending.sort_unstable_by(|a, b| b.cmp(a));
        let Some(&(horizon_ns, _)) = pending.last() else { return Ok(()) };
        let advance = |(_, client): &(u64, usize)| state.advance(histories, *client, horizon_ns);
        stack.extend(pending.iter().filter_map(advance));
        if state.completed.iter().sum::<usize>() > longest.iter().sum() {
            longest.clone_from(&state.completed);
        }
        visited.insert(state);
        assert!(visited.len() < STATES_MAX, "too many orders:\n{}", describe(histories, &longest));
    }
    Err(longest)
}

/// A prefix of a serial order.
#[derive(Clone, PartialEq, Eq, Hash)]
struct State<'a> {
    /// For each client, the number of operations that have their reply.
    completed: Vec<usize>,
    model: Model<'a>,
}

impl<'a> State<'a> {
    /// The clients that have another event, each with the latest time for it.
    fn deadlines(&self, histories: &Histories<'a>) -> impl Iterator<Item = (u64, usize)> {
        histories.iter().enumerate().filter_map(|(client, history)| {
            let operation = history.get(self.completed[client])?;
            let answered_ns = operation.response.as_ref().map(|(ns, _)| *ns);
            let deadline_ns = match self.model.is_blocked(client) {
                true => answered_ns?,
                false => operation.blocked_ns.or(answered_ns).unwrap_or(u64::MAX),
            };
            Some((deadline_ns, client))
        })
    }

    /// Appends the client's next event, if it can happen by `horizon_ns` and explains the replies.
    fn advance(&self, histories: &Histories<'a>, client: usize, horizon_ns: u64) -> Option<Self> {
        let operation = &histories[client][self.completed[client]];
        let is_blocked = self.model.is_blocked(client);
        let earliest_ns = match is_blocked {
            true => {
                let timeout_ns = operation.request.timeout_ns().filter(|ns| *ns > 0)?;
                operation.sent_ns + timeout_ns.saturating_sub(TIMEOUT_SLACK_NS)
            }
            false => operation.sent_ns,
        };
        if earliest_ns > horizon_ns {
            return None;
        }
        let mut next = self.clone();
        let replies = if is_blocked {
            next.model.unblock(client);
            vec![(client, Reply::Null)]
        } else {
            next.model.run(client, &operation.request)
        };
        for (client, expected) in replies {
            let operation = &histories[client][next.completed[client]];
            next.completed[client] += 1;
            let is_explained = match operation.reply() {
                Some(recorded) => is_equivalent(recorded, &expected),
                None => operation.request.timeout_ns().is_none(),
            };
            if !is_explained {
                return None;
            }
        }
        Some(next)
    }
}

/// Compares replies. An error in a script is followed by its location.
fn is_equivalent(recorded: &Reply, expected: &Reply) -> bool {
    match (recorded, expected) {
        (Reply::Error(recorded), Reply::Error(expected)) => recorded.starts_with(expected),
        (Reply::Array(recorded), Reply::Array(expected)) => {
            recorded.len() == expected.len()
                && recorded.iter().zip(expected).all(|(a, b)| is_equivalent(a, b))
        }
        _ => recorded == expected,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::contract::request::{Request, Step};

    const MS: u64 = 1_000_000;

    /// An operation that lasts from `sent_ms` to `answered_ms`.
    fn op(sent_ms: u64, answered_ms: u64, request: impl Into<Request>, reply: Reply) -> Operation {
        let response = Some((answered_ms * MS, reply));
        Operation { request: request.into(), sent_ns: sent_ms * MS, blocked_ns: None, response }
    }

    /// A blocking command that is known to be blocked a millisecond after it was sent.
    fn waiter(sent_ms: u64, command: &str, reply: Option<Reply>) -> Operation {
        Operation {
            request: command.into(),
            sent_ns: sent_ms * MS,
            blocked_ns: Some((sent_ms + 1) * MS),
            response: reply.map(|reply| (1000 * MS, reply)),
        }
    }

    fn exec(commands: &[&str]) -> Request {
        Request::Exec(commands.iter().copied().map(Request::from).collect())
    }

    fn value(text: &str) -> Reply {
        if text == "nil" { Reply::Null } else { Reply::Bulk(text.into()) }
    }

    fn values(text: &str) -> Reply {
        Reply::Array(text.split(' ').map(value).collect())
    }

    fn integers(numbers: &[i64]) -> Reply {
        Reply::Array(numbers.iter().copied().map(Reply::Integer).collect())
    }

    #[test]
    fn partial_write_is_rejected() {
        for (seen, is_valid) in [("nil nil", true), ("1 1", true), ("1 nil", false)] {
            let writer = [op(1, 9, "MSET a 1 b 1", Reply::ok())];
            let reader = [op(2, 8, "MGET a b", values(seen))];
            assert_eq!(check(&[&writer, &reader]).is_ok(), is_valid, "{seen}");
        }
    }

    #[test]
    fn stale_read_is_rejected_and_reported() {
        let writer = [op(1, 3, "SET a 1", Reply::ok())];
        assert_eq!(check(&[&writer, &[op(2, 5, "GET a", Reply::Null)]]), Ok(()));
        assert_eq!(check(&[&writer, &[op(4, 5, "GET a", Reply::Null)]]), Err(vec![1, 0]));
    }

    #[test]
    fn unanswered_write_runs_at_most_once_and_not_before_it_was_sent() {
        let writer = [Operation::new("INCR a".into(), 3 * MS)];
        for (at_ms, seen, is_valid) in
            [(5, "nil", true), (5, "1", true), (5, "2", false), (1, "1", false)]
        {
            let reader = [op(at_ms, at_ms + 1, "GET a", value(seen))];
            assert_eq!(check(&[&writer, &reader]).is_ok(), is_valid, "{seen} at {at_ms}");
        }
    }

    #[test]
    fn pipelined_commands_keep_their_order() {
        let writer = [op(1, 9, "SET a 1", Reply::ok()), op(1, 9, "SET b 1", Reply::ok())];
        for (seen, is_valid) in [("1 nil", true), ("nil 1", false)] {
            let reader = [op(2, 8, "MGET a b", values(seen))];
            assert_eq!(check(&[&writer, &reader]).is_ok(), is_valid, "{seen}");
        }
    }

    #[test]
    fn exec_aborts_exactly_if_a_watched_key_has_changed() {
        for (written, is_aborted, is_valid) in
            [("a", true, true), ("a", false, false), ("b", true, false), ("b", false, true)]
        {
            let reply = if is_aborted { Reply::Null } else { integers(&[1]) };
            let watcher = [op(1, 2, "WATCH a", Reply::ok()), op(5, 6, exec(&["INCR c"]), reply)];
            let writer = [op(3, 4, format!("SET {written} 1"), Reply::ok())];
            assert_eq!(check(&[&watcher, &writer]).is_ok(), is_valid, "{written} {is_aborted}");
        }
    }

    #[test]
    fn write_skew_between_scripts_is_rejected() {
        let script = |read: &str, written: &str| {
            let even = format!("INCR {written}");
            let odd = "LLEN l".into();
            let steps = vec![Step::Branch { key: read.into(), even, odd }];
            Request::Script { declared: Vec::new(), steps }
        };
        for (second, is_valid) in [(0, true), (1, false)] {
            let one = [op(1, 9, script("a", "b"), integers(&[1]))];
            let other = [op(1, 9, script("b", "a"), integers(&[second]))];
            assert_eq!(check(&[&one, &other]).is_ok(), is_valid, "{second}");
        }
    }

    #[test]
    fn waiters_are_served_first_come_first_served() {
        let pusher = [op(9, 10, "RPUSH l x y", Reply::Integer(2))];
        for (first, second, is_valid) in [("l x", "l y", true), ("l y", "l x", false)] {
            let first = [waiter(1, "BLPOP l 0", Some(values(first)))];
            let second = [waiter(3, "BLPOP l 0", Some(values(second)))];
            assert_eq!(check(&[&first, &second, &pusher]).is_ok(), is_valid);
        }
    }

    #[test]
    fn waiter_is_served_before_the_pushers_next_command() {
        for (served, popped, is_valid) in [(Some(values("l x")), "nil", true), (None, "x", false)] {
            let pusher =
                [op(5, 9, "RPUSH l x", Reply::Integer(1)), op(5, 9, "LPOP l", value(popped))];
            assert_eq!(check(&[&[waiter(1, "BLPOP l 0", served)], &pusher]).is_ok(), is_valid);
        }
    }

    #[test]
    fn waiter_runs_its_command_again_after_the_whole_transaction() {
        let pusher = [op(5, 9, exec(&["RPUSH low x", "RPUSH high y"]), integers(&[1, 1]))];
        for (served, is_valid) in [("high y", true), ("low x", false)] {
            let waiter = [waiter(1, "BLPOP high low 0", Some(values(served)))];
            assert_eq!(check(&[&waiter, &pusher]).is_ok(), is_valid, "{served}");
        }
    }

    #[test]
    fn served_move_serves_the_next_waiter() {
        let mover = [waiter(1, "BLMOVE a b LEFT RIGHT 0", Some(value("x")))];
        let pusher = [op(5, 9, "RPUSH a x", Reply::Integer(1))];
        for (served, is_valid) in [(Some(values("b x")), true), (None, false)] {
            let popper = [waiter(1, "BLPOP b 0", served)];
            assert_eq!(check(&[&mover, &popper, &pusher]).is_ok(), is_valid);
        }
    }

    #[test]
    fn waiter_may_time_out_only_after_its_timeout() {
        let waiter = [waiter(1, "BLPOP l 0.5", Some(Reply::Null))];
        for (pushed_ms, is_valid) in [(600, true), (400, false)] {
            let pusher = [op(pushed_ms, pushed_ms + 1, "RPUSH l x", Reply::Integer(1))];
            assert_eq!(check(&[&waiter, &pusher]).is_ok(), is_valid, "{pushed_ms}");
        }
    }
}
