//! Measures the memory overhead per collection element.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use anyhow::{Result, ensure};

use crate::protocol::encode_line;
use crate::report::Table;
use crate::server::{Server, used_bytes};
use crate::signals;

const ELEMENTS: u64 = 1_000_000;
const PIPELINE: u64 = 1000;
const LONG_VALUE_LEN: usize = 980;

/// Name, command that adds an element, numbers of keys and of elements, and target overhead in
/// bytes. `E` is a 16-byte element, `V` a long value, and `S` a score, which counts as 8 bytes.
const CASES: [(&str, &str, (u64, u64), f64); 7] = [
    ("set", "SADD K E", (1, ELEMENTS), 5.5),
    ("hash, 16 + 16", "HSET K E E", (1, ELEMENTS), 8.5),
    ("sorted set", "ZADD K S E", (1, ELEMENTS), 17.0),
    ("list", "RPUSH K E", (1, ELEMENTS), 1.5),
    ("100,000 sorted sets of 10", "ZADD K S E", (ELEMENTS / 10, ELEMENTS), 5.0),
    ("100,000 sets of 10", "SADD K E", (ELEMENTS / 10, ELEMENTS), 5.0),
    ("10,000 hashes of 5, 16 + 980", "HSET K E V", (10_000, 50_000), 120.0),
];

/// Measures each case on a fresh Velodrome and a fresh peer.
pub(super) fn table(peer: &str, start: impl Fn() -> Result<[Server; 2]>) -> Result<Table> {
    let title =
        "Overhead per element in bytes of used_memory; a million 16-byte elements unless stated";
    let mut table = Table::new(title, ["collection", "velodrome", peer, "goal"]);
    for (name, command, counts, goal) in CASES {
        let [own, other] = start()?.map(|server| overhead_bytes(&server, command, counts));
        table.named_row(&[name], [own?, other?, goal]);
    }
    Ok(table)
}

/// Adds `elements` elements over `keys` collections with `command`, and returns the growth of
/// `used_memory` per element, minus the payload.
fn overhead_bytes(server: &Server, command: &str, (keys, elements): (u64, u64)) -> Result<f64> {
    let before = used_bytes(server)?;
    let mut stream = BufReader::new(TcpStream::connect(server.address())?);
    for first in (0..elements).step_by(PIPELINE as usize) {
        signals::check()?;
        let mut requests = Vec::new();
        for number in first..first + PIPELINE {
            let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let mixed = (mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let words = command.split(' ').map(|word| match word {
                "K" => format!("k{}", number * keys / elements),
                "E" => format!("{mixed:016x}"),
                "V" => "v".repeat(LONG_VALUE_LEN),
                "S" => (mixed >> 20).to_string(),
                name => name.to_owned(),
            });
            requests.extend(encode_line(&words.collect::<Vec<_>>().join(" ")));
        }
        stream.get_mut().write_all(&requests)?;
        for line in (&mut stream).lines().take(PIPELINE as usize) {
            let line = line?;
            ensure!(line.starts_with(':'), "{} replied {line}", server.name);
        }
    }
    let lens = [(" E", 16), (" V", LONG_VALUE_LEN), (" S", 8)];
    let payload_bytes: usize =
        lens.iter().map(|(word, len)| len * command.matches(word).count()).sum();
    Ok((used_bytes(server)? - before) / elements as f64 - payload_bytes as f64)
}
