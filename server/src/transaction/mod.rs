//! Transactions: everything that is more than one step on one shard.
//!
//! That is a command on keys of several shards or on all shards, `EXEC`, a script, or a blocking
//! command. The crate `velodrome_transactions` has these as `async` functions. This module gives
//! them a transaction to run in, and `runtime/` connects it to the event loop. It begins as a *direct*
//! transaction if it is probably short, and gets a coordinator when it has to wait.
//!
//! A transaction has one position in the node's serial order (`mail/order.rs`), and requests the
//! locks for its declared keys there, on all shards at once. Locks are granted in the order of
//! positions, so there are no deadlocks. An undeclared key is locked at the same position when it
//! is met. If a later command has used its slot already, the transaction is rolled back, and
//! restarts at a new position with that key declared.
//!
//! In a cluster, a transaction that has locks on several nodes never waits for a further one. After
//! a conflict it restarts, and takes the locks that it has learnt node by node, in one order.
//!
//! | module | side | job |
//! |---|---|---|
//! | `runtime` | both | direct transactions; polls coordinators and runs participants |
//! | `job`, `arguments` | coordinator | what to run, and the locks that it declares |
//! | `coordinator` | coordinator | attempts, restarts, commit, and waiting for keys |
//! | `plan` | coordinator | how an attempt is isolated, and what it locks first |
//! | `attempt` | coordinator | what commands run against |
//! | `bulk` | coordinator | `MGET`, `MSET` and `DEL`, in pieces |
//! | `all_shards`, `primaries`, `combine` | coordinator | commands on all shards, and merging their replies |
//! | `validated_read` | coordinator | `MGET` and `EXISTS` across nodes, without locks |
//! | `relocation` | coordinator | moves the keys of a database that is being colocated or spread |
//! | `search` | coordinator | `FT.*` |
//! | `rounds`, `spelling` | coordinator | the messages of an attempt, to this node or another |
//! | `atomic_commit` | coordinator | commit across replication groups, and its recovery |
//! | `spanning` | coordinator | names the transactions that span nodes, for `doctor` |
//! | `wait` | coordinator | `WAIT` and `WAITAOF` |
//! | `clients` | coordinator | `CLIENT` commands about the connections of all nodes |
//! | `side_effects` | coordinator | what clients and statistics see at commit |
//! | `parts` | both | commands that are split into parts, and need no coordinator |
//! | `reply_size` | coordinator | the memory of results, and its limit |
//! | `exchange`, `table` | coordinator | the futures, and what they share with the event loop |
//! | `busy` | coordinator | the scripts because of which clients get `BUSY` |
//! | `participant` | participant | locks, undo and uncommitted changes |
//! | `waiters`, `watch`, `sweep` | participant | blocked clients, `WATCH`, `KEYS` |

mod all_shards;
pub(crate) mod arguments;
mod atomic_commit;
mod attempt;
mod bulk;
pub(crate) mod busy;
pub(crate) mod clients;
pub(crate) mod combine;
pub(crate) mod coordinator;
pub(crate) mod exchange;
pub(crate) mod job;
pub(crate) mod participant;
pub(crate) mod parts;
pub(crate) mod plan;
mod primaries;
pub(crate) mod relocation;
pub(crate) mod reply_size;
mod rounds;
pub(crate) mod runtime;
mod scan;
mod search;
pub(crate) mod side_effects;
mod spanning;
mod spelling;
pub(crate) mod sweep;
pub(crate) mod table;
mod validated_read;
pub(crate) mod wait;
pub(crate) mod waiters;
pub(crate) mod watch;
