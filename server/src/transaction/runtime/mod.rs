//! Transactions in the event loop: the methods of `Shard` that start, drive and end them.
//!
//! | module | job |
//! |---|---|
//! | `direct` | runs one without locks or messages, until it has to wait |
//! | `coordinate`, `blocked` | polls coordinators; registers and wakes blocked clients |
//! | `watch` | begins and ends `WATCH` |
//! | `pipelining` | when a connection goes on before its transaction has replied |
//! | `participate`, `operations` | locks, steps and commit; one operation of a step |
//! | `swap` | `SWAPDB` in a cluster, key by key |
//! | `distributed`, `remote` | steps from a coordinator on another node, which spells them as commands |
//! | `validated_read`, `relocation` | a node's part of a read without locks; closed databases |
//! | `atomic_commit` | commits across replication logs |

mod atomic_commit;
mod blocked;
mod coordinate;
pub(crate) mod direct;
mod distributed;
pub(crate) mod operations;
mod participate;
mod pipelining;
mod relocation;
mod remote;
mod search;
mod swap;
mod validated_read;
mod watch;
