//! Velodrome and the server that it is compared with.

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;

use crate::server::{Cores, Kind, Server};

#[derive(Args, Debug)]
pub(crate) struct WithPeer {
    /// Path of the velodrome binary
    #[arg(long, default_value = Kind::Velodrome.program())]
    velodrome: PathBuf,
    /// Server to compare against
    #[arg(long, default_value = "valkey")]
    pub(crate) peer: Kind,
    #[command(flatten)]
    pub(crate) cores: Cores,
}

impl WithPeer {
    /// Starts Velodrome and the peer, both empty and on the same core.
    pub(crate) fn start(&self) -> Result<[Server; 2]> {
        let start = |name, kind, program| {
            Server::start(name, kind, program, &[self.cores.server_core], &[])
        };
        let velodrome = start("velodrome", Kind::Velodrome, &self.velodrome)?;
        Ok([velodrome, start("peer", self.peer, Path::new(self.peer.program()))?])
    }
}
