//! The serial model: one Redis, for the commands that the tests send.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::request::{Request, Step};
use crate::simulation::actor::Reply;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Model<'a> {
    values: Database<'a>,
    /// Database 1, which no client selects.
    other_values: Database<'a>,
    /// Pairs of a client and a key that it watches.
    watches: BTreeSet<(usize, &'a str)>,
    /// Clients with a watched key that has changed.
    dirty: BTreeSet<usize>,
    /// Blocked clients and their commands, oldest first.
    blocked: Vec<(usize, &'a str)>,
    /// Keys that the running request has pushed to, in order.
    ready: VecDeque<&'a str>,
}

type Database<'a> = BTreeMap<&'a str, Value>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Value {
    String(String),
    List(VecDeque<String>),
    Set(BTreeSet<String>),
}

impl<'a> Model<'a> {
    /// Runs a request and returns the replies that it causes, by client: its own unless it blocks,
    /// then those of the blocked clients that it serves.
    pub(super) fn run(&mut self, client: usize, request: &'a Request) -> Vec<(usize, Reply)> {
        let reply = self.execute(client, request);
        if let (Request::Command(command), Reply::Null) = (request, &reply)
            && request.timeout_ns().is_some()
        {
            self.blocked.push((client, command));
            return Vec::new();
        }
        let mut replies = vec![(client, reply)];
        while let Some(key) = self.ready.pop_front() {
            while let Some((client, command)) = self.next_to_serve(key) {
                self.unblock(client);
                replies.push((client, self.call(client, command)));
            }
        }
        replies
    }

    pub(super) fn is_blocked(&self, client: usize) -> bool {
        self.blocked.iter().any(|(blocked, _)| *blocked == client)
    }

    pub(super) fn unblock(&mut self, client: usize) {
        self.blocked.retain(|(blocked, _)| *blocked != client);
    }

    /// The client that has been blocked longest on `key`, if the key has an element.
    fn next_to_serve(&self, key: &str) -> Option<(usize, &'a str)> {
        let waits_for_key = |command: &str| match &command.split(' ').collect::<Vec<_>>()[..] {
            ["BLPOP", keys @ .., _] => keys.contains(&key),
            ["BLMOVE", source, ..] => *source == key,
            _ => unreachable!("{command} does not block"),
        };
        self.values.get(key)?;
        self.blocked.iter().copied().find(|(_, command)| waits_for_key(command))
    }

    /// Runs a request without blocking.
    fn execute(&mut self, client: usize, request: &'a Request) -> Reply {
        match request {
            Request::Command(command) => self.call(client, command),
            Request::Script { steps, .. } => self.evaluate(client, steps),
            Request::Exec(requests) => {
                self.watches.retain(|(watcher, _)| *watcher != client);
                if self.dirty.remove(&client) {
                    return Reply::Null;
                }
                Reply::Array(requests.iter().map(|request| self.execute(client, request)).collect())
            }
        }
    }

    /// Runs a script. An error ends it, and its earlier writes remain.
    fn evaluate(&mut self, client: usize, steps: &'a [Step]) -> Reply {
        let mut replies = Vec::new();
        for step in steps {
            let reply = match step {
                Step::Call(command) => self.call(client, command),
                Step::Branch { key, even, odd } => {
                    self.call(client, if self.number(key) % 2 == 0 { even } else { odd })
                }
                Step::Pipe { from, to } => match (self.call(client, from), to.split_once(' ')) {
                    (Reply::Bulk(element), Some(("RPUSH", key))) => self.push(key, [element]),
                    (Reply::Null, _) => Reply::Null,
                    _ => unreachable!("the model lacks {step}"),
                },
                Step::Spin => continue,
            };
            if reply.is_error() {
                return reply;
            }
            replies.push(reply);
        }
        Reply::Array(replies)
    }

    fn call(&mut self, client: usize, command: &'a str) -> Reply {
        let count = |count: usize| Reply::Integer(count as i64);
        match &command.split(' ').collect::<Vec<_>>()[..] {
            ["GET", key] => self.get(key),
            ["MGET", keys @ ..] => Reply::Array(keys.iter().map(|key| self.get(key)).collect()),
            ["SET", key, _, "NX"] if self.values.contains_key(key) => Reply::Null,
            ["SET", key, value] | ["SET", key, value, "NX"] => self.set_all(&[key, value]),
            ["MSET", pairs @ ..] => self.set_all(pairs),
            ["MSETNX", pairs @ ..] => self.set_all_if_absent(pairs),
            ["INCR", key] => self.increment(key),
            ["DEL", keys @ ..] => count(keys.iter().filter_map(|key| self.remove(key)).count()),
            ["RENAME", source, destination] => self.rename(source, destination),
            ["COPY", source, destination] => self.copy(source, destination),
            ["MOVE", key, "1"] => self.move_to_other_database(key),
            ["SWAPDB", "0", "1"] => {
                self.replace_databases(self.other_values.clone(), self.values.clone())
            }
            ["FLUSHALL"] => self.replace_databases(BTreeMap::new(), BTreeMap::new()),
            ["DBSIZE"] => count(self.values.len()),
            ["RPUSH", key, elements @ ..] => self.push(key, elements.iter().map(|e| e.to_string())),
            ["LPOP", key] => self.pop(key).map_or(Reply::Null, Reply::Bulk),
            ["BLPOP", keys @ .., _] => self.pop_first(keys),
            ["LMOVE" | "BLMOVE", from, to, "LEFT", "RIGHT", ..] => self.move_element(from, to),
            ["LLEN", key] => count(self.list(key).len()),
            ["LRANGE", key, "0", "-1"] => {
                Reply::Array(self.list(key).into_iter().map(Reply::Bulk).collect())
            }
            ["SADD", key, member] => self.add_member(key, member),
            ["SCARD", key] => count(self.members(key).len()),
            ["SUNIONSTORE", destination, sources @ ..] => self.store_union(destination, sources),
            ["WATCH", keys @ ..] => {
                self.watches.extend(keys.iter().map(|key| (client, *key)));
                Reply::ok()
            }
            _ => unreachable!("the model lacks {command}"),
        }
    }

    fn get(&self, key: &str) -> Reply {
        match self.values.get(key) {
            Some(Value::String(value)) => Reply::Bulk(value.clone()),
            _ => Reply::Null,
        }
    }

    fn number(&self, key: &str) -> i64 {
        match self.get(key) {
            Reply::Bulk(value) => value.parse().expect("the key holds a number"),
            _ => 0,
        }
    }

    fn set_all(&mut self, pairs: &[&'a str]) -> Reply {
        pairs.chunks(2).for_each(|pair| self.insert(pair[0], Value::String(pair[1].into())));
        Reply::ok()
    }

    fn set_all_if_absent(&mut self, pairs: &[&'a str]) -> Reply {
        let are_absent = pairs.iter().step_by(2).all(|key| !self.values.contains_key(key));
        if are_absent {
            self.set_all(pairs);
        }
        Reply::Integer(are_absent.into())
    }

    fn increment(&mut self, key: &'a str) -> Reply {
        let sum = self.number(key) + 1;
        self.insert(key, Value::String(sum.to_string()));
        Reply::Integer(sum)
    }

    fn rename(&mut self, source: &str, destination: &'a str) -> Reply {
        let Some(value) = self.remove(source) else {
            return Reply::Error("ERR no such key".into());
        };
        if matches!(value, Value::List(_)) {
            self.signal_ready(destination);
        }
        self.insert(destination, value);
        Reply::ok()
    }

    fn copy(&mut self, source: &str, destination: &'a str) -> Reply {
        let (Some(value), None) = (self.values.get(source), self.values.get(destination)) else {
            return Reply::Integer(0);
        };
        self.insert(destination, value.clone());
        Reply::Integer(1)
    }

    fn move_to_other_database(&mut self, key: &'a str) -> Reply {
        if !self.other_values.contains_key(key)
            && let Some(value) = self.remove(key)
        {
            self.other_values.insert(key, value);
            return Reply::Integer(1);
        }
        Reply::Integer(0)
    }

    fn replace_databases(&mut self, values: Database<'a>, other_values: Database<'a>) -> Reply {
        assert!(
            self.watches.is_empty() && self.blocked.is_empty(),
            "the model would wake no client"
        );
        (self.values, self.other_values) = (values, other_values);
        Reply::ok()
    }

    fn list(&self, key: &str) -> VecDeque<String> {
        match self.values.get(key) {
            Some(Value::List(list)) => list.clone(),
            _ => VecDeque::new(),
        }
    }

    fn push(&mut self, key: &'a str, elements: impl IntoIterator<Item = String>) -> Reply {
        let mut list = self.list(key);
        list.extend(elements);
        let len = list.len();
        self.insert(key, Value::List(list));
        self.signal_ready(key);
        Reply::Integer(len as i64)
    }

    fn pop(&mut self, key: &'a str) -> Option<String> {
        let Value::List(mut list) = self.remove(key)? else { unreachable!("{key} is a list") };
        let element = list.pop_front();
        if !list.is_empty() {
            self.insert(key, Value::List(list));
        }
        element
    }

    fn pop_first(&mut self, keys: &[&'a str]) -> Reply {
        let popped = keys.iter().find_map(|key| Some([key.to_string(), self.pop(key)?]));
        popped.map_or(Reply::Null, |pair| Reply::Array(pair.map(Reply::Bulk).into()))
    }

    fn move_element(&mut self, source: &'a str, destination: &'a str) -> Reply {
        let Some(element) = self.pop(source) else { return Reply::Null };
        self.push(destination, [element.clone()]);
        Reply::Bulk(element)
    }

    fn members(&self, key: &str) -> BTreeSet<String> {
        match self.values.get(key) {
            Some(Value::Set(members)) => members.clone(),
            _ => BTreeSet::new(),
        }
    }

    fn add_member(&mut self, key: &'a str, member: &str) -> Reply {
        let mut members = self.members(key);
        let is_new = members.insert(member.into());
        if is_new {
            self.insert(key, Value::Set(members));
        }
        Reply::Integer(is_new.into())
    }

    fn store_union(&mut self, destination: &'a str, sources: &[&str]) -> Reply {
        let union: BTreeSet<_> = sources.iter().flat_map(|key| self.members(key)).collect();
        let len = union.len();
        match len {
            0 => _ = self.remove(destination),
            _ => self.insert(destination, Value::Set(union)),
        }
        Reply::Integer(len as i64)
    }

    fn insert(&mut self, key: &'a str, value: Value) {
        self.values.insert(key, value);
        self.touch(key);
    }

    fn remove(&mut self, key: &str) -> Option<Value> {
        self.values.remove(key).inspect(|_| self.touch(key))
    }

    fn touch(&mut self, key: &str) {
        let watchers = self.watches.iter().filter(|(_, watched)| *watched == key);
        self.dirty.extend(watchers.map(|(client, _)| *client));
    }

    fn signal_ready(&mut self, key: &'a str) {
        if !self.ready.contains(&key) {
            self.ready.push_back(key);
        }
    }
}
