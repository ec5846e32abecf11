//! The process's limit on file descriptors, and how many of them a node needs.

use std::sync::atomic::{AtomicU64, Ordering};

use velodrome_config::Config;
use velodrome_tuning::raise_nofile;

/// What every node has: standard streams, listeners, the control thread and data files.
const FIXED: u64 = 128;
/// A shard's io_uring or epoll instance, its eventfd, and the spare with which it rejects clients.
const PER_SHARD: u64 = 3;
/// The event loop of an HTTP thread.
const PER_HTTP_THREAD: u64 = 4;
/// The control connections to and from another node.
const PER_PEER: u64 = 2;
/// Requested beyond the need, but not required: for HTTP requests that wait, relayed links, and
/// nodes that join after the process has given up the privilege to raise its hard limit.
const HEADROOM: u64 = 32_768;

/// The descriptors that a node needs besides one for each client.
#[derive(Debug, Default)]
pub struct DescriptorReserve {
    /// For the threads and their listeners.
    threads: u64,
    /// Socket pairs between HTTP threads and shards. A shard counts its end as a client.
    socket_pairs: u64,
    /// For connections to other nodes.
    peers: AtomicU64,
}

/// The process may open fewer descriptors than it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The process's limit.
    pub available: u64,
    /// The clients and the reserve together.
    pub needed: u64,
}

impl DescriptorReserve {
    /// The reserve of a node without peers, whose HTTP threads each keep up to `pairs_per_thread`
    /// socket pairs.
    #[must_use]
    pub fn new(
        config: &Config,
        shards: usize,
        http_threads: usize,
        pairs_per_thread: usize,
    ) -> Self {
        let core_listeners = config.core_ports(shards).len() * config.bind.len();
        Self {
            threads: shards as u64 * PER_SHARD
                + core_listeners as u64
                + http_threads as u64 * PER_HTTP_THREAD,
            socket_pairs: (http_threads * pairs_per_thread) as u64,
            peers: AtomicU64::new(0),
        }
    }

    /// Sets the number of links to each other node. Returns whether the reserve has grown.
    pub fn set_peers(&self, links: impl Iterator<Item = u16>) -> bool {
        let peers = links.map(|links| u64::from(links) + PER_PEER).sum();
        self.peers.swap(peers, Ordering::Relaxed) < peers
    }

    /// Raises the process's limit to what the reserve and `clients` connections need. If possible it
    /// adds headroom, and as many connections again for HTTP, which counts its own.
    ///
    /// # Errors
    /// If the limit stays below the need.
    pub fn raise_limit(&self, clients: usize) -> Result<(), Shortage> {
        let needed = self.needed(clients as u64);
        let available = raise_nofile(needed).unwrap_or(0);
        // In two steps, because the kernel rejects a request above `fs.nr_open` entirely.
        _ = raise_nofile(needed + HEADROOM);
        _ = raise_nofile(needed + HEADROOM + clients as u64);
        if available < needed { Err(Shortage { available, needed }) } else { Ok(()) }
    }

    fn needed(&self, clients: u64) -> u64 {
        let peers = self.peers.load(Ordering::Relaxed);
        clients + FIXED + self.threads + self.socket_pairs.min(clients) + peers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_need_grows_with_threads_ports_and_peers() {
        let mut config = Config::default();
        let needed = |config: &Config, shards, http_threads| {
            DescriptorReserve::new(config, shards, http_threads, 128).needed(1000)
        };
        assert_eq!(needed(&config, 96, 0), 1000 + 128 + 288);
        assert_eq!(needed(&config, 96, 2) - needed(&config, 96, 0), 2 * (4 + 128));
        assert_eq!(needed(&config, 96, 96) - needed(&config, 96, 0), 96 * 4 + 1000);
        config.port_per_core = true;
        assert_eq!(needed(&config, 96, 0), 1000 + 128 + 288 + 96 * config.bind.len() as u64);

        let reserve = DescriptorReserve::default();
        assert!(reserve.set_peers([96, 128].into_iter()));
        assert!(!reserve.set_peers([96, 128].into_iter()));
        assert_eq!(reserve.needed(0), 128 + 98 + 130);
    }

    #[test]
    fn a_shortage_reports_the_limit() {
        let reserve = DescriptorReserve::default();
        assert_eq!(reserve.raise_limit(1), Ok(()));
        let shortage = reserve.raise_limit(1 << 40).unwrap_err();
        assert!((129..shortage.needed).contains(&shortage.available), "{shortage:?}");
    }
}
