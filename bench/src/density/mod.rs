//! Measures the memory overhead per item, in a fresh engine and after churn.
//!
//! Each case runs in its own process, `velodrome-bench weigh`, whose RSS growth is the result.

use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::Args;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use velodrome_engine::{Config, Engine, ExpiryUpdate, Key, KeyHasher, Write};

use crate::report::{Output, Record, Table};
use crate::server::process::resident_bytes;
use crate::signals;
use crate::units::{count, lengths};
use crate::workload::engine_slot_of;

const VALUES: [&str; 4] = ["32", "100", "1000", "1-600"];
/// Chosen so that the index tables are full at some counts and half empty at others.
const ITEMS: [u64; 3] = [3_700_000, 5_000_000, 7_000_000];
const KEY_LEN: usize = 24;
const NOW_MS: u64 = 1_800_000_000_000;
const DAY_MS: u64 = 86_400_000;
/// More than any case needs.
const MEMORY_BYTES: u64 = 16 << 30;
/// Writes between two maintenance passes.
const WRITES_PER_MAINTENANCE: u64 = 16;
/// A prime above every count. Multiplying by it, modulo the count, visits every item once.
const PRIME: u64 = 4_294_967_311;

#[derive(Args, Debug)]
pub struct Density {
    /// How many times to replace all items
    #[arg(long, default_value_t = 10)]
    turnovers: u64,
    /// Value sizes to measure, in bytes: 32, 100, 1000 or 1-600
    #[arg(long, value_delimiter = ',', default_values = VALUES)]
    size: Vec<String>,
    /// Multiplier for the item counts; at 1, the largest case needs 8 GB of memory
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    #[command(flatten)]
    output: Output,
}

/// Measures one case. Must run in a fresh process
#[derive(Args, Clone, Debug)]
pub struct DensityCase {
    #[arg(value_parser = lengths)]
    size: RangeInclusive<u32>,
    #[arg(value_parser = count)]
    items: u64,
    turnovers: u64,
    /// Give every item a TTL
    #[arg(long)]
    dated: bool,
}

impl Density {
    /// # Errors
    /// If a case does not fit into memory.
    pub fn run(&self) -> Result<()> {
        let title = format!("Overhead per item in bytes, after {} turnovers", self.turnovers);
        let columns = ["value", "items", "TTL", "fresh", "after churn"];
        let mut table = Table::new(&title, columns);
        let executable = std::env::current_exe()?;
        for size in &self.size {
            for items in ITEMS.map(|items| (items as f64 * self.scale) as u64) {
                for (flag, has_ttl) in [(None, "no"), (Some("--dated"), "yes")] {
                    signals::check()?;
                    let (items, turnovers) = (items.to_string(), self.turnovers.to_string());
                    let mut command = Command::new(&executable);
                    command.args(["weigh", size, &items, &turnovers]).args(flag);
                    let output = command.stderr(Stdio::inherit()).output()?;
                    ensure!(
                        output.status.success(),
                        "cannot measure {items} values of {size} bytes"
                    );
                    let text = String::from_utf8(output.stdout)?;
                    let text = text.trim();
                    eprintln!("{items} values of {size} bytes, TTL {has_ttl}: {text}");
                    let (fresh, churned) = text.split_once(' ').context("expected two numbers")?;
                    let metrics: [f64; 2] = [fresh.parse()?, churned.parse()?];
                    table.named_row(&[size.as_str(), &items, has_ttl], metrics);
                }
            }
        }
        self.output.write(&Record { tables: vec![table], ..Record::new() })
    }
}

impl DensityCase {
    /// Prints the overhead per item in bytes, before and after churn.
    ///
    /// # Errors
    /// If memory cannot be allocated.
    pub fn run(&self) -> Result<()> {
        let (fresh, churned) = self.measure()?;
        println!("{fresh:.2} {churned:.2}");
        Ok(())
    }

    /// Returns the RSS overhead per item in bytes: after filling the engine, and after replacing
    /// every item `turnovers` times.
    fn measure(&self) -> Result<(f64, f64)> {
        let resident = || resident_bytes(std::process::id()).context("cannot read /proc");
        let before = resident()?;
        let hasher = KeyHasher::new([1, 2]);
        let config = Config::for_memory(MEMORY_BYTES, hasher.clone(), engine_slot_of);
        let mut engine = Engine::new(config, ())?;
        let overhead = |engine: &mut Engine<()>, payload: u64| -> Result<f64> {
            while engine.maintain(NOW_MS, 100).more {}
            let payload = payload + self.items * KEY_LEN as u64;
            Ok((resident()?.saturating_sub(before) as f64 - payload as f64) / self.items as f64)
        };
        let mut payload = 0;
        for number in 0..self.items {
            payload += self.set(&mut engine, number)?;
        }
        let fresh = overhead(&mut engine, payload)?;
        for turnover in 0..self.turnovers {
            for index in 0..self.items {
                let old = turnover * self.items + index * PRIME % self.items;
                let bytes = key_of(old);
                ensure!(engine.delete(&key(&hasher, &bytes), NOW_MS), "an item is missing");
                payload -= self.value_len(old) as u64;
                payload += self.set(&mut engine, old + self.items)?;
            }
        }
        Ok((fresh, overhead(&mut engine, payload)?))
    }

    /// Writes an item. Returns the length of its value.
    fn set(&self, engine: &mut Engine<()>, number: u64) -> Result<u64> {
        let (bytes, len) = (key_of(number), self.value_len(number));
        let value = vec![7; len];
        let mut write = Write::plain(&value);
        if self.dated {
            let expires_at_ms = NOW_MS + 1000 + number.wrapping_mul(PRIME) % DAY_MS;
            write.expiry =
                NonZeroU64::new(expires_at_ms).map_or(ExpiryUpdate::Never, ExpiryUpdate::At);
        }
        let key = key(engine.hasher(), &bytes);
        engine.set(&key, write, NOW_MS)?;
        if number.is_multiple_of(WRITES_PER_MAINTENANCE) {
            engine.maintain(NOW_MS, 4);
        }
        Ok(len as u64)
    }

    /// The length of an item's value, always the same for the same item.
    fn value_len(&self, number: u64) -> usize {
        SmallRng::seed_from_u64(number).random_range(self.size.clone()) as usize
    }
}

fn key_of(number: u64) -> [u8; KEY_LEN] {
    let mut key = *b"0123456789abcdef########";
    key[16..].copy_from_slice(&number.to_be_bytes());
    key
}

fn key<'a>(hasher: &KeyHasher, bytes: &'a [u8; KEY_LEN]) -> Key<'a> {
    hasher.key(0, engine_slot_of(bytes), bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_have_measurable_overhead() {
        let case = DensityCase { size: 1..=600, items: 100_000, turnovers: 2, dated: true };
        let (fresh, churned) = case.measure().unwrap();
        assert!(fresh > 20.0 && churned > 20.0, "{fresh} {churned}");
    }
}
