//! The replication log that all groups share while one node is their primary (`ring/src/logs.rs`).
//!
//! It runs the protocol of a single group, with an *entry* as its effect: all that one thread has
//! changed between two sends. A transaction on any keys is within one entry, so it needs no commit
//! record and no lock across the network.
//!
//! ```text
//!   primary    any shard ─► entry ─► Sequencer ─► Replica ─► shard 0 ─► links
//!   follower   link ─► shard 0 ─► Replica ─► round: each store applies its groups ─► Ack
//! ```
//!
//! | module | job |
//! |---|---|
//! | `handle` | a shard's access: its open entry, the mutex, and what can be read without that |
//! | `state` | the log itself: roles, configurations and messages |
//! | `sequencer`, `waiters` | primary: the order of entries; replies that wait for them |
//! | `large_writes` | limits the large writes that small ones can get behind |
//! | `outbox` | batches the messages for replicas that the quorum does not need |
//! | `round` | work that stores do for the log |
//! | `positions` | each group's last entry, so that a resynchronisation copies only what differs |
//! | `updates` | the cluster states that the log has yet to adopt |
//!
//! Invariants:
//! - An entry has its number before its stores are given back, its locks released or a message sent.
//!   The log is therefore a serial order, and a failover drops only a suffix of whole transactions.
//! - A reply waits until a quorum has the last entry of each slot that its request has used.
//!   Keyspace notifications and the messages of a transaction wait for all entries before them.
//! - One round runs at a time. Only between rounds does the node acknowledge, report its position or
//!   change its role.
//! - The append-only log gets an entry in one frame with its position, so recovery yields a prefix.

pub(crate) mod handle;
pub(crate) mod large_writes;
mod outbox;
mod positions;
pub(crate) mod round;
mod sequencer;
pub(crate) mod state;
pub(crate) mod updates;
pub(crate) mod waiters;
