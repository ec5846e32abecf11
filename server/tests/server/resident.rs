//! Resident memory stays near the limit while values of different types replace each other, and
//! while large values are moved and saved.

use std::ops::Range;

use redis::{Connection, Pipeline};
use velodrome_launcher::{Node, Topology, eventually, info_number, send_command};

const MEBIBYTE: usize = 1 << 20;
const LIMIT: usize = 64 * MEBIBYTE;
/// Allows for receive buffers, requests in flight to other shards, and code and tables that an idle
/// node has not paged in.
const BUFFER_BYTES: usize = 16 * MEBIBYTE;
const ROW_LEN: usize = 1000;
const ROWS: usize = 8;
/// This many collections fill the node.
const KEYS: usize = LIMIT / (ROWS * ROW_LEN);

struct Cache {
    node: Node,
    connection: Connection,
    idle_bytes: usize,
}

impl Cache {
    /// Random eviction leaves survivors everywhere in the heap.
    fn start(shards: usize) -> Self {
        let node = Node::start(
            Topology { shards, ..Topology::DEFAULT },
            &["--max-memory=64mb", "--eviction=random"],
        );
        let (connection, idle_bytes) = (node.connect(), node.memory_bytes("VmRSS"));
        Self { node, connection, idle_bytes }
    }

    fn for_each(&mut self, numbers: Range<usize>, command: impl Fn(&mut Pipeline, usize)) {
        for first in numbers.clone().step_by(25) {
            let mut pipe = redis::pipe();
            (first..numbers.end.min(first + 25)).for_each(|number| command(&mut pipe, number));
            pipe.exec(&mut self.connection).expect("every write succeeds");
        }
    }

    /// Fills the node with collections of every type, in two passes, so that each is scattered
    /// across the heap.
    fn write_collections(&mut self) {
        for rows in [0..ROWS / 2, ROWS / 2..ROWS] {
            self.for_each(0..KEYS, |pipe, number| {
                let name = ["RPUSH", "SADD", "HSET", "ZADD", "XADD"][number % 5];
                pipe.cmd(name).arg(format!("collection:{number}"));
                if name == "XADD" {
                    pipe.arg("*");
                }
                for row in rows.clone() {
                    if !matches!(name, "RPUSH" | "SADD") {
                        pipe.arg(row);
                    }
                    pipe.arg(&[b'a' + row as u8; ROW_LEN][..]);
                }
            });
        }
    }

    fn write_strings(&mut self, len: usize, total: usize) {
        let value = vec![b's'; len];
        self.for_each(0..total / len, |pipe, number| {
            _ = pipe.set(format!("{len}:{number}"), &value)
        });
    }

    /// Waits until resident memory is within the bound for this much data.
    fn check(&mut self, what: &str, data_bytes: usize) {
        let bytes_max = self.idle_bytes + data_bytes / 100 * 115 + BUFFER_BYTES;
        eventually(what, || {
            send_command(&mut self.connection, "PING") == "+PONG"
                && self.node.memory_bytes("VmRSS") <= bytes_max
        });
    }
}

fn types_replace_each_other(shards: usize) {
    let mut cache = Cache::start(shards);
    cache.write_collections();
    cache.check("collections fill the node", LIMIT);
    cache.write_strings(4000, LIMIT / 4 * 3);
    assert!(info_number(&mut cache.connection, "used_memory") > LIMIT as u64 / 10 * 9);
    cache.check("strings replace collections", LIMIT);
    cache.write_collections();
    cache.check("collections replace strings", LIMIT);
    cache.write_strings(100_000, LIMIT / 2);
    cache.check("large strings replace both", LIMIT);
    assert_eq!(send_command(&mut cache.connection, "CONFIG SET maxmemory 24mb"), "+OK");
    cache.check("the limit is lowered", 24 * MEBIBYTE);
    assert!(info_number(&mut cache.connection, "used_memory") > 20 * MEBIBYTE as u64);
    assert_eq!(send_command(&mut cache.connection, "FLUSHALL"), "+OK");
    cache.check("all is flushed", 0);
}

#[test]
fn types_replace_each_other_on_one_shard() {
    types_replace_each_other(1);
}

#[test]
fn types_replace_each_other_on_four_shards() {
    types_replace_each_other(4);
}

#[test]
fn deleted_and_expired_collections_free_their_memory_between_others() {
    let mut cache = Cache::start(2);
    cache.write_collections();
    cache.for_each(0..KEYS, |pipe, number| match number % 4 {
        0 => _ = pipe.del(format!("collection:{number}")),
        1 => _ = pipe.exists(format!("collection:{number}")),
        _ => _ = pipe.pexpire(format!("collection:{number}"), 1),
    });
    cache.check("a quarter is left", LIMIT / 4);
}

#[test]
fn a_large_string_is_logged_and_saved_without_a_copy() {
    let dir = tempfile::tempdir().expect("a directory");
    let data_dir = format!("--data-dir={}", dir.path().display());
    let flags = [&data_dir, "--max-memory=128mb", "--appendonly=yes", "--appendfsync=always"];
    for save in ["PING", "SAVE"] {
        let node = Node::start(Topology::DEFAULT, &flags);
        let (mut connection, idle_bytes) = (node.connect(), node.memory_bytes("VmHWM"));
        // Most of it is never written, and so is not resident.
        let write = format!("SETRANGE large {} {save}", 60 * MEBIBYTE);
        assert_eq!(send_command(&mut connection, &write), format!(":{}", 60 * MEBIBYTE + 4));
        assert!(send_command(&mut connection, save).starts_with('+'));
        assert!(node.memory_bytes("VmHWM") <= idle_bytes + 3 * BUFFER_BYTES, "{save}");
        drop(node);
        let node = Node::start(Topology::DEFAULT, &flags);
        let mut connection = node.connect();
        assert_eq!(send_command(&mut connection, "GETRANGE large -4 -1"), format!("\"{save}\""));
        send_command(&mut connection, "FLUSHALL");
        send_command(&mut connection, "SAVE");
    }
}
