//! Limits of one driver. Those in `Limits` are configurable; the constants should never need
//! tuning.

/// Maximum connections per driver, because a slab index has 24 bits.
pub(crate) const CONNECTIONS_MAX: u32 = 1 << 24;
/// Maximum listening sockets per driver.
pub(crate) const LISTENERS_MAX: usize = 64;
/// Maximum pending timers, including the driver's own.
pub(crate) const TIMERS_MAX: usize = 1 << 20;
/// Length of the submission queue. A turn with more requests submits early.
pub(crate) const SUBMISSIONS_MAX: u32 = 1024;
/// Length of the completion queue. On overflow the kernel buffers further completions.
pub(crate) const COMPLETIONS_MAX: u32 = 8192;
/// Maximum events per `epoll_wait`.
pub(crate) const READY_EVENTS_MAX: usize = 256;
/// Maximum connections that a driver accepts from one listener per turn.
pub(crate) const ACCEPTS_PER_TURN_MAX: usize = 32;
/// Maximum connections shed at a time when file descriptors are exhausted.
pub(crate) const SHED_PER_TURN_MAX: usize = 16;
/// Maximum bytes that the epoll driver receives from one connection per turn.
pub(crate) const RECEIVE_BYTES_PER_TURN_MAX: usize = 256 << 10;
/// Maximum bytes that all direct reads take per turn.
pub(crate) const DIRECT_READ_BYTES_MAX: usize = 512 << 10;
/// A connection reads this much before the next one has its turn. If all took turns piece by piece,
/// their values would all be in memory at once, and all be late.
pub(crate) const DIRECT_READ_QUANTUM_BYTES: usize = 8 << 20;
/// Bytes that are received ahead of a direct read, from which the server learns its destination.
pub const HEAD_BYTES: usize = 2 << 10;
/// Heads that are received after each notice of long input. A client that mixes short and long
/// requests thus keeps its direct reads, and a pipeline of short ones soon gets whole blocks again.
pub(crate) const HEADS_PER_LONG_INPUT: u8 = 64;
/// An empty output buffer larger than this is freed.
pub(crate) const OUTPUT_KEEP_BYTES_MAX: usize = 128 << 10;
/// Output that waits behind a send is kept in buffers of about this size, so that a slow reader
/// takes little more memory than it has unread.
pub(crate) const OUTPUT_PIECE_BYTES: usize = 256 << 10;
/// Maximum pieces (copied or shared) in one vectored send.
pub(crate) const SEND_PIECES_MAX: usize = 16;
/// Maximum bytes in a send that waits until its socket is writable.
pub(crate) const SEND_BLOCKING_BYTES_MAX: usize = 128 << 10;
/// Maximum bytes encrypted ahead of the socket for one connection.
pub(crate) const ENCRYPT_BYTES_MAX: usize = 64 << 10;
/// Maximum bytes sent per turn (`send_budget.rs`). The kernel copies them, and on loopback also delivers
/// them, inside the system call. Connections with small output are exempt.
pub(crate) const SEND_BYTES_PER_TURN_MAX: usize = 256 << 10;
/// Output up to this size is small, and goes out in one send unless the peer is slow.
pub(crate) const SEND_SMALL_BYTES_MAX: usize = 128 << 10;
/// A send of up to this size is written in full, whatever the peer's window, provided that the peer
/// keeps up.
pub(crate) const SEND_TINY_BYTES_MAX: usize = 16 << 10;
/// Maximum io_uring sleep after sends that may have been partial.
pub(crate) const SEND_SLEEP_US_MAX: u64 = 1_000;
/// Maximum sleep after sends that fit into the first block of the socket buffer, and so are partial
/// only if the peer is slow.
pub(crate) const TINY_SEND_SLEEP_US_MAX: u64 = 20_000;
/// Maximum bytes per io_uring receive on a throttled connection.
///
/// While 200 clients flood a node, throttling cuts another client's slowest SET from 100-370 ms to
/// 20-70 ms.
pub(crate) const RECEIVE_PIECE_BYTES: usize = 64 << 10;
/// Approximate receive budget per turn while received data must also be copied.
pub(crate) const RECEIVE_BYTES_THROTTLED_MAX: usize = 256 << 10;
/// How long output stays corked by default. A reply from another core arrives sooner.
///
/// With corking, the replies to 16 requests over two shards take 2.5 TCP segments instead of 3.0.
pub(crate) const OUTPUT_CORK_US_MAX: u64 = 200;
/// Output longer than this is not corked.
pub(crate) const OUTPUT_CORK_BYTES_MAX: usize = 32 << 10;
/// Pause before accepting again after descriptors ran out.
pub(crate) const ACCEPT_PAUSE_MS: u64 = 100;
/// Unanswered probes after which a peer is considered dead.
pub(crate) const KEEPALIVE_PROBES_MAX: u32 = 3;
/// Number of times that a dropped driver waits for the kernel to release its buffers.
pub(crate) const DROP_ROUNDS_MAX: usize = 1000;

/// The configurable limits of a driver.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum concurrent connections. Beyond this, `adopt` and `connect` fail.
    pub connections_max: u32,
    /// `Event::Sent` is reported when a connection's backlog falls to this.
    pub output_low_water_bytes: usize,
    /// How long `close` waits for queued output to be flushed.
    pub linger_ms: u64,
    /// TLS handshake timeout.
    pub handshake_ms: u64,
    /// Idle time before the first TCP keepalive probe; 0 disables the probes.
    pub keepalive_s: u16,
    /// Number of receive blocks per driver; a power of two, at most 32768.
    pub receive_blocks: u16,
    /// Length of one receive block.
    pub receive_block_bytes: u32,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections_max: 10_000,
            output_low_water_bytes: 64 << 10,
            linger_ms: 5_000,
            handshake_ms: 10_000,
            keepalive_s: 300,
            receive_blocks: 32,
            receive_block_bytes: 128 << 10,
        }
    }
}
