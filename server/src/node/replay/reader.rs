//! The thread that reads the snapshot and the append-only log, and sends them to all shards.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::time::Instant;

use velodrome_engine::ExpiredRun;
use velodrome_process::failure::{DAMAGED, Failure, STOPPED, UNUSABLE};
use velodrome_storage::disk::Disk;
use velodrome_storage::recovery::{Damage, FrameChunk, Recovered, clean, recover};

use super::memory::{ExpiryPlanner, NodeUsage};
use crate::limits::{REPLAY_CHUNKS_WAITING_MAX, REPLAY_PROGRESS_INTERVAL};
use crate::shard::node_state::Loading;

/// What the reading thread sends to a shard. If the channel closes without `End`, the node does not
/// start.
pub(crate) enum ReplayEvent {
    Chunk(Arc<FrameChunk>),
    /// The shard publishes its usage, and replies with its expired keys.
    ListExpired(Sender<Vec<ExpiredRun>>),
    /// The shard removes the keys that have expired by this time.
    Expire {
        until_ms: u64,
    },
    /// `is_intact` is false if the disk has lost data.
    End {
        is_intact: bool,
    },
}

/// One shard's end of a replay.
pub(crate) struct ReplayInput {
    pub(crate) events: Receiver<ReplayEvent>,
    pub(crate) usage: Arc<NodeUsage>,
}

/// The reading thread's end.
pub(crate) struct Reader {
    shards: Vec<SyncSender<ReplayEvent>>,
    usage: Arc<NodeUsage>,
    expiry: ExpiryPlanner,
}

impl Reader {
    /// A reader that runs up to `lead_chunks` ahead of the shards, and the input of each shard.
    pub(crate) fn new(
        shards: usize,
        usage: NodeUsage,
        lead_chunks: usize,
    ) -> (Self, Vec<ReplayInput>) {
        let usage = Arc::new(usage);
        let connect = |_| {
            let (sender, events) = sync_channel(lead_chunks);
            (sender, ReplayInput { events, usage: Arc::clone(&usage) })
        };
        let (shards, inputs) = (0..shards).map(connect).unzip();
        (Self { shards, usage, expiry: ExpiryPlanner::default() }, inputs)
    }

    /// Reads the data and sends it to all shards, unless the node is stopped meanwhile.
    pub(crate) fn read(
        mut self,
        (disk, path): (&impl Disk, &Path),
        truncates: bool,
        loading: &Loading,
        is_stopped: &mut dyn FnMut() -> bool,
    ) -> Result<Recovered, Failure> {
        let mut last_logged = Instant::now();
        let read = recover(disk, &mut |chunk, bytes| {
            if is_stopped() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            loading.bytes.store(bytes, Ordering::Relaxed);
            self.send_chunk(chunk);
            if last_logged.elapsed() >= REPLAY_PROGRESS_INTERVAL {
                last_logged = Instant::now();
                tracing::info!("reading the data: {} MB so far", bytes >> 20);
            }
            Ok(())
        });
        let shown = path.display();
        let unusable = |error: io::Error| match error.kind() {
            io::ErrorKind::Interrupted => Failure::new(STOPPED, "stopped while loading".into()),
            _ => Failure::new(
                UNUSABLE,
                format!("the data in {shown} cannot be read: {error}; check the disk"),
            ),
        };
        let recovered = read.map_err(unusable)?;
        if let Some(Damage { name, frame, .. }) = &recovered.damage {
            let state = if disk.open(name).is_ok() { "damaged" } else { "missing" };
            let text =
                format!("{shown}/{name} is {state}: frame {frame} was written but cannot be read");
            if !truncates {
                let advice = "Restore a backup, or start with --recover truncate to discard everything from that frame on";
                return Err(Failure::new(DAMAGED, format!("{text}. {advice}")));
            }
            tracing::warn!("{text}: discarding everything from that frame on");
        } else if recovered.torn_bytes > 0 {
            let bytes = recovered.torn_bytes;
            tracing::warn!(bytes, "truncated a torn write at the end of the append-only log");
        }

        clean(disk, &recovered).map_err(unusable)?;
        self.broadcast(|| ReplayEvent::End { is_intact: recovered.damage.is_none() });
        Ok(recovered)
    }

    fn send_chunk(&mut self, chunk: FrameChunk) {
        // Empty chunks push a long one through the queues, so that it is freed before the next is read.
        let empty_count = if chunk.is_long() { REPLAY_CHUNKS_WAITING_MAX + 1 } else { 0 };
        let empty = std::iter::repeat_with(FrameChunk::default).take(empty_count);
        for chunk in std::iter::once(chunk).chain(empty).map(Arc::new) {
            self.broadcast(|| ReplayEvent::Chunk(Arc::clone(&chunk)));
        }
        if self.expiry.is_due(&self.usage) {
            self.remove_first_expired();
        }
    }

    /// Waits until all shards have caught up, and lets them remove the keys that expired first.
    fn remove_first_expired(&mut self) {
        let (reply, replies) = channel();
        self.broadcast(move || ReplayEvent::ListExpired(reply.clone()));
        let runs = replies.into_iter().flatten().collect();
        if let Some(until_ms) = self.expiry.cutoff_ms(&self.usage, runs) {
            self.broadcast(|| ReplayEvent::Expire { until_ms });
        }
    }

    fn broadcast(&self, event: impl Fn() -> ReplayEvent) {
        for shard in &self.shards {
            // A shard that has failed reports that itself.
            let _ = shard.send(event());
        }
    }
}
