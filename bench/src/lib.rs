//! Velodrome's measurements: a load generator, and comparisons of servers on one machine.
//!
//! Servers are known only by their protocol and by what the kernel reports about their processes.
//! They are compared by ratios within one round, because absolute figures drift by tens of percent
//! on a shared machine.

#![allow(missing_docs, reason = "a library for this crate's own program and tests")]

// Named scenarios, each on its own node.
pub mod suite;
// Comparisons of Velodrome with other servers.
pub mod compare;
// What a cluster costs beside a node alone.
pub mod cluster;
// Commands on one string and on many, beside another server.
pub mod commands;
// Commands on collections, beside another server.
pub mod collections;
// What a log and snapshots cost, beside Redis.
pub mod durability;
// What Redis clients feel while HTTP is flooded.
pub mod web;
// The load generator.
pub mod load;
// The requests that are sent to a server.
pub mod workload;
// Recorded traces, replayed with the engine's policies.
pub mod trace;
// The memory that an item takes.
pub mod density;
// Single operations, for counting their instructions.
pub mod micro;
// Records of measurements, and the documents made from them.
pub mod report;
// Requests and answers of all protocols, as a client sees them.
pub mod protocol;
// Servers that are started for a measurement, and the resources they use.
pub mod server;
// Parsing of flags with units.
pub mod units;
// Handling of SIGINT and SIGTERM.
pub mod signals;
// All bounds, with the unit in each name.
pub mod limits;
