//! Measures JSON documents against the same text in a string, and against Redis's JSON module.

use anyhow::{Result, ensure};
use clap::Args;

use super::long::longest_turn_ms;
use super::module::{Comparison, PIPELINE, cpu_ns_each};
use crate::protocol::encode_words;
use crate::report::{Cell, Output, Record, Table};
use crate::rounds::Rounds;
use crate::server::{Server, query, used_bytes};
use crate::units::count;

/// Each command, with `K` for the key and `D` for the document, and its target CPU time as a fraction
/// of Redis's up to a document size. `visits` is the last member, which takes longest to find.
const COMMANDS: [(&str, f64, usize); 5] = [
    ("JSON.SET K $ D", 0.7, 76_000),
    ("JSON.GET K", 0.4, 76_000),
    ("JSON.GET K $.id", 1.0, 1000),
    ("JSON.GET K $.visits", 1.0, 1000),
    ("JSON.NUMINCRBY K $.visits 1", 1.0, 1000),
];
const STRING_COMMANDS: [&str; 2] = ["SET K D", "GET K"];
/// Target memory of documents up to 1 KB, as a fraction of Redis's.
const MEMORY_GOAL: f64 = 0.6;
/// Target for the longest turn during a command on a large document.
const TURN_GOAL_MS: f64 = 5.0;

#[derive(Args, Debug)]
pub struct Json {
    /// Sizes of the documents in bytes, comma-separated
    #[arg(long, value_delimiter = ',', default_value = "250,1k,20k,76k,1m", value_parser = count)]
    sizes: Vec<u64>,
    /// Bytes in all documents of one size; each gets one request per measurement
    #[arg(long, default_value = "30m", value_parser = count)]
    total: u64,
    #[command(flatten)]
    comparison: Comparison,
    #[command(flatten)]
    output: Output,
}

impl Json {
    /// # Errors
    /// If a server fails to start or rejects a request.
    pub fn run(&self) -> Result<()> {
        ensure!(
            self.sizes.iter().all(|it| (1..=self.total).contains(it)),
            "--sizes must be 1 to --total"
        );
        let columns = ["size", "text", "velodrome", "redis", "ratio", "goal"];
        let mut memory = Table::new("Bytes of used_memory per document, with its key", columns);
        let columns = ["size", "command", "velodrome", "redis", "ratio", "range", "goal"];
        let mut cpu = Table::new(&format!("ns/op of JSON commands, pipeline {PIPELINE}"), columns);
        for size in &self.sizes {
            let documents: Vec<_> = (0..self.total / size).map(|id| document(id, *size)).collect();
            let (servers, size) = (self.comparison.start()?, *size as usize);
            memory.row(memory_row(&servers, size, &documents)?);
            self.add_cpu_rows(&servers, size, &documents, &mut cpu)?;
            eprintln!("measured documents of {size} bytes");
        }
        let tables = vec![memory, cpu, self.turns()?];
        self.output.write(&Record { tables, ..Record::new() })
    }

    fn add_cpu_rows(
        &self,
        servers: &[Server],
        size: usize,
        documents: &[String],
        table: &mut Table,
    ) -> Result<()> {
        let strings = STRING_COMMANDS.map(|command| (command, f64::NAN, 0));
        for (command, goal, size_max) in COMMANDS.into_iter().chain(strings) {
            let goal = if size <= size_max { goal } else { f64::NAN };
            let cells =
                self.comparison.cpu_cells(servers, goal, |_| requests(command, documents))?;
            table.row([(size as f64).into(), command.into()].into_iter().chain(cells));
        }
        Ok(())
    }

    /// How long each command keeps the shard from its other clients, on one document of `--total`.
    fn turns(&self) -> Result<Table> {
        let (servers, documents) = (self.comparison.start()?, [document(0, self.total)]);
        let title = format!("Longest turn in ms during a command on {} bytes", self.total);
        let mut table = Table::new(&title, ["command", "velodrome", "goal"]);
        for command in COMMANDS.map(|it| it.0).into_iter().chain(STRING_COMMANDS) {
            let requests = requests(command, &documents);
            let turns_ms = Rounds::measure(self.comparison.rounds as usize, 1, |_, _| {
                query(servers[0].address(), &[b"CONFIG", b"RESETSTAT"])?;
                cpu_ns_each(&servers[0], &requests)?;
                longest_turn_ms(&servers[0])
            })?;
            table.row([command.into(), turns_ms.median(0, |ms| *ms), TURN_GOAL_MS.into()]);
        }
        Ok(table)
    }
}

/// Stores the documents in empty servers.
fn memory_row(servers: &[Server], size: usize, documents: &[String]) -> Result<[Cell; 6]> {
    let (mut bytes, count) = ([f64::NAN; 2], documents.len() as f64);
    for (server, bytes) in servers.iter().zip(&mut bytes) {
        let before = used_bytes(server)?;
        cpu_ns_each(server, &requests(COMMANDS[0].0, documents))?;
        *bytes = (used_bytes(server)? - before) / count;
    }
    let text_len = documents.iter().map(String::len).sum::<usize>() as f64 / count;
    let goal = if size <= 1000 { MEMORY_GOAL } else { f64::NAN };
    Ok([size as f64, text_len, bytes[0], bytes[1], bytes[0] / bytes[1], goal].map(Cell::from))
}

/// The command for each document.
fn requests(command: &str, documents: &[String]) -> Vec<Vec<u8>> {
    let prefix = if command.starts_with("JSON.") { "json" } else { "text" };
    let request = |(id, document): (usize, &String)| {
        let key = format!("{prefix}:{id:011}");
        let words = command.split(' ').map(|word| match word {
            "K" => key.as_bytes(),
            "D" => document.as_bytes(),
            _ => word.as_bytes(),
        });
        encode_words(&words.collect::<Vec<_>>())
    };
    documents.iter().enumerate().map(request).collect()
}

/// A customer with as many orders as bring it closest to `size` bytes. Names repeat between
/// documents, and most values do not.
fn document(id: u64, size: u64) -> String {
    let token = |number: u64| (id << 24 | number).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24;
    let (name, end) = (token(1), r#"],"visits":1}"#);
    let mut text = format!(
        r#"{{"id":{id},"name":"user {name:010x}","email":"{name:010x}@example.com","active":true,"orders":["#
    );
    for number in 2.. {
        let (sku, comma) = (token(number), if number > 2 { "," } else { "" });
        let (price, count) = (sku % 500, sku % 9);
        let order = format!(
            r#"{comma}{{"sku":"{sku:010x}","price":{price}.99,"count":{count},"status":"shipped"}}"#
        );
        if text.len() + order.len() / 2 + end.len() > size as usize {
            break;
        }
        text += &order;
    }
    text + end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_valid_and_have_about_their_size() {
        for size in [250, 1000, 76_000] {
            let text = document(7, size);
            let value: serde_json::Value = serde_json::from_str(&text).unwrap();
            assert_eq!((value["id"].as_u64(), value["visits"].as_u64()), (Some(7), Some(1)));
            assert!(text.len().abs_diff(size as usize) < 40, "{text}");
        }
    }
}
