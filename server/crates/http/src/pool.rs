//! One HTTP thread's RESP connections to the shards, which are socket pairs.
//!
//! A connection carries one pipeline at a time. Short requests on keys that arrive together share a pipeline, and
//! so the system calls and the shard's wake-up. Later ones take another connection, and never wait behind them.
//! The [`Lanes`] bound the number of connections.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::{self, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::ReadHalf;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;
use velodrome_ids::ShardId;
use velodrome_protocol::resp::{ReplyParser, encode_command};

use crate::backend::Backend;
use crate::lanes::{ACTIVE_TOTAL_MAX, Admission, Lane, Lanes};
use crate::lock;
use crate::problem::Problem;

/// Each subscription has a connection outside the pool. The limit is for all threads together.
const SUBSCRIPTIONS_MAX: usize = 256;
/// Connections idle for this long are closed.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a pipeline, including the wait for a free connection.
const PIPELINE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of the liveness check.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum total size of the replies to one request.
const REPLIES_BYTES_MAX: usize = 64 << 20;
/// Maximum total size, in KiB, of the replies that all threads have buffered for HTTP clients.
const BUFFERED_KIB_MAX: usize = 256 << 10;
/// A shared pipeline takes no further request beyond this size.
const SHARED_BYTES_MAX: usize = 32 << 10;
/// The least free space in a buffer before a read.
const READ_BYTES_MIN: usize = 4 << 10;
/// A pipeline with a larger buffer keeps its permit while it waits, because only the permits bound that memory.
const WAITING_BUFFER_BYTES_MAX: usize = 64 << 10;

const _: () = assert!(REPLIES_BYTES_MAX >> 10 <= BUFFERED_KIB_MAX);

pub(crate) struct Pool {
    backend: Arc<dyn Backend>,
    /// The shard that gets the next connection.
    next: AtomicU16,
    idle: Mutex<Vec<Connection>>,
    /// The shared pipelines that have not been sent, oldest first.
    unsent: Mutex<Vec<Pipeline>>,
    lanes: Lanes,
    subscription_permits: Arc<Semaphore>,
    buffered_kib: Arc<Semaphore>,
}

/// Encoded commands.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Commands {
    bytes: Vec<u8>,
    count: usize,
}

/// With which others a request's commands may share a pipeline. That of several commands is their maximum.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sharing {
    /// Those of its lane.
    #[default]
    Shared,
    /// None, because they may take long.
    Alone,
    /// None, and they may change the connection's state.
    Stateful,
}

struct Pipeline {
    /// These run first, and their replies are discarded.
    setup: Commands,
    commands: Commands,
    sharing: Sharing,
    lane: Lane,
    /// Each request's number of commands, and where its replies go.
    requests: Vec<(usize, oneshot::Sender<Replies>)>,
}

type Replies = Result<Vec<Bytes>, Problem>;

/// A shard serves its other end.
struct Connection {
    socket: UnixStream,
    received: BytesMut,
    last_used: Instant,
}

/// The receiving half of a connection.
struct Reader<'a> {
    socket: ReadHalf<'a>,
    received: &'a mut BytesMut,
    /// `None` for a connection outside the pool.
    admission: Option<Admission<'a>>,
}

/// Replies that count towards `BUFFERED_KIB_MAX` until the last of them is dropped.
struct Counted {
    bytes: BytesMut,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Pool {
    pub(crate) fn new(backend: Arc<dyn Backend>) -> Self {
        Self {
            backend,
            next: AtomicU16::new(0),
            idle: Mutex::default(),
            unsent: Mutex::default(),
            lanes: Lanes::new(),
            subscription_permits: Arc::new(Semaphore::new(SUBSCRIPTIONS_MAX)),
            buffered_kib: Arc::new(Semaphore::new(BUFFERED_KIB_MAX)),
        }
    }

    /// A pool for another thread, within the same limits on memory, subscriptions and waiting requests.
    pub(crate) fn sibling(&self) -> Self {
        let (subscription_permits, buffered_kib) =
            (self.subscription_permits.clone(), self.buffered_kib.clone());
        let lanes = self.lanes.sibling();
        Self { lanes, subscription_permits, buffered_kib, ..Self::new(self.backend.clone()) }
    }

    pub(crate) fn backend(&self) -> &dyn Backend {
        &*self.backend
    }

    /// Runs `commands` after `setup`, and returns one raw reply for each of them.
    pub(crate) async fn run(
        self: &Arc<Self>,
        setup: Commands,
        commands: Commands,
        sharing: Sharing,
        lane: Lane,
    ) -> Replies {
        let (sender, replies) = oneshot::channel();
        let requests = vec![(commands.count, sender)];
        let pipeline = Pipeline { setup, commands, sharing, lane, requests };
        if sharing == Sharing::Shared && pipeline.commands.bytes.len() < SHARED_BYTES_MAX {
            self.share(pipeline);
        } else {
            // If its client leaves, this is dropped with the connection, which ends a blocking command.
            self.send(pipeline).await;
        }
        replies.await.unwrap_or_else(|_| Err(Problem::bad_reply()))
    }

    /// Joins a pipeline that has not been sent. A new one is sent once the tasks that are ready have run.
    fn share(self: &Arc<Self>, mut pipeline: Pipeline) {
        let mut unsent = lock(&self.unsent);
        let fits = |it: &&mut Pipeline| {
            (it.lane, &it.setup) == (pipeline.lane, &pipeline.setup)
                && it.commands.bytes.len() < SHARED_BYTES_MAX
        };
        if let Some(shared) = unsent.iter_mut().rfind(fits) {
            shared.commands.append(&pipeline.commands);
            return shared.requests.append(&mut pipeline.requests);
        }
        unsent.push(pipeline);
        let pool = self.clone();
        tokio::spawn(async move {
            let oldest = lock(&pool.unsent).remove(0);
            pool.send(oldest).await;
        });
    }

    async fn send(&self, mut pipeline: Pipeline) {
        let problem = match timeout(PIPELINE_TIMEOUT, self.exchange(&mut pipeline)).await {
            Ok(Ok(())) => return,
            Ok(Err(problem)) => problem,
            Err(_) => Problem::timed_out(),
        };
        for (_, sender) in pipeline.requests {
            _ = sender.send(Err(problem.clone()));
        }
    }

    /// Runs a pipeline, and removes each request that has got its replies.
    async fn exchange(&self, pipeline: &mut Pipeline) -> Result<(), Problem> {
        let Pipeline { setup, commands, sharing, lane, requests } = pipeline;
        // The next pipeline must find the connection in its initial state.
        let resets = *sharing == Sharing::Stateful || setup.count > 0;
        if resets {
            commands.push(&[b"RESET"]);
        }
        requests.reverse();
        let admission = Some(self.lanes.admit(*lane, requests.len()).await?);
        let mut connection = self.take_idle().map_or_else(|| self.open_next(), Ok)?;
        let (socket, mut writer) = connection.socket.split();
        let mut reader = Reader { socket, received: &mut connection.received, admission };
        let read = async {
            reader.replies(setup.count, usize::MAX).await?;
            while let Some((count, _)) = requests.last() {
                // An excess is read all the same if the replies to other requests follow it.
                let bytes_max = if requests.len() > 1 { usize::MAX } else { REPLIES_BYTES_MAX };
                let replies = self.count(reader.replies(*count, bytes_max).await?).await;
                _ = requests.pop().map(|(_, sender)| sender.send(replies));
            }
            reader.replies(resets.into(), usize::MAX).await
        };
        // The shard may reply before it has read everything, and must not stall.
        let mut bytes = Buf::chain(&setup.bytes[..], &commands.bytes[..]);
        tokio::try_join!(writer.write_all_buf(&mut bytes), read).map_err(problem_of)?;
        drop(reader);
        // Frees the buffer, which a large reply may have grown.
        (connection.received, connection.last_used) = (BytesMut::new(), Instant::now());
        let mut idle = lock(&self.idle);
        if idle.len() < ACTIVE_TOTAL_MAX {
            idle.push(connection);
        }
        Ok(())
    }

    /// Takes the idle connection that was used last, and drops those that their shard has closed.
    fn take_idle(&self) -> Option<Connection> {
        let mut idle = lock(&self.idle);
        std::iter::from_fn(|| idle.pop()).find(Connection::is_open)
    }

    /// Waits until there is memory for these replies. The caller keeps its connection meanwhile, so slow HTTP
    /// clients cannot exhaust memory.
    async fn count(&self, (bytes, lens): (BytesMut, Vec<usize>)) -> Replies {
        let mut all = match bytes.len() >> 10 {
            _ if bytes.len() > REPLIES_BYTES_MAX => return Err(too_large()),
            0 => bytes.freeze(),
            kib => {
                let permit = self.buffered_kib.clone().acquire_many_owned(kib as u32).await;
                Bytes::from_owner(Counted { bytes, _permit: permit.ok() })
            }
        };
        Ok(lens.into_iter().map(|len| all.split_to(len)).collect())
    }

    /// Runs commands on a connection of their own. Returns the last reply, and what the shard sends afterwards.
    pub(crate) async fn subscribe(
        &self,
        commands: &Commands,
    ) -> Result<(Bytes, impl Stream<Item = Bytes> + use<>), Problem> {
        let Ok(permit) = self.subscription_permits.clone().try_acquire_owned() else {
            let text = format!(
                "More than {SUBSCRIPTIONS_MAX} subscriptions over HTTP: use the Redis protocol"
            );
            return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, text));
        };
        let mut connection = self.open_next()?;
        let last = timeout(PIPELINE_TIMEOUT, connection.call(commands)).await;
        let last = last.map_err(|_| Problem::timed_out())?.map_err(problem_of)?;
        let messages = stream::unfold((connection, permit), |(mut connection, permit)| async {
            Some((connection.next_reply().await.ok()?, (connection, permit)))
        });
        Ok((last, messages))
    }

    /// Whether every shard of this node replies to PING in time.
    pub(crate) async fn all_shards_respond(&self) -> bool {
        let mut ping = Commands::default();
        ping.push(&[b"PING"]);
        let pings = async {
            for shard in ShardId::all(self.backend.shard_count()) {
                self.open(shard)?.call(&ping).await?;
            }
            io::Result::Ok(())
        };
        matches!(timeout(LIVENESS_TIMEOUT, pings).await, Ok(Ok(())))
    }

    /// Closes the connections that have been idle for too long.
    pub(crate) fn close_idle(&self) {
        lock(&self.idle).retain(|connection| connection.last_used.elapsed() < IDLE_TIMEOUT);
    }

    /// Opens a connection to the next shard in round-robin order.
    fn open_next(&self) -> Result<Connection, Problem> {
        let shard = self.next.fetch_add(1, Ordering::Relaxed) % self.backend.shard_count() as u16;
        self.open(ShardId::new(shard)).map_err(|error| {
            Problem::unavailable(format!(
                "The command has not run, for lack of a connection: {error}"
            ))
        })
    }

    fn open(&self, shard: ShardId) -> io::Result<Connection> {
        let (ours, theirs) = StdUnixStream::pair()?;
        ours.set_nonblocking(true)?;
        self.backend.connect(shard, OwnedFd::from(theirs))?;
        let socket = UnixStream::from_std(ours)?;
        Ok(Connection { socket, received: BytesMut::new(), last_used: Instant::now() })
    }
}

impl Commands {
    pub(crate) fn push(&mut self, args: &[&[u8]]) {
        // Each argument's header has fewer than 16 bytes.
        self.bytes.reserve(args.iter().map(|arg| arg.len() + 16).sum());
        encode_command(&mut self.bytes, args);
        self.count += 1;
    }

    pub(crate) fn append(&mut self, other: &Self) {
        self.bytes.extend_from_slice(&other.bytes);
        self.count += other.count;
    }
}

impl Connection {
    /// Whether an idle connection can be used. This takes no system call unless the socket has had an event.
    fn is_open(&self) -> bool {
        self.socket.try_read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Sends a few short commands, and returns the last reply.
    async fn call(&mut self, commands: &Commands) -> io::Result<Bytes> {
        self.socket.write_all(&commands.bytes).await?;
        for _ in 1..commands.count {
            self.next_reply().await?;
        }
        self.next_reply().await
    }

    async fn next_reply(&mut self) -> io::Result<Bytes> {
        let (socket, _) = self.socket.split();
        let mut reader = Reader { socket, received: &mut self.received, admission: None };
        Ok(reader.replies(1, REPLIES_BYTES_MAX).await?.0.freeze())
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Reader<'_> {
    /// Takes `count` replies from the connection. Returns them with the length of each.
    async fn replies(
        &mut self,
        count: usize,
        bytes_max: usize,
    ) -> io::Result<(BytesMut, Vec<usize>)> {
        let (mut parser, mut lens, mut total) = (ReplyParser::new(), Vec::with_capacity(count), 0);
        while lens.len() < count {
            let skipped = parser.skip(&self.received[total..]);
            if let Some(skipped) = skipped.map_err(|_| io::ErrorKind::InvalidData)? {
                total += *lens.push_mut(skipped.consumed);
                continue;
            }
            if self.received.len() > bytes_max {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            let lacking = parser.len_min().saturating_sub(self.received.len() - total);
            self.received.reserve(lacking.min(REPLIES_BYTES_MAX) + READ_BYTES_MIN);
            if self.read().await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok((self.received.split_to(total), lens))
    }

    /// Reads once. While the shard is silent, the pipeline counts as waiting.
    async fn read(&mut self) -> io::Result<usize> {
        let Self { socket, received, admission } = self;
        if let Some(admission) = admission
            && received.capacity() <= WAITING_BUFFER_BYTES_MAX
        {
            match timeout(admission.silence_max(), socket.read_buf(*received)).await {
                Ok(read) => return read,
                Err(_) => admission.wait(socket.readable()).await?,
            }
        }
        socket.read_buf(*received).await
    }
}

fn problem_of(error: io::Error) -> Problem {
    match error.kind() {
        io::ErrorKind::FileTooLarge => too_large(),
        io::ErrorKind::InvalidData => Problem::bad_reply(),
        _ => Problem::disconnected(),
    }
}

fn too_large() -> Problem {
    let text = "The reply is too large for HTTP: read it over the Redis protocol";
    Problem::new(StatusCode::INSUFFICIENT_STORAGE, text)
}
