//! The limits of the server, each with its unit in its name.

use std::time::Duration;

use velodrome_engine::limits::INLINE_VALUE_PAGES_MAX;
use velodrome_net::HEAD_BYTES;

use velodrome_monitoring::sample::IDLE_PUBLISH_MS;

/// Commands that a shard runs in one turn; the rest wait for the next.
pub(crate) const COMMANDS_PER_TURN_MAX: usize = 4096;

/// Commands that one connection may run in a turn while others wait.
pub(crate) const COMMANDS_PER_CONNECTION_PER_TURN_MAX: usize = 1024;

/// The time limit of each phase of a turn: message batches, client requests, transactions,
/// maintenance. After it the phase starts no new work; a batch, command or step in progress is
/// finished.
pub(crate) const TURN_SLICE_NS_MAX: u64 = 200_000;

/// For this long after a reply, maintenance gets a shorter time slice.
pub(crate) const RECENT_REPLY_NS: u64 = 10_000_000;

/// Lower bound of that shorter slice, which is otherwise half of the turn's time so far.
pub(crate) const BUSY_MAINTENANCE_NS_MIN: u64 = 15_000;
/// Upper bound of the shorter slice. Maintenance that has fallen behind may exceed it; see
/// [`MAINTENANCE_BEHIND_NS`].
pub(crate) const BUSY_MAINTENANCE_NS_MAX: u64 = 50_000;

/// Maintenance has fallen behind if it has had work pending for this long.
pub(crate) const MAINTENANCE_BEHIND_NS: u64 = 100_000_000;

/// How long maintenance may be postponed, turn by turn, so that replies are sent first.
pub(crate) const MAINTENANCE_DELAY_NS_MAX: u64 = 100_000;

/// Commands that are parsed and prefetched before the first of them runs.
pub(crate) const COMMANDS_PER_BATCH_MAX: usize = 64;
/// A batch also ends with the request that brings it to this many arguments.
///
/// Requests that a turn has no time for are parsed again; without this limit, that is a third of
/// the CPU time for pipelined requests of 100 keys.
pub(crate) const ARGUMENTS_PER_BATCH_MAX: usize = 320;

/// A shard gets the connections whose packets arrive on its CPU until it has 25% plus this many
/// more than the least loaded shard.
pub(crate) const CPU_AFFINITY_SLACK_CONNECTIONS: usize = 4;

/// The most memory of freed large values that a node keeps for the next ones.
pub(crate) const SPARE_MAPPINGS_BYTES_MAX: usize = 64 << 20;

/// A longer argument is read from the socket to where it belongs. For a shorter one, the system calls
/// would cost more than the copy.
pub(crate) const DIRECT_READ_BYTES_MIN: usize = 60 << 10;
// Only a value with a mapping of its own is read in place, and its start must fit into the input.
const _: () = assert!(DIRECT_READ_BYTES_MIN == INLINE_VALUE_PAGES_MAX * 4096);
const _: () = assert!(HEAD_BYTES < INPUT_BYTES_ALWAYS && DIRECT_READ_BYTES_MIN < INPUT_STALL_BYTES);

/// Receives are throttled for this long after part of a large value arrives.
pub(crate) const LARGE_REQUEST_THROTTLE_MS: u64 = 1_000;

/// A request with more arguments is received like a large value, and its transaction reads them in
/// place.
pub(crate) const COPIED_ARGUMENTS_MAX: usize = 8192;
/// A transaction also reads its arguments in place if they are longer than this.
pub(crate) const COPIED_BYTES_MAX: usize = 1 << 20;
/// Most keys of a command that one shard processes in one step.
///
/// An MGET of 1,000 keys takes 0.5 of Valkey's time in such steps, and 1.46 key by key. Large
/// values are still read key by key, to avoid copying them.
pub(crate) const KEYS_PER_OP_MAX: usize = 256;
/// A command with a key filter locks whole shards rather than more slots (lock escalation), because
/// its locks are taken in one step.
pub(crate) const SLOT_LOCKS_MAX: usize = 4096;

/// Most value bytes that one step of an MGET reads, where their lengths are checked.
pub(crate) const VALUE_BYTES_PER_OP_MAX: usize = 256 << 10;

/// Operations of one transaction that a shard runs before others get their turn.
pub(crate) const OPS_PER_SLICE_MAX: usize = 256;
/// A step of this many operations ends even after its time slice, as a direct transaction would. A pause
/// costs a turn, and in a borrowed store also a wake-up of its owner.
pub(crate) const SHORT_STEP_OPS_MAX: usize = 8;

/// Replies of one connection that may wait for other shards before its input is paused.
pub(crate) const REPLIES_WAITING_MAX: usize = 1024;

/// A connection with this many outstanding replies waits for that of its next transaction, whose size
/// is unknown.
pub(crate) const PIPELINED_REPLIES_MAX: usize = 256;

/// Buffer capacity for waiting replies that a connection keeps while none wait.
pub(crate) const REPLIES_CAPACITY_KEPT_BYTES: usize = 512;

/// Requests of one shard's clients that may wait for locked slots. Beyond that, a connection that
/// forwards a request is not served until it has its replies.
pub(crate) const LOCK_WAITERS_MAX: usize = 4096;

/// A separately assembled reply up to this length is copied into the output; a longer one is handed
/// over without a copy.
pub(crate) const REPLY_COPIED_BYTES_MAX: usize = 64 << 10;

/// The time limit for a script that has not written anything.
pub(crate) const SCRIPT_MS_MAX: u64 = 60_000;

/// Scripts from EVAL that the node caches for EVALSHA.
pub(crate) const EVALUATED_SCRIPTS_MAX: usize = 500;

/// The memory of the scripts from SCRIPT LOAD, and again of those from EVAL.
pub(crate) const SCRIPTS_BYTES_MAX: usize = 64 << 20;

/// After this many restarts, a transaction locks its whole node and can no longer be too late.
pub(crate) const RESTARTS_MAX: u32 = 3;
/// The restarts after which a transaction across nodes locks the whole cluster.
pub(crate) const CLUSTER_RESTARTS_MAX: u32 = 8;

/// Blocked clients that a transaction claims in one round.
pub(crate) const CLAIMS_PER_ROUND_MAX: usize = 256;
/// Blocked clients and their keys that one command handles in steps. A transaction takes the rest.
pub(crate) const UNBLOCKING_STEPS_MAX: usize = 16;

/// An admitted transaction may exceed a shard's memory limit by the limit divided by this, or by
/// the minimum if that is more. Beyond that it is rolled back.
pub(crate) const OVERDRAFT_SHARE: u64 = 4;
pub(crate) const OVERDRAFT_BYTES_MIN: u64 = 16 << 20;

/// With less free memory than this, a `noeviction` shard runs multi-key writes as transactions.
pub(crate) const TIGHT_BYTES: u64 = 4 << 20;

/// How far a shard that is full of kept items may exceed its quota while other shards evict for it.
pub(crate) const KEPT_OVERDRAFT_BYTES_MAX: u64 = 4 << 20;
/// A standalone node starts with data that it cannot evict, if that exceeds its limits by at most 1/N.
pub(crate) const REPLAY_SLACK_SHARE: u64 = 4;

/// Changes of one transaction that a shard buffers for the append-only log and for replicas.
/// A prepared record with all of them must fit into a frame.
pub(crate) const UNCOMMITTED_BYTES_MAX: usize = FRAME_BYTES_MAX - (1 << 20);

/// Unsent bytes that a connection may have before its next command waits, however small the limit
/// on client memory is. Less is allowed when that memory is low.
pub(crate) const OUTPUT_STALL_BYTES: usize = 1 << 20;

/// A connection with this many unparsed bytes is not read from until some have been processed.
pub(crate) const INPUT_STALL_BYTES: usize = 64 << 10;

/// Unparsed bytes that a connection may always have, however low memory is.
pub(crate) const INPUT_BYTES_ALWAYS: usize = 4 << 10;

/// A shard reports its clients' memory to the others when that has changed by this much.
pub(crate) const CLIENT_BYTES_REPORTED_MIN: usize = 64 << 10;

/// However low client memory is, the connections share 1/8 of it equally for each of: unsent bytes,
/// unparsed bytes, and the output of one turn.
pub(crate) const CLIENT_SHARES: usize = 8;

/// Most bytes in one connection's MULTI queue.
pub(crate) const MULTI_QUEUE_BYTES_MAX: usize = 64 << 20;

/// Buffer capacity that a recycled message batch keeps.
pub(crate) const BATCH_CAPACITY_KEPT_BYTES: usize = 64 << 10;

/// The buffers of split commands that a shard keeps for reuse, and the most bytes in one that is kept.
pub(crate) const IDLE_JOINS_MAX: usize = 128;
pub(crate) const JOIN_CAPACITY_KEPT_BYTES: usize = 8 << 10;

/// The memory of the empty message batches that a shard keeps for reuse.
pub(crate) const EMPTY_BATCHES_BYTES_MAX: usize = 256 << 10;

/// How long the scripts of a shard wait for busy stores, while none gets them, before they take locks.
pub(crate) const STORE_PATIENCE_MS: u64 = 5;
/// How long a script waits for its slots to be unlocked before it queues for their locks.
pub(crate) const LOCK_PATIENCE_MS: u64 = 20;
/// How long a script in a cluster waits for its slots to be unlocked. Locks last for round trips
/// there, so a hot key may never be free.
pub(crate) const CLUSTER_LOCK_PATIENCE_MS: u64 = 2;
/// How long replication messages wait for those that they have overtaken: less than a
/// retransmission takes. Only that many of them do, with that many bytes, in each store.
pub(crate) const WINDOW_MS_MAX: u64 = 100;
pub(crate) const WINDOW_MESSAGES_MAX: usize = 1024;
pub(crate) const WINDOW_BYTES_MAX: usize = 4 << 20;
/// A store is not borrowed for this long after a message of a full resynchronisation, whose ranges
/// and changes must arrive in order.
pub(crate) const RESYNC_QUIET_MS: u64 = 1000;
/// Maintenance steps that a borrower does for a store that it has changed.
pub(crate) const MAINTENANCE_STEPS_PER_LOAN_MAX: usize = 4;
/// Shards that have lost a shared CPU to another program for longer than this do not yield it again
/// for `YIELD_PAUSE_FACTOR` times as long.
pub(crate) const YIELD_NS_MAX: u64 = 1_000_000;
pub(crate) const YIELD_PAUSE_FACTOR: u64 = 8;
/// A shard that shares its CPU with other programs yields it after serving this many connections in
/// one turn. Under lighter load that would only delay the replies.
pub(crate) const YIELD_CONNECTIONS_MIN: usize = 2;
/// How long earlier replies, such as `QUEUED`, wait for that of a transaction, which may take a round
/// trip to other shards or to replicas. Sending them apart costs a fifth of the throughput.
pub(crate) const TRANSACTION_CORK_US_MAX: u64 = 5_000;
/// How long a shard spins for its own store before its thread parks.
pub(crate) const RECLAIM_SPIN_NS_MAX: u64 = 3_000;

/// The cache lines of a shard's inbox: 128 KiB.
pub(crate) const INBOX_LINES: usize = 2048;
/// A batch with more arguments and replies than this travels by pointer, which then costs less than
/// copying them twice.
pub(crate) const FLAT_BATCH_BYTES_MAX: usize = 2048;

/// After a batch with this many reply bytes, further requests from its receiver wait while that
/// shard lags.
pub(crate) const LARGE_BATCH_BYTES_MIN: usize = 1 << 20;
/// A shard lags while this many such batches from one sender are waiting for it.
pub(crate) const LAGGING_BATCHES_MIN: u16 = 4;
/// A lagging shard's requests wait at most this long per large batch, so that shards waiting in a
/// cycle still make progress.
pub(crate) const LAGGING_WAIT_NS_MAX: u64 = 50_000_000;

/// Events from other threads that may be queued for a shard.
pub(crate) const SHARD_EVENTS_MAX: usize = 1024;

/// Steps of background work (expiry, eviction, compaction, freeing) in one turn.
pub(crate) const BACKGROUND_STEPS_PER_TURN_MAX: usize = 64;
/// Steps in one turn that free memory for a large value or for MEMORY PURGE.
pub(crate) const RECLAIM_STEPS_PER_TURN_MAX: usize = 8;

/// A large value waits at most this many turns for free memory; then the write proceeds regardless
/// of latency.
pub(crate) const RECLAIM_TURNS_MAX: u32 = 1024;
/// The longest that a write waits for other shards to grant more memory.
pub(crate) const MEMORY_WAIT_MS_MAX: u64 = 500;
/// A memory request that receives nothing for this long yields to other shards' requests.
pub(crate) const MEMORY_REQUEST_MS_MAX: u64 = 20;

/// Rounds of `FT.DROPINDEX DD`, each of which deletes thousands of documents on every shard.
pub(crate) const DROP_INDEX_ROUNDS_MAX: usize = 1 << 16;
/// How long a search may take if its client has stopped sending. One like `nc -N` still reads.
pub(crate) const HUNG_UP_SEARCH_MS_MAX: u64 = 500;

/// Steps of KEYS and KEYTREE in one turn.
pub(crate) const SWEEP_STEPS_PER_TURN_MAX: usize = 8;

/// Segments of a shard that MEMORY MAP lists individually.
pub(crate) const SEGMENTS_LISTED_MAX: usize = 1024;

/// Items that one step of SCAN, KEYS or KEYTREE examines.
pub(crate) const SCAN_STEP_ITEMS_MAX: usize = 256;

/// How long a shard spins for replies from other shards before it sleeps.
///
/// Spinning raises the throughput of two shards from 0.70 to 0.73 of that of one; spinning for 100
/// µs lowers it.
pub(crate) const SPIN_US_MAX: u64 = 20;

/// How long a stopping node waits for its connections.
pub(crate) const DRAIN_MS_MAX: u64 = 5_000;

/// How long a client may take to authenticate.
pub(crate) const HANDSHAKE_MS_MAX: u64 = 10_000;

/// Fewest items per shard. With a small `--max-items` the node runs fewer shards.
pub(crate) const ITEMS_PER_SHARD_MIN: u64 = 64;
/// Minimum memory per shard, unless `--shards` requests more shards than that allows.
pub(crate) const MEMORY_PER_SHARD_MIN: u64 = 8 << 20;

/// How long a stopping node waits for its primaries to fail over to other nodes.
pub(crate) const HAND_OVER_MAX: Duration = Duration::from_secs(4);

/// How long a stopping node keeps forwarding requests after that failover.
pub(crate) const LINGER: Duration = Duration::from_millis(300);

/// How long a node of a cluster takes to stop, at most, without its last snapshot. Each step of the drain has a
/// share of this.
pub(crate) const DRAIN_MAX: Duration = Duration::from_secs(9);

/// How long a load balancer gets to see that `/serving` fails, before clients are sent to it.
pub(crate) const BALANCER_WAIT: Duration = Duration::from_secs(1);

/// How long the clients get to act on a notice, and then the others to finish their commands.
pub(crate) const MOVE_WAIT: Duration = Duration::from_secs(2);
pub(crate) const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// A draining node closes a connection with its next reply, or after this long without a request.
pub(crate) const DRAIN_IDLE_MS: u64 = 2 * TICK_MS;

/// The largest message batch accepted from another node.
pub(crate) const FRAME_BYTES_MAX: usize = 1 << 30;

/// A value of at least this size is not copied for replicas or the disk. It is referenced, and sent or
/// written in slices.
pub(crate) const SLICED_VALUE_BYTES: usize = if cfg!(test) { 4 << 10 } else { 256 << 10 };
/// The latest such values of prepared records that a link remembers, so as not to send them again
/// with their commits.
pub(crate) const PREPARED_VALUES_MAX: usize = 256;

/// A turn with at least this many changes replicates them together with those of the next turn.
pub(crate) const COALESCE_CHANGES_MIN: u64 = 16;
/// How many changes one of the shared log counts for. Separate logs wait less readily: primaries
/// evict for a full replica once per acknowledgement, and that replica has writes of its own.
pub(crate) const COALESCE_SHARED_LOG_WEIGHT: usize = 2;
/// A change is delayed by at most this many further turns.
///
/// Most of the cost of replication is per group and round, largely in cache misses.
pub(crate) const COALESCE_TURNS_MAX: u32 = 3;

/// Payloads of at least this size are sent to other nodes in chunks of this size.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// A link that has been idle for this long sends an empty frame as a heartbeat.
pub(crate) const LINK_HEARTBEAT_MS: u64 = 200;
const _: () =
    assert!(LINK_HEARTBEAT_MS == IDLE_PUBLISH_MS, "an idle shard publishes at each heartbeat");

/// A node that has sent nothing for this long is considered dead.
pub(crate) const LINK_SILENCE_MS_MAX: u64 = 1_000;

/// A frame of at least this size extends the receiving node's timeout.
pub(crate) const LARGE_FRAME_BYTES: usize = 1 << 20;

/// Forwarded requests are corked for at most this many turns, and only up to this length.
pub(crate) const LINK_CORK_TURNS_MAX: u8 = 2;
pub(crate) const LINK_CORK_BYTES_MAX: usize = 8 << 10;
/// Long enough that the count of turns decides, even if other shards use the CPU in between.
pub(crate) const LINK_CORK_US_MAX: u64 = 5_000;
/// A turn that has served this many connections sends to other nodes first, with a system call for each.
pub(crate) const EXPEDITE_CONNECTIONS_MIN: usize = 8;

/// A link accepts no more requests while its unsent bytes exceed this plus the maximum value size.
pub(crate) const LINK_UNSENT_BYTES_MAX: usize = 64 << 20;

/// Primaries evict or reject writes for a replica that has less than 1/16 of its memory free.
/// Writes in flight may take it over its limit by the same fraction, or by
/// [`REPLICA_OVERDRAFT_BYTES_MIN`] if that is more.
pub(crate) const REPLICA_HEADROOM_SHARE: u64 = 16;

/// How far each shard of a replica may always go beyond its memory limit.
pub(crate) const REPLICA_OVERDRAFT_BYTES_MIN: u64 = 4 << 20;
/// How long writes wait for a replica that kept items have filled, while its other shards free memory.
/// An idle one asks its primary to evict only with the next heartbeat.
pub(crate) const REPLICA_MEMORY_WAIT_MS_MAX: u64 = 3_000;

/// Steps of eviction that a primary takes for one report of a replica.
pub(crate) const REPLICA_EVICTION_STEPS_MAX: usize = 64;

/// What the replication backlogs of a node share, beyond the little that each group has.
pub(crate) const BACKLOG_POOL_BYTES: usize = 32 << 20;

/// Bytes of items sent in one message during a full resynchronisation.
pub(crate) const RANGE_BYTES_MAX: usize = 256 << 10;
/// The groups of a shared log that such a message covers.
pub(crate) const RANGE_GROUPS_MAX: usize = 32;
/// Maximum ranges in flight to a follower of the shared log: 800 MB/s at a round trip of 10 ms.
pub(crate) const RANGES_AHEAD_MAX: usize = 32;
/// Fewer are sent if they queue for longer, because new entries queue behind them.
pub(crate) const RANGE_QUEUE_MS_MAX: u64 = 25;
/// Once its disk works again, a node lets this many groups catch up in each tick.
pub(crate) const RESUMED_GROUPS_MAX: usize = 16;

/// Up to this size, an entry of a replication log is replicated atomically. Values of
/// [`SLICED_VALUE_BYTES`] or more do not count. It leaves a frame room for the length of each change.
pub(crate) const ENTRY_BYTES_MAX: usize = FRAME_BYTES_MAX / 4 * 3;
/// The cache lines of the ring of the node's log. Those of tests fill.
pub(crate) const LOG_RING_LINES: usize = if cfg!(test) { 32 } else { 4096 };
/// An entry of up to this size is copied through that ring. A larger one is cheaper to hand over.
pub(crate) const FLAT_ENTRY_BYTES_MAX: usize = if cfg!(test) { 400 } else { 4 << 10 };
/// Such entries are merged until they have this size. A follower needs memory for all of them at once.
pub(crate) const MERGED_ENTRY_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 32 << 10 };
/// How often in a row a shard is the log's sequencer, before it goes on with its own work.
pub(crate) const SEQUENCER_PASSES_MAX: usize = 2;
/// With this many shards for clients, a primary keeps new ones off the shard that sends the shared log.
pub(crate) const SPARED_SENDER_SHARDS_MIN: usize = 8;
/// Writes wait while no quorum has this much of the shared log.
pub(crate) const UNCONFIRMED_BYTES_MAX: usize = BACKLOG_POOL_BYTES / 2;
/// Writes from this size on wait while a node has so many bytes of them without a reply.
pub(crate) const LARGE_WRITE_BYTES: usize = 16 << 10;
pub(crate) const LARGE_WRITES_BYTES_MAX: u64 = if cfg!(test) { 32 << 10 } else { 1 << 20 };
/// Pub/sub messages that wait for a quorum at one shard. Beyond it, the oldest leave without one.
pub(crate) const DEFERRED_MESSAGES_BYTES_MAX: usize = PUBLISHED_BYTES_MAX;
/// How long its messages wait for a replica that the quorum does not need, and up to what size. If
/// another replica stalls, writes wait that long once.
pub(crate) const SPARE_REPLICA_MS_MAX: u64 = 4;
pub(crate) const SPARE_REPLICA_BYTES_MAX: usize = 96 << 10;
/// A follower drops the log's messages while this much waits for its stores.
pub(crate) const LOG_INBOX_BYTES_MAX: usize = 2 * BACKLOG_POOL_BYTES;
/// A follower's round takes no further message from this size on.
pub(crate) const ROUND_BYTES_MAX: usize = 512 << 10;
/// One thread applies a smaller round in all stores. Their owners share a larger one.
pub(crate) const BORROWED_ROUND_BYTES_MAX: usize = ROUND_BYTES_MAX / 4;
/// On several CPUs, they also share one with this many effects, which outweigh their wake-ups.
pub(crate) const PARALLEL_EFFECTS_MIN: usize = 128;
/// Each owner is woken, and takes the log's mutex twice, so each must have this many on average.
pub(crate) const PARALLEL_EFFECTS_PER_STORE_MIN: usize = 32;

/// How long a request waits for its key to be served again.
pub(crate) const RETRY_WAIT_MS_MAX: u64 = 5_000;
/// The same limit while too few nodes remain to commit a failover.
pub(crate) const NO_QUORUM_WAIT_MS_MAX: u64 = 300;
/// What a connection keeps of its reads on other nodes. Older ones cannot be repeated.
pub(crate) const SENT_READS_BYTES_MAX: usize = 256 << 10;
/// The capacity that it keeps for them while none is outstanding.
pub(crate) const SENT_READS_KEPT_BYTES: usize = 4 << 10;
/// How long a coordinator asks for the outcome of a commit whose replies it has lost.
pub(crate) const DOUBT_MS_MAX: u64 = 8_000;
/// The requests of a client that has closed its connection wait this long for the end of `CLIENT PAUSE`.
pub(crate) const CLOSED_CLIENT_PAUSE_MS_MAX: u64 = 1_000;
/// A longer `WAIT` asks the primaries again, so that they forget those whose clients have left.
pub(crate) const WAIT_ROUND_MS_MAX: u64 = 60_000;
/// How long after its timeout `WAIT` still expects the counts of the primaries.
pub(crate) const WAIT_GRACE_MS: u64 = 200;
/// How long `WAIT` takes at most within `EXEC` or a script, which keep their locks meanwhile.
pub(crate) const WAIT_IN_TRANSACTION_MS_MAX: u64 = 100;
/// How long a committed record stays if its coordinator does not remove it.
pub(crate) const FORGET_MS: u64 = 2 * DOUBT_MS_MAX;
/// How long the removal of a settled record waits for its group's next commit.
pub(crate) const SETTLED_MS_MAX: u64 = 1_000;
/// How often a primary tries to resolve a record that its coordinator has left.
pub(crate) const INQUIRY_INTERVAL_MS: u64 = 200;
/// A participant that has had locks for this long asks its remote coordinator whether they are
/// still needed.
pub(crate) const PROBE_AFTER_MS: u64 = 500;

/// Requests that may wait on one shard for their keys to be served again.
pub(crate) const RETRIES_WAITING_MAX: usize = 16_384;

/// How soon after asking a Sentinel a client must connect to the master, to count as having come
/// through Sentinel; and how many such connections a master expects at a time.
pub(crate) const REFERRAL_TTL_MS: u64 = 1000;
pub(crate) const REFERRALS_MAX: usize = 1024;
/// A demoted node closes such a connection with its next reply, or after this long without a request.
/// The longer it is, the less likely a request is on its way.
pub(crate) const LEAVING_IDLE_MS: u64 = 1000;
/// A shard's memory for subscriptions on the Sentinel port, which need no password.
pub(crate) const SENTINEL_SUBSCRIPTION_BYTES_MAX: usize = 16 << 20;

/// How often a shard with connections checks for idle and slow ones.
pub(crate) const TICK_MS: u64 = 100;

/// How often a shard samples its TTLs for INFO, unless it is asked.
pub(crate) const TTL_ESTIMATE_INTERVAL_MS: u64 = 1000;

/// A connection may have this much unread output for [`OUTPUT_SLOW_MS_MAX`] without reading any of
/// it.
pub(crate) const OUTPUT_SLOW_BYTES: usize = 8 << 20;

/// A peer with [`OUTPUT_SLOW_BYTES`] or more unread is closed if it reads nothing for this long. It
/// probably reads only after it has sent a pipeline that does not fit. Subscribers are exempt.
pub(crate) const OUTPUT_SLOW_MS_MAX: u64 = 30_000;

/// A client whose next command has been stalled this long by unread replies is reported in the
/// server log.
pub(crate) const UNREAD_WARN_MS: u64 = 1_000;

/// After this many bytes of replies a turn leaves the remaining commands to the next one.
pub(crate) const OUTPUT_BYTES_PER_TURN_MAX: usize = 4 << 20;

/// The maximum expected size of all outstanding replies from other shards.
pub(crate) const REPLY_BYTES_IN_FLIGHT_MAX: usize = 8 << 20;

/// Reads with replies of this size are the first to wait for client memory (`shard/results.rs`).
pub(crate) const LARGE_RESULT_BYTES: usize = 32 << 10;
const _: () = assert!(velodrome_commands::limits::SMALL_REPLY_BYTES < LARGE_RESULT_BYTES);
/// The keys of a command that are looked up for the size of its reply. They stand for the others.
pub(crate) const MEASURED_KEYS_MAX: usize = KEYS_PER_OP_MAX;
/// Transactions of one shard with replies of unknown size that may be under way at first.
pub(crate) const RESULTS_WINDOW_MIN: usize = 32;
/// A transaction that waits or runs for longer no longer holds up the next ones.
pub(crate) const RESULT_RESERVATION_MS_MAX: u64 = 1_000;
/// How often a shard looks at the node's client memory while that is short.
pub(crate) const REPLY_POLL_MS: u64 = 2;
/// A shard counts its unread replies at most once in a millisecond for this many connections.
pub(crate) const CONNECTIONS_COUNTED_PER_MS: usize = 1000;
/// A longer script or `EXEC` never waits in a batch for stores or reply memory, because it would be copied.
pub(crate) const PARKED_REQUEST_BYTES_MAX: usize = 256 << 10;
/// Reads that wait for memory and are tried again in one turn.
pub(crate) const RESULTS_RESUMED_MAX: usize = 16;

/// Requests in flight for each other shard of the node. The next one waits for all of them, about a time slice.
pub(crate) const REQUESTS_PER_SHARD_MAX: usize = 1024;

/// Requests to other shards that take this long are limited by their time, not only by their number.
pub(crate) const SLOW_REQUEST_NS: u64 = 20_000;

/// Requests to other shards that may always be in flight, however large their replies.
pub(crate) const REQUESTS_IN_FLIGHT_MIN: usize = 64;

/// Most requests to other shards in flight, however small their replies. Those at other nodes have a
/// window of the same size, beyond which each connection that adds one waits for its replies.
pub(crate) const REQUESTS_IN_FLIGHT_MAX: usize = 16_384;

/// A connection waits for its replies once it has sent this much to other nodes, where requests may
/// have to wait in memory.
pub(crate) const FORWARDED_BYTES_MAX: usize = 256 << 10;

/// The conditional writes that a follower forwards together. A full primary refuses all of them or none.
pub(crate) const BUNDLE_BYTES_MAX: usize = 64 << 10;

/// A longer transaction is not forwarded whole. Its client's shard sends it in pieces.
pub(crate) const FENCE_BYTES_MAX: usize = 16 << 20;

/// The compression thread frees its codec contexts after being idle for this long.
pub(crate) const COMPRESSOR_IDLE_MS_MAX: u64 = 1_000;

/// How long one large request may take to arrive while others wait for buffer memory.
pub(crate) const ADMITTED_MS_MAX: u64 = 30_000;

/// When buffer memory is low, a client is disconnected if it has made no progress for this long: it
/// reads no replies, or does not send the rest of a request.
pub(crate) const STUCK_MS_MIN: u64 = 500;
/// A reader gets this many ticks too, because a shard sends nothing during a long turn.
pub(crate) const STUCK_TICKS_MIN: u8 = (STUCK_MS_MIN / TICK_MS) as u8;
/// While other clients' reads wait for that memory, reading less than this is no progress.
pub(crate) const PROGRESS_BYTES_MIN: u64 = 128 << 10;

/// Rounds in one turn in which a shard processes the batches that it sends to itself.
pub(crate) const SELF_DELIVERY_ROUNDS_MAX: usize = 64;

/// Connections that may wait to be accepted; the kernel limits this to net.core.somaxconn.
pub(crate) const LISTEN_BACKLOG: u32 = 4096;

/// Linux's default limit on the memory mappings of a process.
pub(crate) const MAPPINGS_DEFAULT: usize = 65_530;

/// How long a starting node waits for its address to become free. Under io_uring the kernel closes
/// the sockets of a killed node some time after the process has ended.
pub(crate) const ADDRESS_WAIT_MS_MAX: u64 = 1_000;
/// The interval between attempts to bind the address.
pub(crate) const ADDRESS_RETRY_MS: u64 = 10;
/// How many ports are tried when a default port is in use.
pub(crate) const PORTS_TRIED_MAX: u16 = 100;

/// Changes of the node's limits that a quota may miss on its way to another shard.
pub(crate) const LIMIT_CHANGES_MAX: usize = 8;

/// Longest part of an argument that MONITOR shows.
pub(crate) const MONITOR_ARG_BYTES_MAX: usize = 64 << 10;

/// The limit on MONITOR output at each stage: recorded on a shard, in transit to a shard with
/// monitors, and unread by a monitor.
pub(crate) const MONITOR_BYTES_MAX: usize = 1 << 20;

/// A node sends its commands to a monitor on another node until that has not asked for this long.
pub(crate) const MONITOR_LEASE_MS: u64 = 5 * TICK_MS;

/// How many of a connection's `RESTORE` commands are audited. An import would flood the server log.
pub(crate) const AUDITED_RESTORES_MAX: usize = 100;

/// The denials of one transaction that reach `ACL LOG` and the audit log. All count as errors.
pub(crate) const DENIALS_PER_TRANSACTION_MAX: usize = 1024;

/// While a shard has this many undelivered bytes in transit to other local shards, PUBLISH by its
/// clients waits, and messages from other nodes are not acknowledged.
pub(crate) const PUBLISHED_BYTES_MAX: usize = 16 << 20;
/// Messages that cannot wait, such as keyspace notifications, are lost beyond this many bytes: in
/// transit to local shards, on their way to a linked node, or in one transaction.
pub(crate) const MESSAGES_QUEUED_BYTES_MAX: usize = 4 * PUBLISHED_BYTES_MAX;
/// While another node has not acknowledged this much of a shard's messages, its publishers wait.
pub(crate) const MESSAGES_UNACKNOWLEDGED_BYTES_MAX: usize = 4 << 20;
/// Messages are acknowledged at the next tick, or once there are this many bytes of them.
pub(crate) const MESSAGES_ACKNOWLEDGED_BYTES: usize = MESSAGES_UNACKNOWLEDGED_BYTES_MAX / 16;
/// How long a connection's messages wait for its earlier ones, which may first wait for a quorum.
pub(crate) const RECEIPT_WAIT_MS_MAX: u64 = 2 * velodrome_ring::replication::WAIT_MS_MAX;
/// A message with a text of at least this length is not copied for each subscriber.
pub(crate) const SHARED_MESSAGE_BYTES_MIN: usize = 8 << 10;
/// The most that such a message counts in a queue.
pub(crate) const MESSAGE_WEIGHT_BYTES_MAX: usize = 1 << 20;
/// Subscribers stay connected for this long after the link to another node has broken.
pub(crate) const MESSAGES_BRIDGED_MS: u64 = 5_000;
/// How long a shard keeps its messages for a node without a link.
pub(crate) const MESSAGES_KEPT_MS: u64 = 10_000;
const _: () = assert!(MESSAGES_KEPT_MS > MESSAGES_BRIDGED_MS + LINK_SILENCE_MS_MAX);

/// How long SUBSCRIBE, MONITOR and CLIENT TRACKING wait for other nodes to learn of them.
pub(crate) const ECHO_MS_MAX: u64 = 250;
/// How long blocked clients wait behind an earlier one that was woken on another node.
pub(crate) const WOKEN_WAIT_MS_MAX: u64 = 250;
/// How long CLIENT LIST and its relatives wait for another node.
pub(crate) const CLIENTS_WAIT_MS_MAX: u64 = 1_000;

/// Invalidations that may be queued for one shard; beyond that, its clients flush their whole
/// caches.
pub(crate) const INVALIDATIONS_WAITING_MAX: usize = 8192;

/// BCAST prefixes that one client may register with CLIENT TRACKING, and the length of each.
pub(crate) const PREFIXES_MAX: usize = 64;
pub(crate) const PREFIX_LEN_BYTES_MAX: usize = 256;

/// Tracked keys that one tick scans for disconnected clients.
pub(crate) const READERS_SWEPT_PER_TICK: usize = 2048;

/// The maximum size of an append-only log file, unless a single frame needs more. Replies wait for
/// the three fsyncs of a new file, so a snapshot should usually come first.
pub(crate) const AOF_FILE_BYTES_MAX: u64 = 1 << 30;
const _: () = assert!(AOF_FILE_BYTES_MAX > AOF_GROWTH_BYTES_MAX);

/// Record bytes that are batched into one frame, if that many are waiting.
pub(crate) const FRAME_BYTES_TARGET: usize = 4 << 20;

/// Chunks of frames that may be queued for a shard during replay.
pub(crate) const REPLAY_CHUNKS_WAITING_MAX: usize = 2;

/// Empty buffers that the append-only log keeps for each shard.
pub(crate) const AOF_FREE_BUFFERS_MAX: usize = 1024;

/// Writes are delayed while this many bytes of changes are queued for the append-only log, or for a
/// snapshot.
pub(crate) const DISK_QUEUE_BYTES_MAX: u64 = 128 << 20;
/// A smaller node queues 1/N of its memory limit, but at least this much.
pub(crate) const DISK_QUEUE_SHARE: u64 = 8;
pub(crate) const DISK_QUEUE_BYTES_MIN: u64 = 16 << 20;

/// A shard writes a frame of the append-only log itself up to this size.
pub(crate) const SHARD_FRAME_BYTES_MAX: usize = 64 << 10;
/// Frames that it writes in a row, for shards that have queued changes meanwhile.
pub(crate) const SHARD_FRAMES_MAX: usize = 3;
/// After such a frame has taken this long, shards leave all frames to the AOF thread for a while.
pub(crate) const SLOW_WRITE: Duration = Duration::from_millis(1);
pub(crate) const SLOW_WRITE_MEMORY: Duration = Duration::from_secs(1);

/// With `--appendfsync everysec`, the time between fsyncs.
pub(crate) const SYNC_EVERY: Duration = Duration::from_secs(1);

/// With `--appendfsync everysec`, writes are delayed while an fsync is overdue by this much.
pub(crate) const SYNC_LAG_MAX: Duration = Duration::from_secs(2);

/// The retry interval of the append-only log while the disk is full.
pub(crate) const DISK_FULL_RETRY: Duration = Duration::from_millis(200);

/// How often a starting node logs its replay progress.
pub(crate) const REPLAY_PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Buffers of items that may wait for a snapshot, for each shard.
pub(crate) const ITEM_BUFFERS_WAITING_MAX: usize = 8;

/// Bytes of items that a shard writes for a snapshot at once.
pub(crate) const SNAPSHOT_STEP_BYTES: usize = 64 << 10;
/// Without new items, changes are written to a snapshot once this many bytes wait.
pub(crate) const SNAPSHOT_CHANGE_BYTES_MIN: usize = 1 << 20;
const _: () = assert!((SNAPSHOT_CHANGE_BYTES_MIN as u64) < DISK_QUEUE_BYTES_MIN);
/// Snapshot steps per turn while the changes outgrow the items.
pub(crate) const SNAPSHOT_STEPS_PER_TURN_MAX: usize = 8;

/// After each snapshot step, a busy shard pauses for this multiple of the step's duration.
///
/// At 20 % of peak load, a snapshot then raises the CPU time per command by 19 % instead of 89 %.
/// Pauses shrink while the changes outgrow the items: under continuous writes, 0.7 GB of
/// data need 3 GB of disk instead of 9 GB.
pub(crate) const SNAPSHOT_PAUSE_FACTOR: u64 = 24;

/// Bytes of a snapshot that may be written between fsyncs.
pub(crate) const SNAPSHOT_UNSYNCED_BYTES_MAX: u64 = 32 << 20;

/// Most replica acknowledgements that may wait on a shard for an fsync.
pub(crate) const ACKS_WAITING_MAX: usize = 64 * 1024;

/// While a shard waits for data to replay, it serves clients at this interval.
pub(crate) const LOADING_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A node that loads within this time sends no LOADING errors; its clients just wait.
pub(crate) const LOADING_GRACE_MS: u64 = 100;

/// A snapshot that delays writes is given up if its disk makes no progress for this long.
pub(crate) const SNAPSHOT_STALL_MAX: Duration = Duration::from_secs(2);

/// How long a stopping node waits for the writes in progress, before it saves without them. Scripts
/// are aborted sooner.
pub(crate) const QUIESCE_MAX: Duration = Duration::from_millis(DRAIN_MS_MAX + 1000);
/// How often a stopping node looks whether its other threads are done with a step.
pub(crate) const STOP_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// How often a snapshot checks whether the append-only log has been synced.
pub(crate) const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often the node checks whether a snapshot is due.
pub(crate) const SAVE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long the node waits after a failed snapshot.
pub(crate) const SAVE_RETRY: Duration = Duration::from_secs(5);

/// Clients of SAVE that may wait for a snapshot.
pub(crate) const SAVES_WAITING_MAX: usize = 64;

/// A snapshot replaces the append-only log once that has grown both by the size of the last
/// snapshot and by this fraction of the disk, within bounds. A long AOF adds seconds to the next
/// start; a short one costs a busy node many snapshots.
///
/// At a fixed 64 MiB, a write-only node spends a third of its time on snapshots. Replaying 512 MiB
/// takes about 3 s.
pub(crate) const AOF_GROWTH_DISK_SHARE: u64 = 16;
pub(crate) const AOF_GROWTH_BYTES_MIN: u64 = 64 << 20;
pub(crate) const AOF_GROWTH_BYTES_MAX: u64 = 512 << 20;

/// RDB files that a node sends at the same time, each from a thread of its own.
pub(crate) const EXPORTS_MAX: usize = 2;
/// An export waits while its client has not read this much of it.
pub(crate) const EXPORT_UNSENT_BYTES_MAX: usize = 1 << 20;
/// Point-in-time exports that a shard saves before-images for. A further one aborts the idlest.
pub(crate) const POINT_IN_TIME_EXPORTS_MAX: usize = 4;
/// An export that fetches no before-images for this long is aborted.
pub(crate) const EXPORT_IDLE_MS_MAX: u64 = 120_000;
/// Bytes of before-images in one reply of a shard.
pub(crate) const EXPORT_CHUNK_BYTES_MAX: usize = 1 << 20;
/// Keys that a shard remembers having saved for an export, with small and with large images each: 2 MB of table.
pub(crate) const EXPORT_SAVED_KEYS_MAX: usize = 100_000;
/// A before-image of this size is remembered apart, so that a flood of small keys does not make a shard repeat it.
pub(crate) const EXPORT_LARGE_IMAGE_BYTES: usize = 4 << 10;

/// The lowest `value-len-max` of a cluster. Arguments of this length always parse, or no client could raise the limit.
pub(crate) const VALUE_LEN_MIN: usize = 256;
