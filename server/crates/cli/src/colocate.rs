//! `velodrome cluster colocate`: changes `colocate-databases`, and waits until the keys have moved.

use std::time::{Duration, Instant};

use clap::Args;
use velodrome_config::kept::{parse_databases, show_databases};

use crate::Failure;
use crate::connection::NodeOptions;

/// Requests may wait this long without `--force`.
const PAUSE_S_MAX: u64 = 2;
/// Cautious rates of a move.
const KEYS_PER_S: u64 = 30_000;
const BYTES_PER_S: u64 = 50 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How much longer than its estimate a move is awaited.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Args)]
pub(crate) struct Colocate {
    /// All databases to colocate, such as 1,2, or none. The others are spread
    databases: String,
    /// Go on although their requests would wait for more than 2 s
    #[arg(long)]
    force: bool,
}

impl Colocate {
    pub(crate) fn run(&self, node: &NodeOptions) -> Result<String, Failure> {
        let (wanted, mut connection) = (parse_databases(&self.databases)?, node.open()?);
        let before = connection.cluster_status()?;
        let moves = |db: &u8| wanted.contains(*db) != before.colocated.contains_key(db);
        let (info, mut pause_s) = (connection.call(&["INFO", "keyspace", "memory"])?, 0);
        for db in wanted.iter().chain(before.colocated.keys().copied()).filter(moves) {
            if !before.closed.contains(&db) {
                let (keys, bytes) = size_in(&info, db);
                pause_s += keys / KEYS_PER_S + bytes / BYTES_PER_S;
            }
        }
        if pause_s >= PAUSE_S_MAX && !self.force {
            return Err(format!(
                "requests for these databases would wait for about {pause_s} s while their keys move: \
                 drain them first, or add --force"
            ).into());
        }
        let list = show_databases(wanted);
        connection.call(&["CONFIG", "SET", "colocate-databases", &list])?;
        let until = Instant::now() + PATIENCE + Duration::from_secs(pause_s);
        while !connection.cluster_status()?.closed.is_empty() {
            if Instant::now() > until {
                return Err(
                    "the keys are still moving: see velodrome cluster status and the server log"
                        .into(),
                );
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        if !connection.cluster_status()?.colocated.into_keys().eq(wanted.iter()) {
            return Err("the keys do not fit, so the move was undone: delete some, or raise maxmemory and keep-memory-max".into());
        }
        Ok(format!("colocated databases: {}", if list.is_empty() { "none" } else { &list }))
    }
}

/// The keys and the bytes of a database. Unless INFO has the latter, all keys count as equally large.
fn size_in(info: &str, db: u8) -> (u64, u64) {
    let number = |prefix: &str| {
        info.lines()
            .find_map(|line| line.strip_prefix(prefix)?.split(',').next()?.parse::<u64>().ok())
    };
    let keys_of = |db| number(&format!("db{db}:keys=")).unwrap_or(0);
    let all_keys: u64 = (0..=u8::MAX).map(keys_of).sum();
    let share = || Some(number("used_memory:")?.checked_div(all_keys)? * keys_of(db));
    (keys_of(db), number(&format!("memory_db{db}:bytes=")).or_else(share).unwrap_or(0))
}
