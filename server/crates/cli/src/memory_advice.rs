//! The doctor's check of what a dictionary would save.

use std::collections::BTreeMap;

use velodrome_config::kept::parse_databases;
use velodrome_engine::Samples;
use velodrome_engine::limits::DICTIONARY_VALUE_BYTES_MAX;
use velodrome_protocol::resp::encode_command;

use crate::connection::{Connection, RequestError, page_of};
use crate::table::number;

/// Keys are sampled in up to this many pages of about this size.
const PAGES_MAX: usize = 24;
const PAGE_KEYS: &str = "250";
/// A smaller saving is not reported.
const SAVED_SHARE_MIN: f64 = 0.2;

/// The fields of INFO.
type Info = BTreeMap<String, String>;

/// A problem and its fix.
type Advice = (String, &'static str);

fn number_of(info: &Info, name: &str) -> Option<u64> {
    info.get(name)?.parse().ok()
}

/// Trains a dictionary from sampled values, if none is in use and memory is half full or has been
/// full. The connection is left in the database with the most keys.
pub(crate) fn dictionary(connection: &mut Connection, info: &Info) -> Option<Advice> {
    let (used, limit) = (number_of(info, "used_memory_dataset")?, number_of(info, "maxmemory")?);
    let is_short = 2 * used >= limit || number_of(info, "evicted_keys")? > 0;
    if !is_short || info.get("compression")? == "dictionary" {
        return None;
    }
    // A user who may not read keys gets no estimate.
    let (samples, count) = sample(connection, largest_cache(info)?).ok()?;
    let saved_share = Some(samples.saved_share()).filter(|share| *share >= SAVED_SHARE_MIN)?;
    let problem = format!(
        "Dictionary compression would save about {:.0} % of the memory, so that {:.1} times as many \
         keys fit, judging by {} sampled keys.",
        saved_share * 100.0,
        1.0 / (1.0 - saved_share),
        number(count),
    );
    Some((problem, "CONFIG SET compression dictionary"))
}

/// The database that has the most keys and is not kept.
fn largest_cache(info: &Info) -> Option<u64> {
    let kept = parse_databases(info.get("keep_databases")?).ok()?;
    let sizes = info.iter().filter_map(|(name, fields)| {
        let (keys, _) = fields.strip_prefix("keys=")?.split_once(',')?;
        Some((keys.parse::<u64>().ok()?, name.strip_prefix("db")?.parse::<u8>().ok()?))
    });
    sizes.filter(|(_, db)| !kept.contains(*db)).max().map(|(_, db)| db.into())
}

/// Reads the first keys of a scan, whose order is that of their hashes. Returns their number too.
fn sample(connection: &mut Connection, db: u64) -> Result<(Samples, u64), RequestError> {
    connection.select(db)?;
    connection.call(&["CLIENT", "NO-TOUCH", "ON"])?;
    let (mut samples, mut count, mut cursor) = (Samples::default(), 0, "0".to_owned());
    // One byte more than a dictionary takes, so that longer values show as such.
    let last = DICTIONARY_VALUE_BYTES_MAX.to_string();
    for _ in 0..PAGES_MAX {
        let (next, keys) = connection.call_with(&["SCAN", &cursor, "COUNT", PAGE_KEYS], page_of)?;
        let mut requests = Vec::new();
        for key in &keys {
            encode_command(&mut requests, &[b"MEMORY", b"USAGE", key]);
            encode_command(&mut requests, &[b"GETRANGE", key, b"0", last.as_bytes()]);
        }
        connection.send(&requests)?;
        for _ in &keys {
            let item_bytes = connection.receive(|reply| Some(reply.as_count().unwrap_or(0)))?;
            let value = match connection.receive(|reply| reply.as_bytes().map(<[u8]>::to_vec)) {
                Err(RequestError::Rejected(reason)) if reason.starts_with("WRONGTYPE") => None,
                value => Some(value?),
            };
            // A value that is compressed already takes less than its length.
            let raw = value.as_deref().filter(|value| value.len() as u64 <= item_bytes);
            samples.add(item_bytes as usize, raw);
        }
        (cursor, count) = (next, count + keys.len() as u64);
        if cursor == "0" || samples.is_full() {
            break;
        }
    }
    Ok((samples, count))
}
