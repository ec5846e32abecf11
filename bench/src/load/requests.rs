//! Encodes requests and verifies their replies.

use crate::protocol::{Command, Protocol, Reply, Request, atomic};
use crate::workload::{Generator, Placeholder, Template, Workload, write_value};

/// A request that is awaiting its reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct InFlight {
    pub(super) command: Command,
    pub(super) key: u64,
    /// The time at which it was sent or, in an open loop, was due.
    pub(super) at_ns: u64,
    /// How many of its replies are still to come.
    pub(super) replies: u8,
    /// The worst verdict on those that have come.
    pub(super) verdict: Verdict,
}

/// The result of checking a reply, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Correct,
    /// The key, or one of the keys, does not exist.
    Missing,
    /// The reply is an error, has another key's value, or belongs to another request.
    Wrong,
}

/// One thread's requests.
pub(super) struct Requests<'a> {
    workload: &'a Workload,
    protocol: Protocol,
    generator: Generator<'a>,
    templates: Vec<Template>,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl<'a> Requests<'a> {
    pub(super) fn new(
        workload: &'a Workload,
        protocol: Protocol,
        generator: Generator<'a>,
    ) -> Self {
        Requests {
            workload,
            protocol,
            generator,
            templates: workload.templates(),
            key: Vec::new(),
            value: Vec::new(),
        }
    }

    /// Appends the next request to `out`: request number `preload` of the preload stage, or else
    /// one from the mix.
    #[inline]
    pub(super) fn encode_next(
        &mut self,
        preload: Option<u64>,
        at_ns: u64,
        out: &mut Vec<u8>,
    ) -> InFlight {
        let spec = match preload {
            Some(index) => self.generator.preload(index),
            None => self.generator.next_request(),
        };
        let (workload, protocol) = (self.workload, self.protocol);
        let (key, value) = (&mut self.key, &mut self.value);
        workload.write_key(spec.key, key);
        let mut replies = 1;
        match spec.command {
            Command::Get => protocol.encode(&Request::Get(key), out),
            Command::Set if spec.is_counter => {
                key.insert(0, b'c');
                protocol.encode(&Request::Set(key, b"0", 0), out);
            }
            Command::Set => {
                write_value(spec.key, spec.value_len, value);
                protocol.encode(&Request::Set(key, value, spec.ttl_s), out);
            }
            Command::Delete => protocol.encode(&Request::Delete(key), out),
            Command::Incr => {
                key.insert(0, b'c');
                protocol.encode(&Request::Incr(key), out);
            }
            Command::Mget | Command::Mset => {
                let mut args = Vec::new();
                for number in workload.multi_keys(spec.key) {
                    workload.write_key(number, key);
                    args.push(key.clone());
                    if spec.command == Command::Mset {
                        write_value(number, spec.value_len, value);
                        args.push(value.clone());
                    }
                }
                let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
                let request = match spec.command {
                    Command::Mget => Request::Mget(&args),
                    _ => Request::Mset(&args),
                };
                protocol.encode(&request, out);
            }
            Command::Multi => {
                write_value(spec.key, spec.value_len, value);
                atomic::encode_transaction(key, value, out);
            }
            Command::LockScript => atomic::encode_lock_script(key, out),
            Command::TwoKeyScript => atomic::encode_two_key_script(key, out),
            Command::JobScript | Command::TaggedJobScript => {
                write_value(spec.key, spec.value_len, value);
                let queue = if spec.command == Command::JobScript { "queue" } else { "{queue}" };
                atomic::encode_job_script(queue, value, out);
            }
            Command::Template(index) => {
                let fill = |placeholder, word: &mut Vec<u8>| match placeholder {
                    Placeholder::Key => word.extend_from_slice(key),
                    Placeholder::Data => {
                        write_value(spec.key, spec.value_len, value);
                        word.extend_from_slice(value);
                    }
                    Placeholder::Random => {
                        word.extend(
                            itoa::Buffer::new().format(self.generator.random_number()).bytes(),
                        );
                    }
                };
                let template = &self.templates[usize::from(index)];
                template.encode(fill, out);
                replies = template.reply_count();
            }
        }
        InFlight { command: spec.command, key: spec.key, at_ns, replies, verdict: Verdict::Correct }
    }

    /// Checks a reply against its request.
    #[inline]
    pub(super) fn verify(&mut self, request: InFlight, reply: &Reply<'_>) -> Verdict {
        let is_correct = match (request.command, reply) {
            (Command::Get, Reply::Value(bytes)) => {
                self.workload.is_value(request.key, bytes, &mut self.value)
            }
            (Command::Get | Command::Incr | Command::Template(_), Reply::Missing) => {
                return Verdict::Missing;
            }
            (Command::Set | Command::Mset | Command::Multi | Command::Template(_), Reply::Done) => {
                true
            }
            (Command::Delete, Reply::Number(0 | 1) | Reply::Missing) => true,
            (
                Command::Incr
                | Command::TwoKeyScript
                | Command::JobScript
                | Command::TaggedJobScript,
                Reply::Number(count),
            ) => *count >= 1,
            // No request takes a lock, so there is never one to release.
            (Command::LockScript, Reply::Number(0)) => true,
            (Command::Mget, Reply::Values(values))
                if values.len() as u64 == self.workload.keys_per_command =>
            {
                return self.verify_values(request.key, values);
            }
            (Command::Mget, Reply::KeyedValues(named)) => {
                return self.verify_keyed_values(request.key, named);
            }
            _ => false,
        };
        if is_correct { Verdict::Correct } else { Verdict::Wrong }
    }

    /// Verifies an MGET reply for the consecutive keys that start at key number `first`.
    fn verify_values(&mut self, first: u64, values: &[Option<&[u8]>]) -> Verdict {
        for (number, value) in self.workload.multi_keys(first).zip(values) {
            let is_expected = |value| self.workload.is_value(number, value, &mut self.value);
            if !value.is_none_or(is_expected) {
                return Verdict::Wrong;
            }
        }
        if values.contains(&None) { Verdict::Missing } else { Verdict::Correct }
    }

    /// Verifies a memcached multi-get reply, which omits missing keys.
    fn verify_keyed_values(&mut self, first: u64, named: &[(&[u8], &[u8])]) -> Verdict {
        let value_of = |(at, number)| {
            self.workload.write_key(number, &mut self.key);
            // Without misses each value is at its key's position, which avoids a quadratic search.
            let mut candidates = named.get(at).into_iter().chain(named);
            candidates.find(|(name, _)| *name == self.key).map(|(_, value)| *value)
        };
        let values: Vec<_> = self.workload.multi_keys(first).enumerate().map(value_of).collect();
        if values.iter().flatten().count() < named.len() {
            return Verdict::Wrong;
        }
        self.verify_values(first, &values)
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
        let mut requests = Requests::new(&workload, Protocol::Resp, workload.generator(0, 1));
        let mut check = |command, reply: Reply<'_>, expected| {
            let found = requests.verify(
                InFlight { command, key: 3, at_ns: 0, replies: 1, verdict: Verdict::Correct },
                &reply,
            );
            assert_eq!(found, expected, "{command:?} {reply:?}");
        };
        check(Command::Get, Reply::Value(&own[0]), Verdict::Correct);
        check(Command::Get, Reply::Value(&own[1]), Verdict::Wrong);
        check(Command::Get, Reply::Missing, Verdict::Missing);
        check(Command::Get, Reply::Done, Verdict::Wrong);
        check(Command::Get, Reply::Error(b"ERR"), Verdict::Wrong);
        check(Command::Set, Reply::Done, Verdict::Correct);
        check(Command::Set, Reply::Missing, Verdict::Wrong);
        check(Command::Delete, Reply::Missing, Verdict::Correct);
        check(Command::Delete, Reply::Number(2), Verdict::Wrong);
        check(Command::Incr, Reply::Number(0), Verdict::Wrong);
        check(Command::Multi, Reply::Done, Verdict::Correct);
        check(Command::Multi, Reply::Error(b"EXECABORT"), Verdict::Wrong);
        check(Command::LockScript, Reply::Number(0), Verdict::Correct);
        check(Command::LockScript, Reply::Number(1), Verdict::Wrong);
        check(Command::JobScript, Reply::Number(7), Verdict::Correct);
        check(Command::TwoKeyScript, Reply::Missing, Verdict::Wrong);

        let all: Vec<Option<&[u8]>> = own.iter().map(|value| Some(&value[..])).collect();
        let (mut some, mut swapped) = (all.clone(), all.clone());
        some[4] = None;
        swapped.swap(0, 1);
        check(Command::Mget, Reply::Values(all.clone()), Verdict::Correct);
        check(Command::Mget, Reply::Values(some), Verdict::Missing);
        check(Command::Mget, Reply::Values(swapped), Verdict::Wrong);
        check(Command::Mget, Reply::Values(all[1..].to_vec()), Verdict::Wrong);

        let names: Vec<String> = (3..14).map(|number| format!("key:{number:020}")).collect();
        let named = |from: usize, to: usize| {
            let pairs =
                names[from..to].iter().zip(&own).map(|(name, it)| (name.as_bytes(), &it[..]));
            Reply::KeyedValues(pairs.collect())
        };
        check(Command::Mget, named(0, 10), Verdict::Correct);
        check(Command::Mget, named(0, 4), Verdict::Missing);
        check(Command::Mget, named(1, 4), Verdict::Wrong);
        check(Command::Mget, named(10, 11), Verdict::Wrong);
    }
}
