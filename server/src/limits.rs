//! The limits of the server, each with its unit in its name.

use std::time::Duration;

use velodrome_monitoring::sample::IDLE_PUBLISH_MS;

/// Commands that a shard runs in one turn; the rest wait for the next.
pub(crate) const COMMANDS_PER_TURN_MAX: usize = 4096;

/// Commands that one connection may run in a turn while others wait.
pub(crate) const COMMANDS_PER_CONNECTION_PER_TURN_MAX: usize = 1024;

/// Time limit of each part of a turn: parcels, client requests, transactions, upkeep. After it no
/// new work of that part is started; a batch, command or step that has begun is finished.
pub(crate) const TURN_SHARE_NS_MAX: u64 = 200_000;

/// After a reply, upkeep gets a shorter share of the turns for this long.
pub(crate) const ANSWERED_LATELY_NS: u64 = 10_000_000;

/// Lower bound of that shorter share, which is otherwise half of the turn's time so far.
pub(crate) const BUSY_UPKEEP_NS_MIN: u64 = 15_000;
/// Upper bound of the shorter share. Upkeep that has fallen behind may exceed it; see
/// [`UPKEEP_BEHIND_NS`].
pub(crate) const BUSY_UPKEEP_NS_MAX: u64 = 50_000;

/// Upkeep has fallen behind if it has had work left for this long.
pub(crate) const UPKEEP_BEHIND_NS: u64 = 100_000_000;

/// How long upkeep may be postponed, turn by turn, so that replies are sent first.
pub(crate) const UPKEEP_WAITS_NS_MAX: u64 = 100_000;

/// Commands that are parsed and prefetched before the first of them runs.
pub(crate) const COMMANDS_PER_BATCH_MAX: usize = 64;
/// A batch also ends with the request that brings it to so many arguments.
pub(crate) const ARGUMENTS_PER_BATCH_MAX: usize = 320;

/// A shard gets the connections whose packets arrive on its CPU until it has a quarter more than another, and so many.
pub(crate) const NEAR_CONNECTIONS_MORE_MAX: usize = 4;

/// For this long after a piece of a large value arrives, turns receive small amounts at a time.
pub(crate) const COLLECTING_MS: u64 = 1_000;

/// Most keys of a command that one shard processes in one step.
pub(crate) const KEYS_IN_ONE_PIECE_MAX: usize = 256;

/// Most bytes of values that one piece of an MGET reads, as far as their lengths are looked at.
pub(crate) const VALUES_IN_ONE_PIECE_BYTES_MAX: usize = 256 << 10;

/// Pieces of held transactions that a shard runs in one turn.
pub(crate) const PIECES_PER_TURN_MAX: usize = 256;

/// Replies of one connection that may wait for other shards before its input is paused.
pub(crate) const REPLIES_WAITING_MAX: usize = 1024;

/// Buffer capacity for waiting replies that a connection keeps while none wait.
pub(crate) const REPLIES_CAPACITY_KEPT_BYTES: usize = 512;

/// Requests and transactions that may wait for held slots on one shard.
pub(crate) const HOLD_WAITERS_MAX: usize = 4096;

/// A separately assembled reply up to this length is copied into the output; a longer one is handed
/// over without a copy.
pub(crate) const REPLY_COPIED_BYTES_MAX: usize = 64 << 10;

/// How long a script may run that has written nothing.
pub(crate) const SCRIPT_MS_MAX: u64 = 60_000;

/// Scripts that came with EVAL and that the node keeps for EVALSHA.
pub(crate) const EVALUATED_SCRIPTS_MAX: usize = 500;

/// Scripts that the node keeps altogether.
pub(crate) const LOADED_SCRIPTS_MAX: usize = 10_000;

/// Length of these scripts together.
pub(crate) const SCRIPTS_BYTES_MAX: usize = 64 << 20;

/// What one request has changed in a group goes to its copies as a whole up to this length.
pub(crate) const JOINED_BYTES_MAX: usize = 64 << 20;

/// Transactions that a shard remembers because it has given them up.
pub(crate) const ABANDONED_MAX: usize = 1000;

/// Commands of a transaction that are planned and run together.
pub(crate) const COMMANDS_PER_ROUND_MAX: usize = 256;

/// A connection may have this many unsent bytes before its next command waits, unless memory is short. With
/// much client memory it may have more.
pub(crate) const OUTPUT_STALL_BYTES: usize = 1 << 20;

/// A connection with this many unparsed bytes is not read from until some have been processed.
pub(crate) const INPUT_STALL_BYTES: usize = 64 << 10;

/// Unparsed bytes that a connection may always have, however short memory is.
pub(crate) const INPUT_BYTES_ALWAYS: usize = 4 << 10;

/// Size that a reply from several shards may always have, so that INFO works when memory is short.
pub(crate) const GATHERED_BYTES_ALWAYS: usize = 64 << 10;

/// When client memory is short, all connections together may have this fraction (1/8) of it unsent
/// and the same unparsed, and one turn may produce as much.
pub(crate) const CLIENT_SHARES: u64 = 8;

/// Most bytes in one connection's MULTI queue.
pub(crate) const MULTI_QUEUE_BYTES_MAX: usize = 64 << 20;

/// Buffer capacity that an emptied parcel keeps.
pub(crate) const PARCEL_CAPACITY_KEPT_BYTES: usize = 64 << 10;

/// Empty parcels that a shard keeps for its own use, per shard of the node.
pub(crate) const OWN_EMPTIES_EACH_MAX: usize = 2;
/// Empty parcels that a shard keeps for each other shard until it returns them.
pub(crate) const HOMEWARD_EMPTIES_MAX: usize = 4;

/// Parcels that may wait in the mailbox between two shards, per direction.
pub(crate) const PARCELS_PER_PAIR_MAX: usize = 64;

/// After a parcel with this many bytes of replies, the receiver's further requests wait while it lags.
pub(crate) const LONG_PARCEL_BYTES_MIN: usize = 1 << 20;
/// A shard lags while this many parcels of one sender wait for it.
pub(crate) const LAGGING_PARCELS_MIN: usize = 4;
/// Its requests wait at most this long for each long parcel, so shards that wait in a circle still make progress.
pub(crate) const LAGGING_WAIT_NS_MAX: u64 = 50_000_000;

/// News from the control thread that a shard may leave unread.
pub(crate) const NEWS_MAX: usize = 1024;

/// Steps of background work (expiry, eviction, compaction, freeing) in one turn.
pub(crate) const UPKEEP_STEPS_PER_TURN_MAX: usize = 64;
/// Steps in one turn that make room for a large value or that MEMORY PURGE asked for.
pub(crate) const MAINTENANCE_STEPS_PER_TURN_MAX: usize = 8;

/// A large value waits at most this many turns for room; then it is written at any cost.
pub(crate) const ROOM_TURNS_MAX: u32 = 1024;
/// How long a value waits at most for other shards to make more room for it.
pub(crate) const AWAITED_ROOM_MS_MAX: u64 = 500;
/// A shard that calls for memory and gets none for so long lets others call.
pub(crate) const CALL_MS_MAX: u64 = 20;

/// Steps of KEYS and KEYTREE in one turn.
pub(crate) const SWEEP_STEPS_PER_TURN_MAX: usize = 8;

/// Segments of a shard that MEMORY MAP tells one by one.
pub(crate) const SEGMENTS_TOLD_MAX: usize = 1024;

/// Items that one step of SCAN, KEYS or KEYTREE looks at.
pub(crate) const SCAN_STEP_ITEMS_MAX: usize = 256;

/// How long a shard spins for answers of other shards before it sleeps.
pub(crate) const SPIN_US_MAX: u64 = 20;

/// How long a stopping node waits for its connections.
pub(crate) const DRAIN_MS_MAX: u64 = 5_000;

/// How long a client may take to authenticate.
pub(crate) const HANDSHAKE_MS_MAX: u64 = 10_000;

/// Fewest items per shard. With a small `--max-items` the node runs fewer shards.
pub(crate) const ITEMS_PER_SHARD_MIN: u64 = 64;
/// Least memory of a shard, unless `--shards` asks for more shards than that allows.
pub(crate) const MEMORY_PER_SHARD_MIN: u64 = 8 << 20;

/// How long a stopping node waits until others have taken over its keys.
pub(crate) const HAND_OVER_MAX: Duration = Duration::from_secs(4);

/// How long a node goes on after others have taken over its keys.
pub(crate) const LINGER: Duration = Duration::from_millis(300);

/// How long a node may be gone before others copy what it had.
pub(crate) const REPLACE_AFTER_MS: u64 = 30_000;

/// Longest parcel from another node.
pub(crate) const FRAME_BYTES_MAX: usize = 1 << 30;

/// A collection that is at least this long is written to the disk and sent to other nodes in steps, or by threads for
/// which nobody waits.
pub(crate) const LONG_COLLECTION_BYTES: usize = if cfg!(test) { 4 << 10 } else { 256 << 10 };

/// A turn with at least so many changes sends them to the copies together with those of the next turn.
pub(crate) const GATHERED_CHANGES_MIN: u64 = 16;
/// A change waits for at most so many further turns.
pub(crate) const GATHERED_TURNS_MAX: u32 = 3;

/// What is at least this long travels to other nodes in pieces of this length.
pub(crate) const PIECE_BYTES: usize = 64 << 10;

/// A link that has been idle for this long carries an empty frame.
pub(crate) const LINK_BEAT_MS: u64 = 200;
const _: () = assert!(LINK_BEAT_MS == IDLE_PUBLISH_MS, "an idle shard publishes at each heartbeat");

/// A node that has sent nothing for this long is taken for dead.
pub(crate) const LINK_SILENCE_MS_MAX: u64 = 1_000;

/// A node that gets a frame from this length on may be silent for longer.
pub(crate) const LONG_FRAME_BYTES: usize = 1 << 20;

/// While another node has this many unread bytes and the longest value on top, it gets no more requests.
pub(crate) const LINK_UNSENT_BYTES_MAX: usize = 64 << 20;

/// Primaries evict or refuse for a replica that has less than this share (1/16) of its memory left. Writes that were
/// under way may take it beyond its limit by the same share, or by [`REPLICA_OVERDRAFT_BYTES_MIN`] if that is more.
pub(crate) const REPLICA_HEADROOM_SHARE: u64 = 16;

/// How far each shard of a replica may always go beyond its memory limit.
pub(crate) const REPLICA_OVERDRAFT_BYTES_MIN: u64 = 4 << 20;

/// Steps of eviction that a primary takes for one report of a replica.
pub(crate) const REPLICA_EVICTION_STEPS_MAX: usize = 64;

/// Bytes of items that are sent at once to a copy that is made anew.
pub(crate) const RANGE_BYTES_MAX: usize = 256 << 10;

/// How long a request waits for its key to be served again.
pub(crate) const DETOUR_MS_MAX: u64 = 5_000;

/// The same while too few nodes are left to decide who takes over.
pub(crate) const HOPELESS_MS_MAX: u64 = 300;

/// Requests that may wait on one shard for their keys to be served again.
pub(crate) const DETOURS_MAX: usize = 16_384;

/// How often a shard with connections checks for idle and slow ones.
pub(crate) const TICK_MS: u64 = 100;

/// Most unread output buffered for one connection, unless client memory allows more: 16 MiB, plus what one
/// turn may add before the limit is checked. Values sent from where they are stored do not count, and a
/// client that keeps reading is not closed.
pub(crate) const OUTPUT_BYTES_MAX: usize = (16 << 20) + OUTPUT_BYTES_PER_TURN_MAX;

/// A connection may have this much unread output for [`OUTPUT_SLOW_MS_MAX`] without reading any of
/// it.
pub(crate) const OUTPUT_SLOW_BYTES: usize = 8 << 20;

/// A peer with [`OUTPUT_SLOW_BYTES`] or more unread is closed if it reads nothing for this long.
pub(crate) const OUTPUT_SLOW_MS_MAX: u64 = 30_000;

/// A client whose next command has waited for this long because it reads nothing is named in the log.
pub(crate) const UNREAD_TOLD_MS: u64 = 1_000;

/// After this many bytes of replies a turn leaves the remaining commands to the next one.
pub(crate) const OUTPUT_BYTES_PER_TURN_MAX: usize = 4 << 20;

/// Expected size of all answers that a shard may be waiting for from other shards.
pub(crate) const ANSWER_BYTES_IN_FLIGHT_MAX: usize = 8 << 20;

/// Requests to other shards that may always be in flight, however large their answers.
pub(crate) const ANSWERS_IN_FLIGHT_MIN: usize = 64;

/// Most requests to other shards in flight, however small their answers.
pub(crate) const ANSWERS_IN_FLIGHT_MAX: usize = 16_384;

/// The compression thread frees its codec contexts after being idle for this long.
pub(crate) const PACKER_IDLE_MS_MAX: u64 = 1_000;

/// How long one long request may be received while others wait for its buffers.
pub(crate) const ADMITTED_MS_MAX: u64 = 30_000;

/// When buffers are short, a peer is closed if it has made no progress for this long: it reads no
/// replies, or does not send the rest of a request.
pub(crate) const STUCK_MS_MIN: u64 = 500;

/// Rounds in one turn in which a shard processes the parcels it sends to itself.
pub(crate) const OWN_ROUNDS_MAX: usize = 64;

/// Connections that may wait to be accepted; the kernel limits this to net.core.somaxconn.
pub(crate) const LISTEN_BACKLOG: u32 = 4096;

/// Linux's default limit on the memory mappings of a process.
pub(crate) const MAPPINGS_DEFAULT: usize = 65_530;

/// How long a starting node waits for its address to become free. Under io_uring the kernel closes
/// the sockets of a killed node some time after the process has ended.
pub(crate) const ADDRESS_WAIT_MS_MAX: u64 = 1_000;
/// How often the node retries to bind the address.
pub(crate) const ADDRESS_RETRY_MS: u64 = 10;
/// How many ports are tried in place of a default one that is taken.
pub(crate) const PORTS_TRIED_MAX: u16 = 100;

/// Changes of the node's limits that a quota may miss on its way to another shard.
pub(crate) const LIMIT_CHANGES_MAX: usize = 8;

/// Longest part of an argument that MONITOR shows.
pub(crate) const MONITOR_ARG_BYTES_MAX: usize = 64 << 10;

/// Limit on MONITOR output in each place: recorded on a shard, on its way to a shard with monitors,
/// and unread by a monitor.
pub(crate) const MONITOR_BYTES_MAX: usize = 1 << 20;

/// Unread output at which a subscriber is closed when another message comes for it.
pub(crate) const SUBSCRIBER_OUTPUT_BYTES_MAX: usize = 32 << 20;

/// While a shard has sent this many bytes to its siblings that they have not delivered yet, its clients
/// publish nothing more, and messages of other nodes are not passed on.
pub(crate) const PUBLISHED_BYTES_MAX: usize = 16 << 20;

/// Notes about changed keys that may wait for one shard; beyond that its clients drop all that they have.
pub(crate) const STALE_NOTES_MAX: usize = 8192;

/// Prefixes that one client may listen to with CLIENT TRACKING, and the length of each.
pub(crate) const PREFIXES_MAX: usize = 64;
pub(crate) const PREFIX_LEN_BYTES_MAX: usize = 256;

/// Keys that a tick searches for clients that have disconnected.
pub(crate) const READERS_SWEPT_PER_TICK: usize = 2048;

/// Longest file of the log, unless one frame needs more.
pub(crate) const LOG_FILE_BYTES_MAX: u64 = 64 << 20;

/// Records that are gathered for one frame of the log, if as many wait.
pub(crate) const FRAME_BYTES_WANTED: usize = 4 << 20;

/// Pieces of the log that may wait for a shard while the node starts.
pub(crate) const PIECES_WAITING_MAX: usize = 2;

/// Turns of a shard whose changes may wait for the log; those of later turns are gathered.
pub(crate) const LOGGED_TURNS_WAITING_MAX: usize = 1024;

/// While this many bytes of changes wait for the log, writes wait, too.
pub(crate) const UNLOGGED_BYTES_MAX: u64 = 128 << 20;

/// Without `--appendfsync always`, changes are gathered for this long.
pub(crate) const GATHER: Duration = Duration::from_millis(10);

/// With `--appendfsync everysec`, the time between syncs.
pub(crate) const SYNC_EVERY: Duration = Duration::from_secs(1);

/// With `--appendfsync everysec`, writes wait while older ones have not reached the disk for this long.
pub(crate) const SYNC_LAG_MAX: Duration = Duration::from_secs(2);

/// How often a log whose disk is full tries again.
pub(crate) const FULL_RETRY: Duration = Duration::from_millis(200);

/// How often a starting node tells how much of the log it has read.
pub(crate) const REPLAY_TOLD_EVERY: Duration = Duration::from_secs(2);

/// Buffers of items that may wait for a snapshot, for each shard.
pub(crate) const ITEM_BUFFERS_WAITING_MAX: usize = 8;

/// Bytes of items that a shard writes for a snapshot at once.
pub(crate) const SNAPSHOT_STEP_BYTES: usize = 64 << 10;
/// How often it does so in one turn while the log grows fast.
pub(crate) const SNAPSHOT_STEPS_PER_TURN_MAX: usize = 8;

/// A shard that serves clients rests so many times as long as it has just written items.
pub(crate) const SNAPSHOT_REST: u64 = 24;

/// Bytes of a snapshot that may wait for the disk.
pub(crate) const SNAPSHOT_UNSYNCED_BYTES_MAX: u64 = 32 << 20;

/// Most confirmations to other nodes' primaries that wait on a shard until the log is on the disk.
pub(crate) const CONFIRMATIONS_WAITING_MAX: usize = 64 * 1024;

/// While a shard waits for its data, it serves clients this often.
pub(crate) const LOADING_LOOK: Duration = Duration::from_millis(10);

/// A node that has loaded within this time tells nobody that it had to.
pub(crate) const LOADING_UNTOLD_MS: u64 = 100;

/// How often a snapshot looks whether the log is on the disk.
pub(crate) const SNAPSHOT_LOOK: Duration = Duration::from_millis(20);

/// How often the node looks whether a snapshot is due.
pub(crate) const SAVE_LOOK: Duration = Duration::from_secs(1);

/// How long the node waits after a snapshot that could not be written.
pub(crate) const SAVE_RETRY: Duration = Duration::from_secs(5);

/// Clients of SAVE that may wait for a snapshot.
pub(crate) const SAVES_WAITING_MAX: usize = 64;

/// A snapshot replaces the log when that has grown by the length of the last snapshot, and by this much: a part of
/// the disk within bounds. A long log costs the next start some seconds, a short one costs a busy node many
/// snapshots.
pub(crate) const LOG_GROWTH_DISK_SHARE: u64 = 16;
pub(crate) const LOG_GROWTH_BYTES_MIN: u64 = 64 << 20;
pub(crate) const LOG_GROWTH_BYTES_MAX: u64 = 512 << 20;

/// How long a shard's changes may wait for the end of a transaction.
pub(crate) const SHARES_WAIT_MS_MAX: u64 = 10;
/// They wait for so many turns in any case, which may take longer on a busy machine.
pub(crate) const SHARES_WAIT_TURNS: u32 = 16;
