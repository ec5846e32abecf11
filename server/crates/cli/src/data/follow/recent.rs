//! The keys that the source has changed last, which a cutover compares on both sides.

use std::collections::{BTreeSet, VecDeque};

use velodrome_commands::file::split_payload;
use velodrome_process::clock::wall_ms;
use velodrome_protocol::resp::Value;

use super::round::Round;
use super::source::{Key, KeyCopy, Source};
use super::writer::Writer;
use crate::Failure;
use crate::connection::{Connection, RequestError};
use crate::data::keyspace::shown_key;
use crate::data::verify::{EXPIRY_TOLERANCE_MS, Expected};

/// Few, because the applications wait meanwhile.
const KEYS_MAX: usize = 200;

#[derive(Default)]
pub(super) struct RecentKeys(VecDeque<Key>);

impl RecentKeys {
    pub(super) fn extend(&mut self, keys: &[Key]) {
        self.0.extend(keys.iter().take(KEYS_MAX).cloned());
        self.0.drain(..self.0.len().saturating_sub(KEYS_MAX));
    }

    /// Fails if one of them differs. The source must be held.
    pub(super) fn compare(
        self,
        source: &mut Source<'_>,
        writer: &mut Writer<'_>,
    ) -> Result<(), Failure> {
        let keys = Vec::from_iter(BTreeSet::from_iter(self.0));
        let copies = source.copy(&keys)?.keys;
        let found = writer.retrying(|target| {
            first_difference(&copies, &mut target.connection).map_err(|error| target.failure(error))
        })?;
        found.map_or(Ok(()), |it| Err(format!("the two sides differ: {it}").into()))
    }
}

fn first_difference(
    copies: &[KeyCopy],
    node: &mut Connection,
) -> Result<Option<String>, RequestError> {
    let (mut round, horizon_ms) = (Round::default(), wall_ms() + EXPIRY_TOLERANCE_MS);
    for KeyCopy { key: (database, name), .. } in copies {
        round.push(*database, &[b"DUMPITEM", name]);
    }
    let stays = |expiry: &Value<'_>| expiry.as_count().is_none_or(|at_ms| at_ms > horizon_ms);
    let mut copies = copies.iter();
    let differences = round.run(node, |reply| {
        let KeyCopy { key, payload, expires_at_ms } = copies.next()?;
        let difference = match payload.as_deref().and_then(split_payload) {
            Some(value) => {
                Expected::object(value, *expires_at_ms, horizon_ms).difference(reply, horizon_ms)
            }
            None => reply.items().get(1).is_some_and(stays).then_some("only on the node"),
        };
        difference.map(|it| format!("{}, {it}", shown_key(key.0, &key.1)))
    })?;
    Ok(differences.into_iter().flatten().next())
}
