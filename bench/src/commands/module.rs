//! Compares the commands of a data type with those of the Redis module that has it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;
use rustix::thread::{CpuSet, sched_setaffinity};

use super::client::Client;
use super::cpu_ns_when_idle;
use crate::compare::{median, ratio_cells};
use crate::report::Cell;
use crate::server::{Cores, Kind, Server};
use crate::signals;

pub(super) const PIPELINE: usize = 16;

#[derive(Args, Debug)]
pub(super) struct Comparison {
    /// Path of the velodrome binary
    #[arg(long, default_value = Kind::Velodrome.program())]
    velodrome: PathBuf,
    /// Path of Redis's module; with it, redis-server is measured too
    #[arg(long)]
    module: Option<PathBuf>,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) rounds: u64,
    #[command(flatten)]
    cores: Cores,
}

impl Comparison {
    /// Velodrome, and Redis if there is a module.
    pub(super) fn start(&self) -> Result<Vec<Server>> {
        let core = [self.cores.server_core];
        let mut servers =
            vec![Server::start("velodrome", Kind::Velodrome, &self.velodrome, &core, &[])?];
        if let Some(module) = &self.module {
            let module = module.canonicalize().context("cannot find --module")?;
            let flags = ["--loadmodule".into(), module.display().to_string()];
            let program = Path::new(Kind::Redis.program());
            servers.push(Server::start("redis", Kind::Redis, program, &core, &flags)?);
        }
        let mut core = CpuSet::new();
        core.set(self.cores.load_core);
        sched_setaffinity(None, &core).context("cannot run on --load-core")?;
        Ok(servers)
    }

    /// Sends each round's requests to all servers. Returns the CPU time per request of Velodrome
    /// and of Redis, their ratio, its range, and `goal`.
    pub(super) fn cpu_cells(
        &self,
        servers: &[Server],
        goal: f64,
        requests_of: impl Fn(u64) -> Vec<Vec<u8>>,
    ) -> Result<Vec<Cell>> {
        let mut costs = [Vec::new(), Vec::new()];
        for round in 0..self.rounds {
            let requests = requests_of(round);
            for at in (0..servers.len()).map(|step| (round as usize + step) % servers.len()) {
                costs[at].push(cpu_ns_each(&servers[at], &requests)?);
            }
        }
        let [own, other] = &costs;
        let mut cells = vec![median(own.iter().copied()).into()];
        if other.is_empty() {
            cells.extend([""; 4].map(Cell::from));
        } else {
            cells.push(median(other.iter().copied()).into());
            cells.extend(ratio_cells(own.iter().zip(other).map(|(own, other)| own / other), goal));
        }
        Ok(cells)
    }
}

pub(super) fn cpu_ns_each(server: &Server, requests: &[Vec<u8>]) -> Result<f64> {
    signals::check()?;
    let (mut client, before_ns) = (Client::connect(server, 4, 1)?, cpu_ns_when_idle(server)?);
    client.exchange(requests, PIPELINE).with_context(|| server.name.clone())?;
    Ok((cpu_ns_when_idle(server)? - before_ns) as f64 / requests.len() as f64)
}
