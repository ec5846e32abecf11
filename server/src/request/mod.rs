//! The path of a request.
//!
//! ```text
//!  client's shard                                 shard that owns the key
//!
//!  gates ─► run ─┬───────────── here ───────────► serve ─► engine ─►  reply  ─► client
//!                ├─► send ─── batch, or link ──────┘                    │
//!                └─► coordinate ◄── steps ──► participate               └─ deferred until the log
//!                                                                          and replicas have it
//! ```
//!
//! | module | job |
//! |---|---|
//! | `gates` | decides whether a request may run now |
//! | `run` | brings a client's request to where it runs |
//! | `send` | forwards it to another shard, of this node or of another |
//! | `serve` | runs it where its keys are, whoever has sent it |
//! | `multi` | `MULTI` and `WATCH` |
//! | `inline_command`, `inline_exec`, `inline_scan`, `inline_transaction` | short transactions in stores that this shard has acquired |
//! | `coordinate`, `blocked` | polls transactions; registers and wakes blocked clients |
//! | `pipelining` | when a connection goes on before its transaction has replied |
//! | `participate`, `operations` | locks, steps and commit; one operation of a step |
//! | `long_command` | operations on thousands of elements, which must not stall the shard |
//! | `distributed`, `atomic_commit` | steps from a coordinator on another node; commit across groups |
//! | `remote` | operations spelt as commands |
//! | `timing` | latency statistics and the slow log |

mod atomic_commit;
mod blocked;
mod coordinate;
mod distributed;
pub(crate) mod gates;
mod inline_command;
mod inline_exec;
mod inline_scan;
mod inline_transaction;
mod long_command;
mod multi;
mod operations;
mod participate;
mod pipelining;
mod remote;
mod run;
mod send;
mod serve;
mod sync;
mod timing;
