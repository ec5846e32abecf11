//! Encodes requests and verifies their replies.

use crate::protocol::{Answer, Command, Protocol, Request};
use crate::workload::{Draws, MANY, Workload, write_value};

/// A request that is awaiting its reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    pub(super) command: Command,
    pub(super) key: u64,
    /// The time at which it was sent or, in an open loop, was due.
    pub(super) at_ns: u64,
}

/// The result of checking a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Right,
    /// The key, or one of the keys, does not exist.
    Missing,
    /// The reply is an error, has another key's value, or belongs to another request.
    Wrong,
}

/// One thread's requests.
pub(super) struct Requests<'a> {
    workload: &'a Workload,
    protocol: Protocol,
    draws: Draws<'a>,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl<'a> Requests<'a> {
    pub(super) fn new(workload: &'a Workload, protocol: Protocol, draws: Draws<'a>) -> Self {
        Requests { workload, protocol, draws, key: Vec::new(), value: Vec::new() }
    }

    /// Appends the next request to `out`: request number `preload` of the preload stage, or else
    /// one from the mix.
    #[inline]
    pub(super) fn ask(&mut self, fill: Option<u64>, at_ns: u64, out: &mut Vec<u8>) -> Asked {
        let wanted = match fill {
            Some(index) => self.draws.fill(index),
            None => self.draws.next_wanted(),
        };
        let (workload, protocol) = (self.workload, self.protocol);
        let (key, value) = (&mut self.key, &mut self.value);
        workload.write_key(wanted.key, key);
        match wanted.command {
            Command::Get => protocol.encode(&Request::Get(key), out),
            Command::Set if wanted.is_counter => {
                key.insert(0, b'c');
                protocol.encode(&Request::Set(key, b"0", 0), out);
            }
            Command::Set => {
                write_value(wanted.key, wanted.value_len, value);
                protocol.encode(&Request::Set(key, value, wanted.ttl_s), out);
            }
            Command::Delete => protocol.encode(&Request::Delete(key), out),
            Command::Incr => {
                key.insert(0, b'c');
                protocol.encode(&Request::Incr(key), out);
            }
            Command::Mget | Command::Mset => {
                let mut parts = Vec::new();
                for number in workload.many(wanted.key) {
                    workload.write_key(number, key);
                    parts.push(key.clone());
                    if wanted.command == Command::Mset {
                        write_value(number, wanted.value_len, value);
                        parts.push(value.clone());
                    }
                }
                let parts: Vec<&[u8]> = parts.iter().map(Vec::as_slice).collect();
                let request = match wanted.command {
                    Command::Mget => Request::Mget(&parts),
                    _ => Request::Mset(&parts),
                };
                protocol.encode(&request, out);
            }
        }
        Asked { command: wanted.command, key: wanted.key, at_ns }
    }

    /// Checks a reply against its request.
    #[inline]
    pub(super) fn judge(&mut self, asked: Asked, answer: &Answer<'_>) -> Verdict {
        let right = match (asked.command, answer) {
            (Command::Get, Answer::Value(bytes)) => {
                self.workload.is_value(asked.key, bytes, &mut self.value)
            }
            (Command::Get | Command::Incr, Answer::Missing) => return Verdict::Missing,
            (Command::Set | Command::Mset, Answer::Done) => true,
            (Command::Delete, Answer::Number(0 | 1) | Answer::Missing) => true,
            (Command::Incr, Answer::Number(count)) => *count >= 1,
            (Command::Mget, Answer::Values(values)) if values.len() as u64 == MANY => {
                return self.judge_many(asked.key, values);
            }
            (Command::Mget, Answer::Named(named)) => return self.judge_named(asked.key, named),
            _ => false,
        };
        if right { Verdict::Right } else { Verdict::Wrong }
    }

    fn judge_many(&mut self, first: u64, values: &[Option<&[u8]>]) -> Verdict {
        for (number, value) in self.workload.many(first).zip(values) {
            let is_its = |value| self.workload.is_value(number, value, &mut self.value);
            if !value.is_none_or(is_its) {
                return Verdict::Wrong;
            }
        }
        if values.contains(&None) { Verdict::Missing } else { Verdict::Right }
    }

    /// Verifies a memcached multi-get reply, which omits missing keys.
    fn judge_named(&mut self, first: u64, named: &[(&[u8], &[u8])]) -> Verdict {
        let value_of = |number| {
            self.workload.write_key(number, &mut self.key);
            named.iter().find(|(name, _)| *name == self.key).map(|(_, value)| *value)
        };
        let values: Vec<_> = self.workload.many(first).map(value_of).collect();
        if values.iter().flatten().count() < named.len() {
            return Verdict::Wrong;
        }
        self.judge_many(first, &values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Plan;

    #[test]
    fn only_the_value_of_the_requested_key_is_correct() {
        let workload = Plan::of("--keys 100 --size 20").workload;
        let value = |key| {
            let mut bytes = Vec::new();
            write_value(key, 20, &mut bytes);
            bytes
        };
        let own: Vec<Vec<u8>> = (3..13).map(value).collect();
        let mut requests = Requests::new(&workload, Protocol::Resp, workload.draws(0, 1));
        let mut check = |command, answer: Answer<'_>, expected| {
            let found = requests.judge(Asked { command, key: 3, at_ns: 0 }, &answer);
            assert_eq!(found, expected, "{command:?} {answer:?}");
        };
        check(Command::Get, Answer::Value(&own[0]), Verdict::Right);
        check(Command::Get, Answer::Value(&own[1]), Verdict::Wrong);
        check(Command::Get, Answer::Missing, Verdict::Missing);
        check(Command::Get, Answer::Done, Verdict::Wrong);
        check(Command::Get, Answer::Refused(b"ERR"), Verdict::Wrong);
        check(Command::Set, Answer::Done, Verdict::Right);
        check(Command::Set, Answer::Missing, Verdict::Wrong);
        check(Command::Delete, Answer::Missing, Verdict::Right);
        check(Command::Delete, Answer::Number(2), Verdict::Wrong);
        check(Command::Incr, Answer::Number(0), Verdict::Wrong);

        let all: Vec<Option<&[u8]>> = own.iter().map(|value| Some(&value[..])).collect();
        let (mut some, mut swapped) = (all.clone(), all.clone());
        some[4] = None;
        swapped.swap(0, 1);
        check(Command::Mget, Answer::Values(all.clone()), Verdict::Right);
        check(Command::Mget, Answer::Values(some), Verdict::Missing);
        check(Command::Mget, Answer::Values(swapped), Verdict::Wrong);
        check(Command::Mget, Answer::Values(all[1..].to_vec()), Verdict::Wrong);

        let names: Vec<String> = (3..14).map(|number| format!("key:{number:020}")).collect();
        let named = |from: usize, to: usize| {
            let pairs =
                names[from..to].iter().zip(&own).map(|(name, it)| (name.as_bytes(), &it[..]));
            Answer::Named(pairs.collect())
        };
        check(Command::Mget, named(0, 10), Verdict::Right);
        check(Command::Mget, named(0, 4), Verdict::Missing);
        check(Command::Mget, named(1, 4), Verdict::Wrong);
        check(Command::Mget, named(10, 11), Verdict::Wrong);
    }
}
