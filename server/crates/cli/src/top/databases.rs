//! `velodrome top --databases`: what each database takes and gets on a node.

use serde::Serialize;
use velodrome_config::human::bytes;
use velodrome_monitoring::health::GaugesReply;

use crate::Failure;
use crate::connection::Connection;
use crate::table::{number, percent, table};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Database {
    db: usize,
    keys: u64,
    bytes: u64,
    reserve_bytes: u64,
    hits: u64,
    misses: u64,
    evicted: u64,
}

/// The databases that are in use or have a reserve.
pub(super) fn query(connection: &mut Connection) -> Result<Vec<Database>, Failure> {
    let sum = connection.call_json::<GaugesReply>(&["GAUGES"])?.reading.summed().shards[0];
    let info = connection.call(&["INFO", "keyspace"])?;
    let reserve_of = |db: usize| {
        let fields = info.lines().find_map(|it| it.strip_prefix(&format!("memory_db{db}:")))?;
        fields.split(',').find_map(|it| it.strip_prefix("reserve="))?.parse().ok()
    };
    let all = (0..sum.keys.len()).map(|db| Database {
        db,
        keys: sum.keys[db],
        bytes: sum.database_bytes[db],
        reserve_bytes: reserve_of(db).unwrap_or(0),
        hits: sum.database_hits[db],
        misses: sum.database_misses[db],
        evicted: sum.database_evicted[db],
    });
    Ok(all
        .filter(|it| it.db == 0 || it.bytes + it.reserve_bytes + it.misses + it.evicted > 0)
        .collect())
}

pub(super) fn report(databases: &[Database]) -> String {
    let rows = databases.iter().map(|it| {
        let reads = it.hits + it.misses;
        [
            it.db.to_string(),
            number(it.keys),
            bytes(it.bytes),
            if it.reserve_bytes > 0 { bytes(it.reserve_bytes) } else { "-".into() },
            number(it.hits),
            if reads > 0 { percent(it.hits as f32 / reads as f32) } else { "-".into() },
            number(it.evicted),
        ]
    });
    table(["db", "keys", "memory", "reserve", "hits", "hit ratio", "evicted"], rows, 7)
}
