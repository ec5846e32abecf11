//! The node's log: one order of all changes, for the append-only log, snapshots and replicas.
//!
//! An *entry* is all that one thread has changed between two sends. A transaction on any keys is within
//! one entry, so it is recovered whole.
//!
//! While one node is the primary of all groups, this is also their replication log, the *shared log*
//! (`ring/src/logs.rs`). That runs the protocol of a single group with entries as its effects, so a
//! transaction needs no commit record and no lock across the network.
//!
//! ```text
//!   any node   any shard ─► entry ─► ring ─► Sequencer ─► append-only log, snapshot
//!   primary                                      └──────► Replica ─► shard 0 ─► links
//!   follower   link ─► shard 0 ─► Replica ─► round: each store applies its groups ─► Ack
//! ```
//!
//! | module | job |
//! |---|---|
//! | `handle` | a shard's access: its open entry, the sequencer's flag, and the mutex |
//! | `permits` | lets a write begin without the mutex |
//! | `state` | the log itself: roles, configurations and messages |
//! | `entry`, `ring` | an entry and its flat form; the ring that gives it its offset, which is its number |
//! | `sequencer` | merges entries, and completes reserved ones |
//! | `waiters`, `tickets` | the replies that wait on their shard for an offset; the log's waits for replicas |
//! | `files` | what goes to the append-only log and to a snapshot |
//! | `large_writes` | limits the large writes that small ones can get behind |
//! | `outbox` | batches the messages for replicas that the quorum does not need |
//! | `round` | work that stores do for the log |
//! | `positions` | each group's last entry, so that a resynchronisation copies only what differs |
//! | `read_ahead` | keeps several ranges of a resynchronisation in flight |
//! | `updates` | the cluster states that the log has yet to adopt |
//!
//! Invariants:
//! - An entry has its number before its stores are given back, its locks released or a message sent.
//!   The log is therefore a serial order, and a failover or a crash drops only a suffix of whole
//!   transactions.
//! - A reply waits until a quorum has the last entry of each slot that its request has used.
//!   Keyspace notifications and the messages of a transaction wait for all entries before them.
//! - A writer never waits for the ring or for the sequencer. The sequencer stops at a record that is
//!   unfinished, whose writer will have it go on.
//! - One round runs at a time, and ends once its stores' entries are sequenced. Only between rounds does
//!   the node acknowledge, report its position or change its role.
//! - The append-only log gets an entry or a round in one frame with its replication positions. A snapshot
//!   ends between two of them.

mod entry;
mod files;
pub(crate) mod handle;
pub(crate) mod large_writes;
mod outbox;
mod permits;
mod positions;
mod read_ahead;
mod ring;
pub(crate) mod round;
mod sequencer;
pub(crate) mod state;
mod tickets;
pub(crate) mod updates;
pub(crate) mod waiters;
