//! Compares the commands of a data type with those of the Redis module that has it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;

use super::client::Client;
use crate::report::Cell;
use crate::rounds::Rounds;
use crate::server::{Cores, Kind, Server};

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
        self.cores.pin_to_load_core()?;
        Ok(servers)
    }

    /// Sends each round's requests to all servers. Returns the CPU time per request of Velodrome
    /// and of Redis, their ratio, its range, and `goal`.
    pub(super) fn cpu_cells(
        &self,
        servers: &[Server],
        goal: f64,
        requests_of: impl Fn(u64) -> Vec<Vec<u8>>,
    ) -> Result<[Cell; 5]> {
        let measure = |round, at: usize| cpu_ns_each(&servers[at], &requests_of(round as u64));
        Ok(Rounds::measure(self.rounds as usize, servers.len(), measure)?.cells(|ns| *ns, goal))
    }
}

pub(super) fn cpu_ns_each(server: &Server, requests: &[Vec<u8>]) -> Result<f64> {
    Client::connect(server, 4, 1)?.cpu_ns_each(server, requests, PIPELINE)
}
