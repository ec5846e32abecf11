//! Velodrome's benchmarks: a load generator, and comparisons of servers on one machine.
//!
//! Servers are black boxes, observed through their protocol and `/proc`. They are compared by
//! ratios within one round, because absolute results drift by tens of percent on a shared machine.

#![allow(missing_docs, reason = "a library for this crate's own program and tests")]

// Named scenarios, each on its own node.
pub mod suite;
// Comparisons of Velodrome with other servers.
pub mod compare;
// Tail latency by offered rate, against other servers.
pub mod latency;
// Throughput and latency by number of cores, against other servers.
pub mod scale;
// Cluster overhead relative to a standalone node.
pub mod cluster;
// Single-key and multi-key string commands, against another server.
pub mod commands;
// Collection commands, against another server.
pub mod collections;
// The cost of the append-only log and snapshots, against Redis.
pub mod durability;
// The impact of an HTTP flood on RESP clients.
pub mod web;
// Interleaved measurements, and their medians and ratios.
pub mod rounds;
// The load generator.
pub mod load;
// The requests that are sent to a server.
pub mod workload;
// Recorded traces, replayed with the engine's policies.
pub mod trace;
// Memory overhead per item.
pub mod density;
// Items and hit ratio in a given memory, against other servers.
pub mod capacity;
// Single operations, for counting their instructions.
pub mod micro;
// Benchmark records, and the documents generated from them.
pub mod report;
// Client-side codecs for all protocols.
pub mod protocol;
// Starts the servers under test and measures their resource use.
pub mod server;
// Parsing of flags with units.
pub mod units;
// Handling of SIGINT and SIGTERM.
pub mod signals;
// All limits, with the unit in each name.
pub mod limits;
