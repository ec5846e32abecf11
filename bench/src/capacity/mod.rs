//! Measures how many items fit into a given resident memory, and the hit ratio that they give.
//!
//! Servers count their limits differently. So each is filled once, which gives its items per GiB and
//! its excess over the limit. It is then started with the limit that leads to the wanted RSS, and
//! serves a client that reads keys from a Zipf distribution and writes those that miss.

mod client;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, Zipf};

use crate::commands::cpu_ns_when_idle;
use crate::report::{Output, Record, Table};
use crate::server::process::resident_bytes;
use crate::server::{Cores, Kind, Server};
use crate::signals;
use crate::units::count;
use client::Client;

/// The values of all keys are this many times the memory.
const OVERSUBSCRIPTION: u64 = 3;
const ZIPF_EXPONENT: f64 = 0.99;
/// Requests per round trip.
const BATCH: u64 = 100;
/// Reads that are measured with a round trip each.
const SINGLE_READS: u64 = 20_000;
/// The incompressible values: their number and length.
const RANDOM_VALUES: (usize, usize) = (50_000, 200);
/// Each server's name, kind, and `--compression`.
const ENTRANTS: [(&str, Kind, &str); 4] = [
    ("velodrome", Kind::Velodrome, "none"),
    ("velodrome, dictionary", Kind::Velodrome, "dictionary"),
    ("valkey", Kind::Valkey, ""),
    ("memcached", Kind::Memcached, ""),
];

#[derive(Args, Debug)]
pub struct Capacity {
    /// Path of the velodrome binary
    #[arg(long, default_value = Kind::Velodrome.program())]
    velodrome: PathBuf,
    /// Files of values, comma-separated; random bytes are measured too. A .jsonl file has one value
    /// per line. In other files, a line with its length precedes each value
    #[arg(long, value_name = "FILE", value_delimiter = ',')]
    values: Vec<PathBuf>,
    /// Resident memory of each server
    #[arg(long, value_parser = count, default_value = "256mib")]
    memory: u64,
    #[command(flatten)]
    cores: Cores,
    #[command(flatten)]
    output: Output,
}

impl Capacity {
    /// # Errors
    /// If a file is malformed, or a server fails.
    pub fn run(&self) -> Result<()> {
        let mut kinds = Vec::new();
        for path in &self.values {
            let values = read_values(path).with_context(|| path.display().to_string())?;
            kinds.push((path.file_stem().unwrap_or_default().to_string_lossy(), values));
        }
        let mut rng = SmallRng::seed_from_u64(1);
        let random = |_| (0..RANDOM_VALUES.1).map(|_| rng.random::<u8>()).collect::<Vec<_>>();
        kinds.push(("random".into(), (0..RANDOM_VALUES.0).map(random).collect()));

        let title = format!("Capacity in {} MiB of resident memory", self.memory >> 20);
        let columns = [
            "values",
            "server",
            "million items per GiB",
            "RSS, MiB",
            "hits, %",
            "CPU per read, µs",
            "in batches of 100",
        ];
        let mut table = Table::new(&title, columns);
        for (label, values) in &kinds {
            for entrant @ (name, kind, _) in ENTRANTS {
                if kind == Kind::Velodrome || kind.is_installed() {
                    let metrics = self.measure(entrant, values).context(name)?;
                    table.named_row(&[&**label, name], metrics);
                }
            }
        }
        self.output.write(&Record { tables: vec![table], ..Record::new() })
    }

    /// Returns the numbers of one row.
    fn measure(&self, entrant: (&str, Kind, &str), values: &[Vec<u8>]) -> Result<[f64; 5]> {
        let mean_len = (values.iter().map(Vec::len).sum::<usize>() / values.len()).max(1);
        let batches = (OVERSUBSCRIPTION * self.memory / mean_len as u64).div_ceil(BATCH);
        let filled = |limit| -> Result<(Server, Client<'_>)> {
            let server = self.start(entrant, limit)?;
            let mut client = Client::connect(&server, values)?;
            for batch in 0..batches {
                signals::check()?;
                client.write(&Vec::from_iter(batch * BATCH..(batch + 1) * BATCH))?;
                // A dictionary is trained at low priority, on the CPU that this keeps busy.
                if batch == batches / (OVERSUBSCRIPTION + 1) {
                    cpu_ns_when_idle(&server)?;
                }
            }
            Ok((server, client))
        };
        let resident = |server: &Server| resident_bytes(server.pid()).context("the server is gone");

        let (server, mut client) = filled(self.memory)?;
        let first_bytes = resident(&server)?;
        let items_per_gib = client.items()? as f64 * f64::from(1 << 30) / first_bytes as f64;
        drop(server);

        let (server, mut client) = filled((2 * self.memory).saturating_sub(first_bytes))?;
        let zipf = Zipf::new((batches * BATCH) as f64, ZIPF_EXPONENT)?;
        let mut rng = SmallRng::seed_from_u64(2);
        let mut serve = |batches: u64, batch_len: u64| -> Result<(f64, f64)> {
            let (mut misses, before_ns) = (0, cpu_ns_when_idle(&server)?);
            for _ in 0..batches {
                signals::check()?;
                let keys: Vec<u64> =
                    (0..batch_len).map(|_| zipf.sample(&mut rng) as u64 - 1).collect();
                let missing = client.read(&keys)?;
                client.write(&missing)?;
                misses += missing.len();
            }
            let (took_ns, reads) =
                (cpu_ns_when_idle(&server)? - before_ns, (batches * batch_len) as f64);
            Ok((100.0 - 100.0 * misses as f64 / reads, took_ns as f64 / 1e3 / reads))
        };
        // Two rounds replace what the filling has left.
        serve(2 * batches, BATCH)?;
        let (hits, batched_us) = serve(batches, BATCH)?;
        let (_, single_us) = serve(SINGLE_READS, 1)?;
        let resident_mib = resident(&server)? as f64 / f64::from(1 << 20);
        Ok([items_per_gib / 1e6, resident_mib, hits, single_us, batched_us])
    }

    fn start(&self, (name, kind, compression): (&str, Kind, &str), limit: u64) -> Result<Server> {
        ensure!(limit >= 8 << 20, "the server needs more than --memory for itself");
        let flags = match kind {
            Kind::Velodrome => format!("--max-memory {limit} --compression {compression}"),
            Kind::Memcached => format!("-m {}", limit >> 20),
            _ => format!("--maxmemory {limit} --maxmemory-policy allkeys-lru"),
        };
        let flags: Vec<String> = flags.split(' ').map(str::to_owned).collect();
        let program: &Path =
            if kind == Kind::Velodrome { &self.velodrome } else { kind.program().as_ref() };
        Server::start(name, kind, program, &[self.cores.server_core], &flags)
    }
}

fn read_values(path: &Path) -> Result<Vec<Vec<u8>>> {
    let has_lengths = path.extension().is_none_or(|it| it != "jsonl");
    let values = parse_values(&std::fs::read(path)?, has_lengths)
        .context("expected a length before each value; name a file of lines .jsonl")?;
    ensure!(!values.is_empty(), "the file has no values");
    Ok(values)
}

fn parse_values(mut rest: &[u8], has_lengths: bool) -> Option<Vec<Vec<u8>>> {
    let mut values = Vec::new();
    while !rest.is_empty() {
        let (mut value, tail) = rest.split_at(memchr::memchr(b'\n', rest).unwrap_or(rest.len()));
        rest = tail.get(1..).unwrap_or_default();
        if has_lengths {
            (value, rest) = rest.split_at_checked(str::from_utf8(value).ok()?.parse().ok()?)?;
        }
        values.push(value.to_vec());
    }
    Some(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_lines_or_have_lengths() {
        assert_eq!(parse_values(b"{}\n[1]", false).unwrap(), [&b"{}"[..], b"[1]"]);
        assert_eq!(parse_values(b"3\na\nb1\nc", true).unwrap(), [&b"a\nb"[..], b"c"]);
        assert_eq!((parse_values(b"{}\n", true), parse_values(b"4\nabc", true)), (None, None));
    }
}
