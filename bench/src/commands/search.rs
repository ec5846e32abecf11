//! Measures `KNN 1` queries against NumPy's scan, and what they cost the shard's other clients.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::StandardNormal;
use velodrome_protocol::resp::{ReplyParser, Value};

use super::VALUE;
use super::client::Client;
use super::numpy::NumPy;
use crate::protocol::encode_words;
use crate::report::{Cell, Output, Record, Table};
use crate::rounds::Rounds;
use crate::server::{Cores, Kind, Server, info_number, query};
use crate::signals;
use crate::units::{count, seconds};

/// Target CPU time as a fraction of NumPy's.
const CPU_GOAL: f64 = 0.5;
/// Target for the p99 latency of another client, beside continuous queries.
const P99_GOAL_US: f64 = 1000.0;
const KEY_PREFIX: &str = "vector:";
/// Queries whose results are verified: half are near a stored vector, and half are random.
const CHECKS: u64 = 8;
/// Covers the rounding of float32 sums.
const COSINE_TOLERANCE: f64 = 1e-5;
/// Vectors that are generated and sent together.
const BATCH_LEN: usize = 256;
/// The strings that the other client reads and writes.
const OTHER_KEYS: u64 = 100;

#[derive(Args, Debug)]
pub struct Search {
    /// Path of the velodrome binary
    #[arg(long, default_value = Kind::Velodrome.program())]
    velodrome: PathBuf,
    /// Python interpreter that has NumPy; without NumPy, only Velodrome is measured
    #[arg(long, default_value = "python3")]
    python: PathBuf,
    /// Number of vectors
    #[arg(long, default_value = "100k", value_parser = count)]
    vectors: u64,
    /// Components of each vector
    #[arg(long, default_value = "1536", value_parser = count)]
    dimensions: u64,
    /// Queries per measurement of CPU time
    #[arg(long, default_value = "50", value_parser = count)]
    queries: u64,
    /// Requests per second of the other client
    #[arg(long, default_value = "1k", value_parser = count)]
    rate: u64,
    /// Duration of each measurement of latency
    #[arg(long, default_value = "2s", value_parser = seconds)]
    seconds: f64,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    cores: Cores,
    #[command(flatten)]
    output: Output,
}

impl Search {
    /// # Errors
    /// If the server fails to start, rejects a request or returns a wrong neighbour.
    pub fn run(&self) -> Result<()> {
        let core = self.cores.server_core;
        let server = Server::start("velodrome", Kind::Velodrome, &self.velodrome, &[core], &[])?;
        self.cores.pin_to_load_core()?;
        // First, so that nothing else is measured if NumPy fails.
        let numpy = NumPy::start(&self.python, core, self.vectors, self.dimensions)?;
        let note = match &numpy {
            Some(numpy) => format!("NumPy {}, with one BLAS thread.", numpy.version()),
            None => "NumPy was not found: name an interpreter that has it with --python.".into(),
        };
        // The seeds below `self.vectors` are those of the stored vectors.
        let mut rng = SmallRng::seed_from_u64(self.vectors);
        eprintln!("preloading {}", server.name);
        self.preload(&server)?;
        self.verify(&server, &mut rng)?;
        let tables = vec![
            self.cpu_table(&server, numpy, &mut rng)?,
            self.latency_table(&server, &mut rng)?,
            self.memory_table(&server)?,
        ];
        self.output.write(&Record { tables, notes: vec![note], ..Record::new() })
    }

    fn preload(&self, server: &Server) -> Result<()> {
        let create = format!(
            "FT.CREATE index PREFIX 1 {KEY_PREFIX} SCHEMA embedding VECTOR FLAT 6 TYPE FLOAT32 \
             DIM {} DISTANCE_METRIC COSINE",
            self.dimensions
        );
        query(server.address(), &create.split(' ').map(str::as_bytes).collect::<Vec<_>>())?;
        let mut client = Client::connect(server, 1, 1)?;
        let write = |number| {
            let (key, vector) = (format!("{KEY_PREFIX}{number}"), self.stored_vector(number));
            encode_words(&[b"HSET", key.as_bytes(), b"embedding", &bytes_of(&vector)])
        };
        for first in (0..self.vectors).step_by(BATCH_LEN) {
            signals::check()?;
            let batch: Vec<_> = (first..self.vectors).take(BATCH_LEN).map(write).collect();
            client.exchange(&batch, 16)?;
        }
        client.exchange(&(0..OTHER_KEYS).map(|it| other_request("SET", it)).collect::<Vec<_>>(), 16)
    }

    /// Checks that the index has every vector, and that queries agree with a scan in float64.
    fn verify(&self, server: &Server, rng: &mut SmallRng) -> Result<()> {
        let mut client = Client::connect(server, 1, 1)?;
        let info = client.call(&encode_words(&[b"FT.INFO", b"index"]))?;
        let indexed = parse(&info)?.field("num_docs").and_then(Value::as_count);
        let indexed = indexed.context("FT.INFO has no num_docs")?;
        ensure!(indexed == self.vectors, "only {indexed} vectors fit: lower --vectors");

        let mut queries: Vec<_> = (0..CHECKS).map(|_| self.random_vector(rng)).collect();
        for query in queries.iter_mut().step_by(2) {
            let near = self.stored_vector(rng.random_range(0..self.vectors));
            query.iter_mut().zip(near).for_each(|(noise, near)| *noise = near + *noise / 10.0);
        }
        let mut best = vec![f64::MIN; queries.len()];
        for stored in (0..self.vectors).map(|number| self.stored_vector(number)) {
            signals::check()?;
            for (query, best) in queries.iter().zip(&mut best) {
                *best = best.max(cosine(query, &stored));
            }
        }
        for (query, best) in queries.iter().zip(best) {
            let reply = client.call(&knn_request(query))?;
            let key = parse(&reply)?.items().get(1).and_then(Value::as_bytes);
            let number = key
                .and_then(|key| str::from_utf8(key).ok()?.strip_prefix(KEY_PREFIX)?.parse().ok());
            let number = number.with_context(|| format!("no key in {}", reply.escape_ascii()))?;
            let found = cosine(query, &self.stored_vector(number));
            ensure!(
                found >= best - COSINE_TOLERANCE,
                "KNN returned {KEY_PREFIX}{number} with a cosine of {found}; the best is {best}"
            );
        }
        Ok(())
    }

    /// Random queries are the harder case: no vector is much nearer than the rest.
    fn cpu_table(
        &self,
        server: &Server,
        mut numpy: Option<NumPy>,
        rng: &mut SmallRng,
    ) -> Result<Table> {
        let (mut client, contestants) = (Client::connect(server, 1, 1)?, 1 + numpy.iter().len());
        let costs = Rounds::measure(self.rounds as usize, contestants, |_, at| match &mut numpy {
            Some(numpy) if at == 1 => numpy.cpu_ns_each(self.queries),
            _ => {
                let request = |_| knn_request(&self.random_vector(rng));
                client.cpu_ns_each(server, &(0..self.queries).map(request).collect::<Vec<_>>(), 1)
            }
        })?;
        let Self { vectors, dimensions, .. } = self;
        let title = format!("CPU ms per query over {vectors} vectors of {dimensions} dimensions");
        let mut table =
            Table::new(&title, ["query", "velodrome", "numpy", "ratio", "range", "goal"]);
        table.named_row(&["KNN 1"], costs.cells(|ns| ns / 1e6, CPU_GOAL));
        Ok(table)
    }

    fn latency_table(&self, server: &Server, rng: &mut SmallRng) -> Result<Table> {
        let title = format!("p99 latency in µs of another client, at {} requests/s", self.rate);
        let columns = ["command", "without queries", "beside queries", "goal", "queries/s"];
        let mut table = Table::new(&title, columns);
        for command in ["GET", "SET"] {
            let rounds = Rounds::measure(self.rounds as usize, 1, |_, _| {
                let without_us = self.p99_us(server, command)?;
                let (beside_us, rate) = self.p99_us_beside_queries(server, command, rng)?;
                Ok([without_us, beside_us, P99_GOAL_US, rate])
            })?;
            let medians = [0, 1, 2, 3].map(|at| rounds.median(0, |it| it[at]));
            table.named_row(&[command], medians);
        }
        Ok(table)
    }

    /// Also returns the queries per second.
    fn p99_us_beside_queries(
        &self,
        server: &Server,
        command: &str,
        rng: &mut SmallRng,
    ) -> Result<(f64, f64)> {
        let (mut client, is_done) = (Client::connect(server, 1, 1)?, AtomicBool::new(false));
        thread::scope(|scope| {
            let searcher = scope.spawn(|| -> Result<f64> {
                let (started, mut queries) = (Instant::now(), 0.0);
                while !is_done.load(Ordering::Relaxed) {
                    client.call(&knn_request(&self.random_vector(rng)))?;
                    queries += 1.0;
                }
                Ok(queries / started.elapsed().as_secs_f64())
            });
            let p99_us = self.p99_us(server, command);
            is_done.store(true, Ordering::Relaxed);
            Ok((p99_us?, searcher.join().map_err(|_| anyhow!("the query thread panicked"))??))
        })
    }

    /// Latency counts from when a request was due, which avoids coordinated omission.
    fn p99_us(&self, server: &Server, command: &str) -> Result<f64> {
        let (mut client, mut latencies) = (Client::connect(server, 1, 1)?, Vec::new());
        // After this the server has accepted the connection.
        client.call(&other_request(command, 0))?;
        let started = Instant::now();
        for number in 0..(self.seconds * self.rate as f64).ceil() as u64 {
            signals::check()?;
            let request = other_request(command, number % OTHER_KEYS);
            let due = started + Duration::from_secs_f64(number as f64 / self.rate as f64);
            // A sleep would add the timer's slack. The query thread shares this core.
            while Instant::now() < due {
                thread::yield_now();
            }
            client.call(&request)?;
            latencies.push(due.elapsed());
        }
        latencies.sort();
        Ok(latencies[latencies.len() * 99 / 100].as_secs_f64() * 1e6)
    }

    fn memory_table(&self, server: &Server) -> Result<Table> {
        let bytes = info_number(server, "memory", "search_index_bytes")?;
        let (index, exact) = (bytes / self.vectors as f64, 4.0 * self.dimensions as f64);
        let columns = ["dimensions", "index", "float32 vector", "ratio"];
        let mut table = Table::new("Bytes of index memory per vector", columns);
        table.row([self.dimensions as f64, index, exact, index / exact].map(Cell::from));
        Ok(table)
    }

    /// Derived from its number, so that this process need not keep the vectors.
    fn stored_vector(&self, number: u64) -> Vec<f32> {
        self.random_vector(&mut SmallRng::seed_from_u64(number))
    }

    /// Normally distributed, because uniform components would lose less in the index's 8 bits.
    fn random_vector(&self, rng: &mut SmallRng) -> Vec<f32> {
        (0..self.dimensions).map(|_| rng.sample(StandardNormal)).collect()
    }
}

fn knn_request(vector: &[f32]) -> Vec<u8> {
    let mut words: Vec<&[u8]> =
        vec![b"FT.SEARCH", b"index", b"*=>[KNN 1 @embedding $vector AS distance]"];
    words.extend("RETURN 1 distance DIALECT 2 PARAMS 2 vector".split(' ').map(str::as_bytes));
    encode_words(&[&words[..], &[&bytes_of(vector)]].concat())
}

/// A `GET` or `SET` of a key that the index does not cover.
fn other_request(command: &str, number: u64) -> Vec<u8> {
    let key = format!("other:{number}");
    let words = [command.as_bytes(), key.as_bytes(), VALUE];
    encode_words(&words[..if command == "SET" { 3 } else { 2 }])
}

fn parse(reply: &[u8]) -> Result<Value<'_>> {
    let parsed = ReplyParser::new().next(reply).map_err(|error| anyhow!("{error}"))?;
    Ok(parsed.context("the reply is incomplete")?.1)
}

fn bytes_of(vector: &[f32]) -> Vec<u8> {
    vector.iter().flat_map(|component| component.to_le_bytes()).collect()
}

fn cosine(one: &[f32], other: &[f32]) -> f64 {
    let (mut product, mut squares) = (0.0, (0.0, 0.0));
    for (one, other) in one.iter().zip(other).map(|it| (f64::from(*it.0), f64::from(*it.1))) {
        product += one * other;
        squares = (squares.0 + one * one, squares.1 + other * other);
    }
    product / f64::sqrt(squares.0 * squares.1)
}
