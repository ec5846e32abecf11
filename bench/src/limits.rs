//! All limits and timeouts, with the unit in each name.

use std::time::Duration;

/// Timeout for a server to start listening.
pub const START_WAIT_MAX: Duration = Duration::from_secs(10);

/// Timeout for a server to load its data.
pub const LOAD_WAIT_MAX: Duration = Duration::from_secs(300);

/// Timeout for three empty nodes to form a cluster.
pub const JOIN_WAIT_MAX: Duration = Duration::from_secs(60);

/// Timeout for the reply to an administrative command.
pub const REPLY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Bytes of a server's output that are shown if it does not start.
pub const OUTPUT_TAIL_LEN_MAX: usize = 2_048;

/// Most connections of the load generator, over all threads.
pub const CONNECTIONS_MAX: usize = 100_000;

/// Connections that one thread opens at a time. More would overflow a server's backlog.
pub const CONNECTING_MAX: usize = 256;

/// Timeout for opening all connections.
pub const CONNECT_WAIT_MAX: Duration = Duration::from_secs(10);

/// Pause before a lost connection is opened again.
pub const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// Highest pipeline depth.
pub const PIPELINE_MAX: usize = 65_536;

/// Most keys in one MGET or MSET of the load generator.
pub const KEYS_PER_COMMAND_MAX: u64 = 10_000;

/// Most `--command` flags.
pub const TEMPLATES_MAX: usize = 16;

/// Most commands in one of them.
pub const TEMPLATE_COMMANDS_MAX: usize = 100;

/// Longest reply to `CLUSTER SLOTS`.
pub const SLOTS_REPLY_BYTES_MAX: usize = 16 << 20;

/// Highest pipeline depth while preloading, reached with short values.
pub const PRELOAD_PIPELINE_MAX: usize = 64;

/// Most value bytes in flight per connection while preloading.
pub const PRELOAD_BYTES_MAX: usize = 1 << 20;

/// Most requests encoded between two system calls. More would leave the server idle.
pub const REQUESTS_PER_POLL_MAX: usize = 128;

/// Upper bound of the latency histograms; higher latencies are clamped.
pub const LATENCY_NS_MAX: u64 = 100_000_000_000;

/// How long an open loop may run past its end to send requests that were already due.
pub const BACKLOG_WAIT_MAX: Duration = Duration::from_secs(2);

/// Memory limit for memcached, in MiB; more than any dataset here needs.
pub const MEMCACHED_MEMORY_MIB: u32 = 16_384;

/// Longest key in a trace.
pub const TRACE_KEY_LEN_MAX: usize = 250;

/// Most requests in a trace.
pub const TRACE_REQUESTS_MAX: usize = 1 << 30;
