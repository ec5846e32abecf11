//! The keys that the source has changed last, which a cutover compares on both sides.

use std::collections::{BTreeSet, VecDeque};

use velodrome_commands::file::value_of_payload;
use velodrome_process::clock::wall_ms;
use velodrome_protocol::resp::Value;

use super::round::Round;
use super::source::{Key, KeyCopy, Source};
use super::writer::Writer;
use crate::Failure;
use crate::connection::{Connection, NOPERM_PREFIX, RequestError, text_of};
use crate::data::keyspace::shown_key;
use crate::data::verify::{EXPIRY_TOLERANCE_MS, Expected};

/// Few, because the applications wait meanwhile.
const KEYS_MAX: usize = 200;
/// For the same reason, only the length of a larger key is compared.
const WHOLE_KEY_BYTES_MAX: u64 = 32 << 10;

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
        let sizes = writer.retrying(|target| {
            sizes(&keys, &mut target.connection).map_err(|error| target.failure(error))
        })?;
        let mut small = Vec::new();
        for (key, bytes) in keys.into_iter().zip(sizes) {
            if bytes <= WHOLE_KEY_BYTES_MAX {
                small.push(key);
            } else if has_other_length(&key, source, writer)? {
                return Err(differ(&format!(
                    "{}, with a different length",
                    shown_key(key.0, &key.1)
                )));
            }
        }
        let copies: Vec<_> = source.copy(&small)?.into_iter().flat_map(|it| it.keys).collect();
        let found = writer.retrying(|target| {
            first_difference(&copies, &mut target.connection).map_err(|error| target.failure(error))
        })?;
        found.map_or(Ok(()), |it| Err(differ(&it)))
    }
}

fn differ(how: &str) -> Failure {
    format!("the two sides differ: {how}").into()
}

/// The bytes of each key on the node. They all count as small if the user may not ask.
fn sizes(keys: &[Key], node: &mut Connection) -> Result<Vec<u64>, RequestError> {
    let mut round = Round::default();
    keys.iter().for_each(|(database, name)| round.push(*database, &[b"MEMORY", b"USAGE", name]));
    let sizes = if_permitted(round.run(node, |reply| reply.as_count().unwrap_or(0)))?;
    Ok(sizes.unwrap_or_else(|| vec![0; keys.len()]))
}

fn has_other_length(
    (database, name): &Key,
    source: &mut Source<'_>,
    writer: &mut Writer<'_>,
) -> Result<bool, Failure> {
    let length_on = |server: &mut Connection, command: &str| {
        server.select(*database)?;
        if_permitted(server.call_with(&[command.as_bytes(), name], |it| it.as_count()))
    };
    let own_length = |node: &mut Connection| {
        node.select(*database)?;
        let command = match node.call_with(&[b"TYPE", &name[..]], text_of)?.as_str() {
            "list" => "LLEN",
            "set" => "SCARD",
            "zset" => "ZCARD",
            "stream" => "XLEN",
            "string" => "STRLEN",
            // The two sides expire the fields of a hash at different times, and other types have no length.
            _ => return Ok(None),
        };
        let ttl_ms = node.call_with(&[b"PTTL", &name[..]], |it| Some(it.as_count()))?;
        let stays = ttl_ms.is_none_or(|ms| ms > EXPIRY_TOLERANCE_MS);
        Ok(length_on(node, command)?.filter(|_| stays).map(|length| (command, length)))
    };
    let own = writer.retrying(|target| {
        own_length(&mut target.connection).map_err(|error| target.failure(error))
    })?;
    let Some((command, length)) = own else { return Ok(false) };
    Ok(source.ask(|it| length_on(it, command))?.is_some_and(|theirs| theirs != length))
}

fn if_permitted<T>(reply: Result<T, RequestError>) -> Result<Option<T>, RequestError> {
    match reply {
        Err(RequestError::Rejected(text)) if text.starts_with(NOPERM_PREFIX) => Ok(None),
        reply => reply.map(Some),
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
        let difference = match payload.as_deref().map(value_of_payload) {
            Some(Ok((kind, object))) => {
                Expected::object((kind, &object), *expires_at_ms, horizon_ms)
                    .difference(reply, horizon_ms)
            }
            Some(Err(_)) => Some("with a value that the node cannot hold"),
            None => reply.items().get(1).is_some_and(stays).then_some("only on the node"),
        };
        difference.map(|it| format!("{}, {it}", shown_key(key.0, &key.1)))
    })?;
    Ok(differences.into_iter().flatten().next())
}
