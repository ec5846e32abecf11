//! Runs commands on the shards as an ordinary RESP client, over a pool of socket pairs.
//!
//! Every command therefore behaves over HTTP as it does over RESP, standalone or in a cluster. A
//! connection carries one batch at a time and then returns to the pool. The pool size bounds the load
//! that all HTTP clients together can put on the shards.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, Stream, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use velodrome_access::audit;
use velodrome_access::user::User;
use velodrome_config::Consistency;
use velodrome_protocol::command::{Spec, find, find_full};
use velodrome_protocol::resp::{ReplyParser, Value, encode_command};

use crate::backend::Backend;
use crate::problem::Problem;

/// The pool size, and so the maximum number of batches in flight.
const CONNECTIONS_MAX: usize = 32;
/// Each subscription has a connection outside the pool.
const SUBSCRIPTIONS_MAX: usize = 256;
/// Connections idle for this long are closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a batch, including the wait for a free connection.
const BATCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of the liveness check.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum total size of the replies to one batch.
const REPLIES_BYTES_MAX: usize = 64 << 20;
/// Maximum total size, in KiB, of the replies buffered for HTTP clients.
const BUFFERED_KIB_MAX: usize = 256 << 10;

/// A pool of RESP connections to the shards.
pub(crate) struct Gateway {
    backend: Arc<dyn Backend>,
    shards: u16,
    /// The shard that gets the next connection.
    next: AtomicU16,
    idle: Mutex<Vec<Connection>>,
    connection_permits: Semaphore,
    subscription_permits: Arc<Semaphore>,
    buffered_kib: Arc<Semaphore>,
}

/// A pipeline of commands.
#[derive(Default)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    count: usize,
    /// The number of setup replies before, and cleanup replies after, the caller's replies.
    skipped: (usize, usize),
    /// Whether a command may change the connection's state, so that it needs a RESET.
    needs_reset: bool,
    /// The byte offset of the caller's first command.
    setup_end: usize,
    /// The commands to record in the audit log.
    audited: Vec<&'static Spec>,
    /// The caller's permissions have been checked already.
    is_permitted: bool,
}

tokio::task_local! {
    /// The database selected by the current request.
    pub(crate) static DATABASE: u32;
    /// The consistency level of the current request, if it sets one.
    pub(crate) static CONSISTENCY: Consistency;
    /// The user and address of the current request. Its commands run with that user's permissions.
    /// Outside a request, commands are unrestricted.
    pub(crate) static CALLER: (Arc<User>, IpAddr);
}

/// Looks up a command or subcommand in the command table.
pub(crate) fn spec_of(args: &[&[u8]]) -> Option<&'static Spec> {
    let spec = find(args.first()?)?;
    let sub = args.get(1).and_then(|word| spec.subcommand(word));
    Some(sub.unwrap_or(spec))
}

/// The reply to one command.
#[derive(Clone, Debug)]
pub(crate) struct Reply(Bytes);

/// A pooled connection. A shard serves the other end.
struct Connection {
    socket: UnixStream,
    received: BytesMut,
    last_used: Instant,
}

/// A reply that counts towards `BUFFERED_KIB_MAX` until all replies of its batch are dropped.
struct CountedReply {
    bytes: Bytes,
    _permit: Option<Arc<OwnedSemaphorePermit>>,
}

impl AsRef<[u8]> for CountedReply {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Batch {
    /// Adds a setup command, which runs before the caller's commands. Its reply is discarded.
    pub(crate) fn add_setup(&mut self, args: &[&[u8]]) {
        assert_eq!(self.count, self.skipped.0, "setup commands must come first");
        self.add_stateful(args);
        self.skipped.0 += 1;
        self.setup_end = self.bytes.len();
    }

    /// Runs the caller's commands, but not the setup commands, with this user's permissions.
    fn act_as(&mut self, user: &str) {
        self.insert_setup(&[b"ACL", b"ACT", user.as_bytes()]);
    }

    /// Inserts a state-changing setup command just before the caller's commands.
    fn insert_setup(&mut self, args: &[&[u8]]) {
        let commands = self.bytes.split_off(self.setup_end);
        encode_command(&mut self.bytes, args);
        self.bytes.extend(commands);
        (self.count, self.skipped.0, self.needs_reset) = (self.count + 1, self.skipped.0 + 1, true);
    }

    /// Adds a command that may change the connection's state, such as SELECT.
    pub(crate) fn add_stateful(&mut self, args: &[&[u8]]) {
        self.needs_reset = true;
        self.add(args);
    }

    /// Adds a command that does not change the connection's state.
    pub(crate) fn add(&mut self, args: &[&[u8]]) {
        encode_command(&mut self.bytes, args);
        self.count += 1;
        self.audited.extend(spec_of(args).filter(|spec| audit::is_audited(spec)));
    }

    /// Appends a RESET if needed, so that the connection can be reused.
    fn reset(&mut self) {
        if self.needs_reset {
            self.add(&[b"RESET"]);
            self.skipped.1 = 1;
        }
    }
}

impl Reply {
    pub(crate) fn value(&self) -> Value<'_> {
        let parsed = ReplyParser::new().next(&self.0);
        parsed.ok().flatten().map_or(Value::Null, |(_, value)| value)
    }

    /// Returns the value, or converts an error reply to a problem.
    pub(crate) fn checked(&self) -> Result<Value<'_>, Problem> {
        match self.value() {
            Value::Error(error) => Err(Problem::from_resp_error(error)),
            value => Ok(value),
        }
    }

    /// Returns `slice`, which must point into this reply, as `Bytes` without copying it.
    pub(crate) fn share(&self, slice: &[u8]) -> Bytes {
        self.0.slice_ref(slice)
    }
}

/// Returns a non-negative integer reply, or 0 for anything else.
pub(crate) fn integer(value: Option<&Value<'_>>) -> u64 {
    value.and_then(Value::as_count).unwrap_or(0)
}

/// Returns a string reply, or an empty string for anything else.
pub(crate) fn text(value: Option<&Value<'_>>) -> String {
    let bytes = value.and_then(Value::as_bytes).unwrap_or_default();
    String::from_utf8_lossy(bytes).into_owned()
}

impl Gateway {
    pub(crate) fn new(backend: Arc<dyn Backend>) -> Self {
        Self {
            shards: backend.shard_count() as u16,
            backend,
            next: AtomicU16::new(0),
            idle: Mutex::default(),
            connection_permits: Semaphore::new(CONNECTIONS_MAX),
            subscription_permits: Arc::new(Semaphore::new(SUBSCRIPTIONS_MAX)),
            buffered_kib: Arc::new(Semaphore::new(BUFFERED_KIB_MAX)),
        }
    }

    /// Runs a command. An error reply becomes a problem.
    pub(crate) async fn call(&self, args: &[&[u8]]) -> Result<Reply, Problem> {
        let mut batch = Batch::default();
        batch.add(args);
        let reply = self.run(batch).await?.pop().ok_or_else(Problem::bad_reply)?;
        reply.checked()?;
        Ok(reply)
    }

    /// Runs a command on behalf of a caller who has the permission for another one, given by its full name.
    pub(crate) async fn call_permitted_as(
        &self,
        permission: &str,
        args: &[&[u8]],
    ) -> Result<Reply, Problem> {
        let (user, address) = CALLER.get();
        if !user.may_run(permission) {
            let name = permission.replace('|', " ").to_ascii_uppercase();
            return Err(Problem::new(
                StatusCode::FORBIDDEN,
                format!("'{}' has no permission to run {name}", user.name),
            ));
        }
        find_full(permission.as_bytes())
            .into_iter()
            .filter(|spec| audit::is_audited(spec))
            .for_each(|spec| audit::report(spec, &user.name, &address));
        let mut batch = Batch { is_permitted: true, ..Batch::default() };
        batch.add(args);
        let reply = self.run(batch).await?.pop().ok_or_else(Problem::bad_reply)?;
        reply.checked()?;
        Ok(reply)
    }

    /// Runs a request about clients or the slow log on a node, or on all for `*`. `read` gets the replies, each with
    /// the name of its node.
    pub(crate) async fn call_on<T>(
        &self,
        node: &str,
        request: &[&[u8]],
        read: impl Fn(&str, &Value<'_>) -> T,
    ) -> Result<Vec<T>, Problem> {
        let own = self.backend.identity().name;
        if node == own {
            return Ok(vec![read(own, &self.call(request).await?.value())]);
        }
        let permission = spec_of(request).ok_or_else(Problem::bad_reply)?.full_name;
        let reply = self
            .call_permitted_as(
                permission,
                &[&[&b"CLUSTER"[..], b"CALL", node.as_bytes()], request].concat(),
            )
            .await?;
        let value = reply.value();
        let replies = value
            .items()
            .iter()
            .filter_map(|shard| Some(read(&text(shard.items().first()), shard.items().get(1)?)));
        Ok(replies.collect())
    }

    /// Runs a command that returns a string.
    pub(crate) async fn call_text(&self, args: &[&[u8]]) -> Result<String, Problem> {
        let reply = self.call(args).await?;
        let text = reply.value().as_bytes().map(String::from_utf8_lossy).map(|it| it.into_owned());
        text.ok_or_else(Problem::bad_reply)
    }

    /// Runs a pipeline on one connection. Error replies are returned like any other.
    pub(crate) async fn run(&self, mut batch: Batch) -> Result<Vec<Reply>, Problem> {
        let _ = CALLER.try_with(|(user, address)| {
            if batch.is_permitted {
                return;
            }
            let audited = batch.audited.iter().filter(|spec| user.may_call(spec));
            audited.for_each(|spec| audit::report(spec, &user.name, address));
            if !user.is_unrestricted() || user.rate.is_some() {
                batch.act_as(&user.name);
            }
        });
        // SELECT goes first: setup commands may select another database, and the user may lack
        // permission to run it.
        if let Ok(db @ 1..) = DATABASE.try_with(|db| *db) {
            batch.setup_end = 0;
            batch.insert_setup(&[b"SELECT", db.to_string().as_bytes()]);
        }
        if let Ok(level) = CONSISTENCY.try_with(|level| *level) {
            batch.setup_end = 0;
            batch.insert_setup(&[b"CLIENT", b"CONSISTENCY", level.name().as_bytes()]);
        }
        batch.reset();
        let result = async {
            // The semaphore is never closed.
            let _permit = self.connection_permits.acquire().await;
            let mut connection = self.connection()?;
            let replies = connection.exchange(&batch).await?;
            connection.last_used = Instant::now();
            self.idle().push(connection);
            // Backpressure: the connection permit is kept while waiting here, so slow HTTP clients
            // cannot exhaust memory.
            let kib = replies.iter().map(Bytes::len).sum::<usize>() >> 10;
            let permit = self.buffered_kib.clone().acquire_many_owned(kib as u32).await;
            Ok((replies, permit.map(Arc::new).ok()))
        };
        let result: io::Result<_> =
            timeout(BATCH_TIMEOUT, result).await.map_err(|_| Problem::timed_out())?;
        let (replies, permit) = result.map_err(|error| match error.kind() {
            io::ErrorKind::FileTooLarge => Problem::reply_too_large(),
            _ => Problem::bad_reply(),
        })?;
        let range = batch.skipped.0..batch.count - batch.skipped.1;
        let replies = replies.into_iter().skip(range.start).take(range.len());
        let counted =
            |bytes| Reply(Bytes::from_owner(CountedReply { bytes, _permit: permit.clone() }));
        Ok(replies.map(counted).collect())
    }

    /// Sends SUBSCRIBE or PSUBSCRIBE as the caller, on a connection of its own. Returns the confirmation, then the
    /// messages. They end if the shard closes the connection, for example because the user loses the permission.
    pub(crate) async fn subscribe(
        &self,
        args: &[&[u8]],
    ) -> Result<impl Stream<Item = Reply> + use<>, Problem> {
        let too_many = |_| {
            Problem::new(
                StatusCode::TOO_MANY_REQUESTS,
                format!(
                    "More than {SUBSCRIPTIONS_MAX} subscriptions over HTTP: use the Redis protocol"
                ),
            )
        };
        let permit = self.subscription_permits.clone().try_acquire_owned().map_err(too_many)?;
        let mut batch = Batch::default();
        batch.add(args);
        batch.act_as(&CALLER.get().0.name);
        let mut connection = self
            .open(self.next.fetch_add(1, Ordering::Relaxed) % self.shards)
            .map_err(|_| Problem::bad_reply())?;
        let confirmed = async {
            connection.socket.write_all(&batch.bytes).await?;
            read_replies(&mut connection.socket, &mut connection.received, batch.count).await
        };
        let replies = timeout(BATCH_TIMEOUT, confirmed).await.map_err(|_| Problem::timed_out())?;
        let confirmation =
            Reply(replies.ok().and_then(|mut it| it.pop()).ok_or_else(Problem::bad_reply)?);
        confirmation.checked()?;
        let messages = stream::unfold((connection, permit), |(mut connection, permit)| async {
            let message = read_replies(&mut connection.socket, &mut connection.received, 1)
                .await
                .ok()?
                .pop()?;
            Some((Reply(message), (connection, permit)))
        });
        Ok(stream::iter([confirmation]).chain(messages))
    }

    /// Whether every shard of this node replies to PING in time.
    pub(crate) async fn all_shards_respond(&self) -> bool {
        let mut ping = Batch::default();
        ping.add(&[b"PING"]);
        let pings = async {
            for shard in 0..self.shards {
                self.open(shard)?.exchange(&ping).await?;
            }
            io::Result::Ok(())
        };
        matches!(timeout(LIVENESS_TIMEOUT, pings).await, Ok(Ok(())))
    }

    /// Closes the connections that have been idle for too long.
    pub(crate) fn close_idle(&self) {
        self.idle().retain(|connection| connection.last_used.elapsed() < IDLE_TIMEOUT);
    }

    fn idle(&self) -> std::sync::MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes an idle connection, or opens one to the next shard in round-robin order.
    fn connection(&self) -> io::Result<Connection> {
        if let Some(connection) = self.idle().pop() {
            return Ok(connection);
        }
        self.open(self.next.fetch_add(1, Ordering::Relaxed) % self.shards)
    }

    /// Opens a RESP connection to a shard over a Unix socket pair.
    fn open(&self, shard: u16) -> io::Result<Connection> {
        let (ours, theirs) = StdUnixStream::pair()?;
        ours.set_nonblocking(true)?;
        self.backend.connect(shard, OwnedFd::from(theirs))?;
        let socket = UnixStream::from_std(ours)?;
        Ok(Connection { socket, received: BytesMut::new(), last_used: Instant::now() })
    }
}

impl Connection {
    /// Sends the pipeline and reads one raw RESP reply per command.
    async fn exchange(&mut self, batch: &Batch) -> io::Result<Vec<Bytes>> {
        let Self { socket, received, .. } = self;
        let (mut reader, mut writer) = socket.split();
        // Read while writing: the shard may reply before it has read the whole batch, and must not
        // stall.
        let write = writer.write_all(&batch.bytes);
        let read = read_replies(&mut reader, received, batch.count);
        let ((), replies) = tokio::try_join!(write, read)?;
        // Free the buffer, which a large reply may have grown.
        *received = BytesMut::new();
        Ok(replies)
    }
}

async fn read_replies(
    reader: &mut (impl AsyncReadExt + Unpin),
    received: &mut BytesMut,
    count: usize,
) -> io::Result<Vec<Bytes>> {
    let mut replies = Vec::with_capacity(count);
    let mut parser = ReplyParser::new();
    let mut total = 0;
    while replies.len() < count {
        let skipped = parser.skip(received).map_err(|_| io::ErrorKind::InvalidData)?;
        if let Some(skipped) = skipped {
            total += skipped.consumed;
            replies.push(received.split_to(skipped.consumed).freeze());
            continue;
        }
        if total + received.len() > REPLIES_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        if reader.read_buf(received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(replies)
}
