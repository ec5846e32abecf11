//! Measures a Bloom filter against Redis's Bloom module.

use std::ops::Range;

use anyhow::{Result, ensure};
use clap::Args;

use super::module::{Comparison, PIPELINE, cpu_ns_each};
use crate::protocol::encode_words;
use crate::report::{Output, Record, Table};
use crate::server::query;
use crate::units::count;

const KEY: &[u8] = b"filter";
/// Target CPU time as a fraction of Redis's.
const GOAL: f64 = 0.6;
const WRITE_GOAL: f64 = 0.9;
const ELEMENTS_PER_ROUND: u64 = 100_000;

#[derive(Args, Debug)]
pub struct Bloom {
    /// Capacity of the filter, which is half full at the start
    #[arg(long, default_value = "10m", value_parser = count)]
    capacity: u64,
    #[command(flatten)]
    comparison: Comparison,
    #[command(flatten)]
    output: Output,
}

impl Bloom {
    /// # Errors
    /// If a server fails to start or rejects a request.
    pub fn run(&self) -> Result<()> {
        let (half, measured) = (self.capacity / 2, self.comparison.rounds * ELEMENTS_PER_ROUND);
        ensure!(2 * measured <= half, "these rounds need a --capacity of {}", 4 * measured);
        let (servers, capacity) = (self.comparison.start()?, self.capacity.to_string());
        let preload = requests("BF.MADD", 0..half, 100);
        for server in &servers {
            query(server.address(), &[b"BF.RESERVE", KEY, b"0.01", capacity.as_bytes()])?;
            cpu_ns_each(server, &preload)?;
        }
        let title = format!("ns/op on a filter for {capacity} elements, pipeline {PIPELINE}");
        let columns = ["command", "velodrome", "redis", "ratio", "range", "goal"];
        let mut table = Table::new(&title, columns);
        for (label, command, first, per_request, goal) in [
            ("BF.EXISTS, present", "BF.EXISTS", 0, 1, GOAL),
            ("BF.EXISTS, absent", "BF.EXISTS", half, 1, GOAL),
            ("BF.ADD", "BF.ADD", half, 1, WRITE_GOAL),
            ("BF.MADD of 100", "BF.MADD", half + measured, 100, WRITE_GOAL),
        ] {
            let cells = self.comparison.cpu_cells(&servers, goal, |round| {
                let start = first + round * ELEMENTS_PER_ROUND;
                requests(command, start..start + ELEMENTS_PER_ROUND, per_request)
            })?;
            table.named_row(&[label], cells);
        }
        self.output.write(&Record { tables: vec![table], ..Record::new() })
    }
}

fn requests(command: &str, elements: Range<u64>, per_request: usize) -> Vec<Vec<u8>> {
    let request = |first| {
        let numbers = (first..elements.end).take(per_request);
        let names: Vec<String> = numbers.map(|number| format!("element:{number}")).collect();
        let mut words = vec![command.as_bytes(), KEY];
        words.extend(names.iter().map(String::as_bytes));
        encode_words(&words)
    };
    elements.clone().step_by(per_request).map(request).collect()
}
