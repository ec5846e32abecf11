//! Keeps the follower's writes off *foreign* keys: those that another client has written on the node.
//!
//! Every write gives a key a new version, also one that only changes its TTL, and versions survive a failover. The guard
//! remembers the version that its own last write has left, and sends each batch as a compare-and-set:
//!
//! ```text
//!   WATCH the keys, read their versions ─► MULTI, the writes, read the new versions, EXEC
//! ```
//!
//! A key is foreign from the moment that it has another version, exists although the follower has left none, or is gone
//! before its expiry time. The node's expiry of hash fields changes a version too, so such hashes are compared by value.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Instant;

use velodrome_commands::NO_DATABASE;
use velodrome_commands::file::{first_field_expiry_ms, split_payload};
use velodrome_process::clock::wall_ms;
use velodrome_protocol::resp::Value;

use super::copied::MARGIN_MS;
use super::round::Round;
use super::source::Key;
use super::write::{Item, Kind, Write};
use crate::connection::{Connection, RequestError, lossy_string};
use crate::data::failover::is_transient;
use crate::data::keyspace::{Fingerprint, Fingerprinter};
use crate::data::verify::Expected;

/// By how much a failover may shorten a TTL, because nodes translate expiry times to their own clocks.
const TTL_SHIFT_MS: u64 = 100;

pub(super) struct Guard {
    fingerprinter: Fingerprinter,
    started: Instant,
    /// The keys that the follower has left on the node.
    own: HashMap<Fingerprint, Own>,
    /// Those of them that have expiring fields, with the first expiry time.
    expiring_hashes: HashMap<Fingerprint, (u64, Item)>,
    foreign: HashSet<Fingerprint>,
    /// Keys of a batch whose reply a failover has lost. Any version counts as the follower's, until it writes them again.
    uncertain: HashSet<Fingerprint>,
    /// Whether a key that the node already has counts as copied if it equals the copy.
    pub(super) adopts_equal_keys: bool,
}

#[derive(Clone, Copy)]
struct Own {
    version: u64,
    /// The earliest time at which it can expire, counted from `started`.
    expires_ms: u64,
}

/// What has become of a batch.
pub(super) enum Attempt {
    Committed(Vec<Outcome>),
    /// A key has changed or expired since the check.
    Aborted,
    /// The node has run none of it, for this reason.
    Refused(String),
    /// A failover has hidden whether it has run.
    Uncertain(RequestError),
}

/// What has become of one write.
pub(super) enum Outcome {
    Applied,
    /// It has not found a value that the source still had.
    AppliedAfterExpiry,
    Rejected(String),
    /// It has a foreign key, or has not reached the node for another reason.
    Withheld,
}

/// A key of a batch that is not known to be foreign.
struct Candidate<'a> {
    key: &'a Key,
    id: Fingerprint,
    /// What the batch's first write to it copies.
    copy: Option<&'a Item>,
}

impl Guard {
    pub(super) fn new() -> Self {
        Self {
            fingerprinter: Fingerprinter::default(),
            started: Instant::now(),
            own: HashMap::new(),
            expiring_hashes: HashMap::new(),
            foreign: HashSet::new(),
            uncertain: HashSet::new(),
            adopts_equal_keys: true,
        }
    }

    /// Runs those of the writes that have no foreign key, as one transaction. After an error, none has run.
    pub(super) fn apply(
        &mut self,
        node: &mut Connection,
        writes: &[Write],
        follows_abort: bool,
    ) -> Result<Attempt, RequestError> {
        let expired = match self.check(node, writes, follows_abort) {
            // Too many keys to watch, or one that is too long.
            Err(RequestError::Rejected(text)) if text.starts_with("ERR") && text != NO_DATABASE => {
                return Ok(Attempt::Refused(text));
            }
            expired => expired?,
        };
        let outcome_of = |write: &Write| match write.kind {
            _ if write.commands == 0 || write.keys().any(|key| self.is_foreign(key)) => {
                Outcome::Withheld
            }
            Kind::Update if write.keys().any(|key| expired.contains(key)) => {
                Outcome::AppliedAfterExpiry
            }
            Kind::Update | Kind::Overwrite | Kind::Delete | Kind::Copy(_) => Outcome::Applied,
        };
        let outcomes = writes.iter().map(outcome_of).collect();
        self.commit(node, writes, outcomes)
    }

    /// Creates strings that the node lacks. SET has the condition and returns the version, so these need no transaction.
    /// Returns for each whether it has. The others, and after an error all of them, are left to [`Guard::apply`].
    pub(super) fn create_strings(
        &mut self,
        node: &mut Connection,
        copies: &[(Write, Vec<u8>)],
    ) -> Result<Vec<bool>, RequestError> {
        let (mut round, now_ms, sent_ms) = (Round::default(), wall_ms(), self.now_ms());
        let ttl_of = |write: &Write| {
            write.copy()?.expires_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms).max(1))
        };
        for (write, value) in copies {
            let (name, ttl) = (&write.written[0].1, ttl_of(write).map(|ms| ms.to_string()));
            let args: &[&[u8]] = match &ttl {
                Some(ttl) => &[b"SET", name, value, b"NX", b"WITHVERSION", b"PX", ttl.as_bytes()],
                None => &[b"SET", name, value, b"NX", b"WITHVERSION", b"NOTTL"],
            };
            round.push(write.database, args);
        }
        let versions = round.run(node, |reply| match reply.items() {
            [Value::Integer(1), version] => number_of(version),
            _ => None,
        })?;
        for ((write, _), version) in copies.iter().zip(&versions) {
            let own = version.map(|version| Own::new(version, sent_ms, ttl_of(write)));
            self.own.extend(own.map(|own| (self.id(&write.written[0]), own)));
        }
        Ok(versions.iter().map(Option::is_some).collect())
    }

    /// Whether the follower has neither written the key, nor found it foreign.
    pub(super) fn is_new(&self, key: &Key) -> bool {
        let id = self.id(key);
        !self.own.contains_key(&id) && !self.foreign.contains(&id)
    }

    pub(super) fn is_foreign(&self, key: &Key) -> bool {
        !self.foreign.is_empty() && self.foreign.contains(&self.id(key))
    }

    pub(super) fn mark_foreign(&mut self, key: &Key) {
        let id = self.id(key);
        self.forget(id);
        self.foreign.insert(id);
    }

    /// Watches the keys, and marks those that have become foreign. Returns those that the node has expired.
    fn check<'a>(
        &mut self,
        node: &mut Connection,
        writes: &'a [Write],
        follows_abort: bool,
    ) -> Result<HashSet<&'a Key>, RequestError> {
        let databases = self.candidates(writes);
        let mut round = Round::default();
        round.push(databases.keys().next().copied().unwrap_or(0), &[b"UNWATCH"]);
        // For each request, the keys whose state its reply has.
        let mut asked: Vec<Vec<&Candidate<'a>>> = vec![Vec::new()];
        for (database, candidates) in &databases {
            // Fields may expire faster than round trips end, and would abort every attempt.
            let watched =
                candidates.iter().filter(|it| !follows_abort || self.losing_fields(it).is_none());
            let (present, absent): (Vec<_>, Vec<_>) = candidates
                .iter()
                .filter(|it| !self.uncertain.contains(&it.id))
                .partition(|it| self.own.contains_key(&it.id));
            if push_for_all(&mut round, "WATCH", watched) {
                asked.push(Vec::new());
            }
            if push_for_all(&mut round, "EXISTS", absent.iter().copied()) {
                asked.push(absent);
            }
            for candidate in present {
                round.push(*database, &[b"OBJECT", b"VERSION", &candidate.key.1]);
                asked.push(vec![candidate]);
            }
        }
        let (replies, now_ms) = (round.run(node, number_of)?, self.now_ms());
        let (mut expired, mut suspects) = (HashSet::new(), Vec::new());
        for (candidates, found) in asked.into_iter().zip(replies) {
            match candidates.first().map(|it| (*it, self.own.get(&it.id))) {
                None => {}
                Some((_, None)) if found == Some(0) => {}
                Some((_, Some(own))) if found == Some(own.version) => {}
                Some((candidate, Some(own))) if found.is_none() && own.expires_ms <= now_ms => {
                    expired.insert(candidate.key);
                }
                Some(_) => suspects.extend(candidates),
            }
        }
        self.examine(node, &suspects)?;
        Ok(expired)
    }

    /// By database.
    fn candidates<'a>(&self, writes: &'a [Write]) -> BTreeMap<u64, Vec<Candidate<'a>>> {
        let (mut databases, mut seen) = (BTreeMap::<_, Vec<_>>::new(), HashSet::new());
        for write in writes.iter().filter(|it| it.commands > 0) {
            let copy = write.copy();
            for key in write.keys().filter(|key| seen.insert(*key)) {
                let id = self.id(key);
                if !self.foreign.contains(&id) {
                    databases.entry(key.0).or_default().push(Candidate { key, id, copy });
                }
            }
        }
        databases
    }

    /// Marks the foreign ones among keys that may not be as the follower has left them.
    fn examine(
        &mut self,
        node: &mut Connection,
        suspects: &[&Candidate<'_>],
    ) -> Result<(), RequestError> {
        let (mut round, mut asked, mut foreign) = (Round::default(), Vec::new(), Vec::new());
        for suspect in suspects {
            let is_own = self.own.contains_key(&suspect.id);
            let expected = match is_own {
                true => self.losing_fields(suspect),
                false => suspect.copy.filter(|_| self.adopts_equal_keys),
            };
            if is_own && expected.is_none() {
                foreign.push(suspect.key);
                continue;
            }
            let command = if expected.is_some() { "DUMPITEM" } else { "EXISTS" };
            round.push(suspect.key.0, &[command.as_bytes(), &suspect.key.1]);
            asked.push((suspect.key, is_own, expected));
        }
        let mut asked = asked.into_iter();
        let changed = round.run(node, |reply| {
            let (key, is_own, expected) = asked.next()?;
            let is_absent = matches!(reply, Value::Null | Value::Integer(0));
            let is_unchanged = is_absent && !is_own || expected.is_some_and(|it| equals(it, reply));
            (!is_unchanged).then_some(key)
        })?;
        foreign.extend(changed.into_iter().flatten());
        foreign.into_iter().for_each(|key| self.mark_foreign(key));
        Ok(())
    }

    /// The hash as the follower has left it, if its fields may have begun to expire.
    fn losing_fields(&self, candidate: &Candidate<'_>) -> Option<&Item> {
        let (first_ms, item) = self.expiring_hashes.get(&candidate.id)?;
        (*first_ms <= wall_ms() + MARGIN_MS).then_some(item)
    }

    /// Runs the writes that are not withheld, and notes what they leave.
    fn commit(
        &mut self,
        node: &mut Connection,
        writes: &[Write],
        mut outcomes: Vec<Outcome>,
    ) -> Result<Attempt, RequestError> {
        let mut sent: Vec<_> = writes.iter().zip(&mut outcomes).collect();
        sent.retain(|(_, outcome)| !matches!(outcome, Outcome::Withheld));
        let Some((first, _)) = sent.first() else { return Ok(Attempt::Committed(outcomes)) };
        let mut round = Round::multi(node, first.database)?;
        sent.iter().for_each(|(it, _)| round.push_encoded(it.database, &it.requests, it.commands));
        // Each key, with the last write to it.
        let mut seen = HashSet::new();
        let written = sent.iter().rev().flat_map(|it| it.0.written.iter().map(|key| (key, it.0)));
        let written: Vec<(&Key, &Write)> = written.filter(|(key, _)| seen.insert(*key)).collect();
        for ((database, name), write) in &written {
            let [version, ttl, item] = reads_after(write);
            if version {
                round.push(*database, &[b"OBJECT", b"VERSION", name]);
            }
            if ttl {
                round.push(*database, &[b"PTTL", name]);
            }
            if item {
                round.push(*database, &[b"DUMPITEM", name]);
            }
        }
        let sent_ms = self.now_ms();
        let committed = round.exec(node, |results| {
            for (write, outcome) in &mut sent {
                for result in (&mut *results).take(write.commands) {
                    if let Value::Error(text) = result {
                        **outcome = Outcome::Rejected(lossy_string(text));
                    }
                }
            }
            written.iter().try_for_each(|(key, write)| self.record(key, write, sent_ms, results))
        });
        match committed {
            Ok(Some(())) => Ok(Attempt::Committed(outcomes)),
            Ok(None) => Ok(Attempt::Aborted),
            Err(ref error @ RequestError::Rejected(ref text)) if !is_transient(error) => {
                Ok(Attempt::Refused(text.clone()))
            }
            Err(RequestError::Rejected(text)) if !text.starts_with("UNCERTAIN") => {
                Err(RequestError::Rejected(text))
            }
            Err(error) => {
                // Where other clients are known to write, a new version may as well be theirs.
                if self.foreign.is_empty() {
                    let ids: Vec<_> = written.iter().map(|(key, _)| self.id(key)).collect();
                    self.uncertain.extend(ids);
                }
                Ok(Attempt::Uncertain(error))
            }
        }
    }

    /// Takes the results of [`reads_after`].
    fn record(
        &mut self,
        key: &Key,
        write: &Write,
        sent_ms: u64,
        results: &mut dyn Iterator<Item = &Value<'_>>,
    ) -> Option<()> {
        let mut take = |is_read: bool| if is_read { results.next() } else { Some(&Value::Null) };
        let [version, ttl, item] = reads_after(write);
        let (version, ttl, item, id) = (take(version)?, take(ttl)?, take(item)?, self.id(key));
        self.forget(id);
        let Some(version) = number_of(version) else { return Some(()) };
        self.own.insert(id, Own::new(version, sent_ms, ttl.as_count()));
        let item = match &write.kind {
            Kind::Copy(copy) => write.has_field_ttl.then(|| copy.clone()),
            Kind::Update | Kind::Overwrite | Kind::Delete => item_of(item),
        };
        let expiring = item.and_then(|it| Some((first_field_expiry_ms(it.kind, &it.object)?, it)));
        self.expiring_hashes.extend(expiring.map(|it| (id, it)));
        Some(())
    }

    fn forget(&mut self, id: Fingerprint) {
        self.own.remove(&id);
        self.expiring_hashes.remove(&id);
        self.uncertain.remove(&id);
    }

    fn id(&self, (database, name): &Key) -> Fingerprint {
        self.fingerprinter.of(name).map(|half| half ^ database)
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }
}

impl Own {
    fn new(version: u64, sent_ms: u64, ttl_ms: Option<u64>) -> Self {
        let expires_ms = ttl_ms.map(|ms| sent_ms.saturating_add(ms).saturating_sub(TTL_SHIFT_MS));
        Self { version, expires_ms: expires_ms.unwrap_or(u64::MAX) }
    }
}

/// Adds one command for keys of one database. Returns false if there are none.
fn push_for_all<'a>(
    round: &mut Round,
    command: &str,
    keys: impl Iterator<Item = &'a Candidate<'a>>,
) -> bool {
    let mut keys = keys.map(|it| it.key).peekable();
    let Some((database, _)) = keys.peek().copied() else { return false };
    let names = keys.map(|(_, name)| name.as_slice());
    round.push(*database, &std::iter::once(command.as_bytes()).chain(names).collect::<Vec<_>>());
    true
}

/// What the transaction must read of a key after this write: its version, its TTL, its value.
fn reads_after(write: &Write) -> [bool; 3] {
    match &write.kind {
        Kind::Update | Kind::Overwrite => [true, true, write.has_field_ttl],
        Kind::Copy(item) => [true, item.expires_at_ms.is_some(), false],
        Kind::Delete => [false; 3],
    }
}

/// A count, or a version, which the node sends as text.
fn number_of(reply: &Value<'_>) -> Option<u64> {
    reply.as_count().or_else(|| str::from_utf8(reply.as_bytes()?).ok()?.parse().ok())
}

/// Parses a reply to DUMPITEM.
fn item_of(reply: &Value<'_>) -> Option<Item> {
    let [Value::Bulk(payload), expiry, _] = reply.items() else { return None };
    let (kind, object) = split_payload(payload)?;
    Some(Item { kind, object: object.into(), expires_at_ms: expiry.as_count() })
}

/// Whether a reply to DUMPITEM has this item, apart from what expires about now.
fn equals(item: &Item, reply: &Value<'_>) -> bool {
    let horizon_ms = wall_ms() + MARGIN_MS;
    let expected = Expected::object((item.kind, &item.object), item.expires_at_ms, horizon_ms);
    expected.difference(reply, horizon_ms).is_none()
}
