//! Simulates whole nodes, from their start to their stop: real shards, Raft, gossip, files and drains,
//! in one thread and from one seed.
//!
//! | file | |
//! |---|---|
//! | `machine.rs`, `node.rs` | one process: it runs `node/lifecycle.rs` and the shards' turns |
//! | `setup.rs`, `deployment.rs` | the nodes as an operator configures, starts and stops them |
//! | `client.rs`, `history.rs` | clients that append to keys, and the check of their replies |
//! | `losses.rs` | the faults after which acknowledged writes may be lost |
//! | `faults.rs`, `operations.rs`, `scenario.rs` | what a seed draws |
//! | `recovery.rs` | the operator's cures, and what must hold after them |
//! | `coverage.rs` | the crossings that the seeds have reached |
//! | `restarts.rs`, `scripted.rs` | every restart of up to five nodes, and single cases |
//! | `shared_state.rs` | snapshots of the Raft log, and changing passwords |

mod client;
mod coverage;
mod deployment;
mod faults;
mod history;
mod losses;
mod machine;
mod node;
mod operations;
mod recovery;
mod restarts;
mod scenario;
mod scripted;
mod setup;
mod shared_state;
