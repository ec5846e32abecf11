//! The thread behind SYNC, with which `redis-cli --rdb` fetches an RDB file.
//!
//! It reads the keys as a client of the shards, and passes the file in parts to the shard of the connection that
//! asked. Only one part is under way, so a slow reader slows the export instead of filling the memory. The length is
//! not known in advance, so the file is framed like Redis's diskless transfer, by a random mark.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;

use velodrome_acl::new_secret;
use velodrome_ids::ShardId;
use velodrome_process::failure::Failure;

use crate::limits::{EXPORTS_MAX, LOADING_POLL_INTERVAL};
use crate::mail::batch::Ticket;
use crate::mail::event::{ExportPart, ShardEvent};
use crate::mail::mailbox::Mailboxes;

const MARK_LEN: usize = 40;

static RUNNING: AtomicUsize = AtomicUsize::new(0);

/// The connection that gets an export.
pub(crate) struct Export {
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) shard: ShardId,
    pub(crate) ticket: Ticket,
    pub(crate) client: u64,
}

impl Export {
    /// Starts the thread. The error is the reply to SYNC.
    pub(crate) fn start(mut self) -> Result<(), String> {
        let admit = |running| (running < EXPORTS_MAX).then_some(running + 1);
        if RUNNING.try_update(Ordering::Relaxed, Ordering::Relaxed, admit).is_err() {
            return Err(format!("ERR {EXPORTS_MAX} exports are already running: try again later"));
        }
        let spawned = std::thread::Builder::new().name("export".into()).spawn(move || {
            let end = self.run().map(ExportPart::End).unwrap_or_else(|error| {
                tracing::warn!(%error, "an RDB export was not completed");
                ExportPart::Failed
            });
            RUNNING.fetch_sub(1, Ordering::Relaxed);
            self.send(end);
        });
        spawned.map(drop).map_err(|error| {
            RUNNING.fetch_sub(1, Ordering::Relaxed);
            format!("ERR cannot start the export: {error}")
        })
    }

    /// Sends the file, and returns the mark that ends it.
    fn run(&mut self) -> Result<Vec<u8>, Failure> {
        // It would otherwise compete with the shard whose CPU it has inherited.
        velodrome_tuning::unpin_current_thread().map_err(|error| error.to_string())?;
        let mark = new_secret(MARK_LEN)?;
        let (ours, theirs) = UnixStream::pair().map_err(|error| error.to_string())?;
        self.notify(ShardEvent::Client(theirs.into()));
        self.write_all(format!("$EOF:{mark}\r\n").as_bytes()).map_err(|error| error.to_string())?;
        let keys = velodrome_cli::export_rdb(ours, self)?;
        tracing::info!(keys, "sent an RDB file to a client");
        Ok(mark.into_bytes())
    }

    fn send(&self, part: ExportPart) {
        self.notify(ShardEvent::Export { ticket: self.ticket, client: self.client, part });
    }

    /// Waits while the shard's queue is full, unless the node is stopping.
    fn notify(&self, mut event: ShardEvent) {
        while !self.mailboxes.stopping()
            && let Err(unsent) = self.mailboxes.notify(self.shard, event)
        {
            event = unsent;
            std::thread::sleep(LOADING_POLL_INTERVAL);
        }
    }
}

impl Write for Export {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (permit, permitted) = channel();
        self.send(ExportPart::Bytes(bytes.to_vec(), permit));
        permitted.recv().map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
