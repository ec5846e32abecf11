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
use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::{self, Stream, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use velodrome_acl::audit;
use velodrome_acl::user::User;
use velodrome_config::Consistency;
use velodrome_protocol::command::{Spec, find, find_full};
use velodrome_protocol::resp::{Encoded, ReplyParser, Value, encode_command};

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

/// Runs the commands of one HTTP request, with the permissions of its caller.
#[derive(Clone)]
pub(crate) struct Gateway {
    pool: Arc<Pool>,
    /// Without one, no command runs.
    caller: Option<Caller>,
}

/// The RESP connections to the shards.
struct Pool {
    backend: Arc<dyn Backend>,
    is_clustered: bool,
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
    /// The encoded commands that run first. Their replies are discarded.
    setup: Vec<Vec<u8>>,
    /// The caller's commands, and their number.
    bytes: Vec<u8>,
    count: usize,
    /// Whether one of them may change the connection's state, so that it needs a RESET.
    is_stateful: bool,
    /// The commands to record in the audit log.
    audited: Vec<&'static Spec>,
    /// The caller's permissions have been checked already.
    is_permitted: bool,
}

/// Who has sent a request, and what it has selected for its commands.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) user: Arc<User>,
    pub(crate) address: IpAddr,
    pub(crate) db: u8,
    pub(crate) consistency: Option<Consistency>,
}

/// Looks up a command or subcommand in the command table.
pub(crate) fn spec_of(args: &[&[u8]]) -> Option<&'static Spec> {
    let spec = find(args.first()?)?;
    let sub = args.get(1).and_then(|word| spec.subcommand(word));
    Some(sub.unwrap_or(spec))
}

/// A command's name as people write it: `CLIENT KILL`.
pub(crate) fn display_name(spec: &Spec) -> String {
    spec.full_name.replace('|', " ").to_ascii_uppercase()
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
    /// A batch of one command that does not change the connection's state.
    pub(crate) fn of(args: &[&[u8]]) -> Self {
        let mut batch = Self::default();
        batch.add(args);
        batch
    }

    /// An empty batch whose commands run in this database.
    pub(crate) fn in_database(db: u8) -> Self {
        let mut batch = Self::default();
        batch.add_setup(&[b"SELECT", db.to_string().as_bytes()]);
        batch
    }

    /// Adds a setup command, which runs before the caller's commands and needs no permission.
    pub(crate) fn add_setup(&mut self, args: &[&[u8]]) {
        encode_command(self.setup.push_mut(Vec::new()), args);
    }

    /// Adds a command that may change the connection's state, such as SELECT.
    pub(crate) fn add_stateful(&mut self, args: &[&[u8]]) {
        self.is_stateful = true;
        self.add(args);
    }

    /// Adds a command that does not change the connection's state.
    pub(crate) fn add(&mut self, args: &[&[u8]]) {
        encode_command(&mut self.bytes, args);
        self.count += 1;
        self.audited.extend(spec_of(args).filter(|spec| audit::is_audited(spec)));
    }

    /// Applies the caller's selections and permissions, and audits its commands.
    fn act_for(&mut self, Caller { user, address, db, consistency }: &Caller) {
        // SELECT goes first: setup commands may select another database.
        let own_setup = std::mem::take(&mut self.setup);
        if let Some(level) = consistency {
            self.add_setup(&[b"CLIENT", b"CONSISTENCY", level.name().as_bytes()]);
        }
        if *db != 0 {
            self.add_setup(&[b"SELECT", db.to_string().as_bytes()]);
        }
        self.setup.extend(own_setup);
        if self.is_permitted {
            return;
        }
        let audited = self.audited.iter().filter(|spec| user.may_call(spec));
        audited.for_each(|spec| audit::report(spec, &user.name, address));
        if !user.is_unrestricted() || user.rate.is_some() {
            self.add_setup(&[b"ACL", b"ACT", user.name.as_bytes()]);
        }
    }
}

impl Reply {
    pub(crate) fn value(&self) -> Value<'_> {
        Encoded(&self.0).value().unwrap_or(Value::Null)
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
pub(crate) fn bytes_of<'a>(value: &Value<'a>) -> &'a [u8] {
    value.as_bytes().unwrap_or_default()
}

/// The same as text.
pub(crate) fn text(value: Option<&Value<'_>>) -> String {
    String::from_utf8_lossy(value.map(bytes_of).unwrap_or_default()).into_owned()
}

impl Gateway {
    pub(crate) fn new(backend: Arc<dyn Backend>, is_clustered: bool) -> Self {
        let pool = Pool {
            backend,
            is_clustered,
            next: AtomicU16::new(0),
            idle: Mutex::default(),
            connection_permits: Semaphore::new(CONNECTIONS_MAX),
            subscription_permits: Arc::new(Semaphore::new(SUBSCRIPTIONS_MAX)),
            buffered_kib: Arc::new(Semaphore::new(BUFFERED_KIB_MAX)),
        };
        Self { pool: Arc::new(pool), caller: None }
    }

    pub(crate) fn acting_for(&self, caller: Option<Caller>) -> Self {
        Self { pool: self.pool.clone(), caller }
    }

    pub(crate) fn caller(&self) -> Result<&Caller, Problem> {
        self.caller.as_ref().ok_or_else(|| Problem::forbidden("This request has no user"))
    }

    /// Runs a command. An error reply becomes a problem.
    pub(crate) async fn call(&self, args: &[&[u8]]) -> Result<Reply, Problem> {
        self.call_one(Batch::of(args)).await
    }

    async fn call_one(&self, batch: Batch) -> Result<Reply, Problem> {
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
        let Caller { user, address, .. } = self.caller()?;
        let spec = find_full(permission.as_bytes()).ok_or_else(Problem::bad_reply)?;
        if !user.may_call(spec) {
            let text = format!("'{}' has no permission to run {}", user.name, display_name(spec));
            return Err(Problem::forbidden(text));
        }
        if audit::is_audited(spec) {
            audit::report(spec, &user.name, address);
        }
        self.call_one(Batch { is_permitted: true, ..Batch::of(args) }).await
    }

    /// Runs a request about clients or the slow log on a node, or on all for `*`. `read` gets the replies, each with
    /// the name of its node.
    pub(crate) async fn call_on<T>(
        &self,
        node: &str,
        request: &[&[u8]],
        read: impl Fn(&str, &Value<'_>) -> T,
    ) -> Result<Vec<T>, Problem> {
        let own = self.pool.backend.identity().name;
        // In a cluster, `CLIENT` alone would cover all nodes.
        if node == own && !(request[0] == b"CLIENT" && self.pool.is_clustered) {
            return Ok(vec![read(own, &self.call(request).await?.value())]);
        }
        let permission = spec_of(request).ok_or_else(Problem::bad_reply)?.full_name;
        let call = [&[&b"CLUSTER"[..], b"CALL", node.as_bytes()], request].concat();
        let reply = self.call_permitted_as(permission, &call).await?;
        let value = reply.value();
        let rows = value.items().iter().map(Value::items);
        Ok(rows.filter_map(|row| Some(read(&text(row.first()), row.get(1)?))).collect())
    }

    /// Runs a command that returns a string.
    pub(crate) async fn call_text(&self, args: &[&[u8]]) -> Result<String, Problem> {
        let reply = self.call(args).await?;
        let bytes = reply.value().as_bytes().ok_or_else(Problem::bad_reply)?;
        Ok(String::from_utf8_lossy(bytes).into_owned())
    }

    /// Runs a pipeline on one connection. Error replies are returned like any other.
    pub(crate) async fn run(&self, mut batch: Batch) -> Result<Vec<Reply>, Problem> {
        batch.act_for(self.caller()?);
        let count = batch.count;
        // The next batch must find the connection in its initial state.
        if batch.is_stateful || !batch.setup.is_empty() {
            batch.add(&[b"RESET"]);
        }
        let result = async {
            // The semaphore is never closed.
            let _permit = self.pool.connection_permits.acquire().await;
            let idle = self.idle().pop();
            let mut connection = idle.map_or_else(|| self.open_next(), Ok)?;
            let replies = connection.exchange(&batch).await?;
            // Free the buffer, which a large reply may have grown.
            (connection.received, connection.last_used) = (BytesMut::new(), Instant::now());
            self.idle().push(connection);
            // Backpressure: the connection permit is kept while waiting here, so slow HTTP clients
            // cannot exhaust memory.
            let kib = replies.iter().map(Bytes::len).sum::<usize>() >> 10;
            let permit = self.pool.buffered_kib.clone().acquire_many_owned(kib as u32).await;
            Ok((replies, permit.map(Arc::new).ok()))
        };
        let result: io::Result<_> =
            timeout(BATCH_TIMEOUT, result).await.map_err(|_| Problem::timed_out())?;
        let (replies, permit) = result.map_err(|error| match error.kind() {
            io::ErrorKind::FileTooLarge => {
                let text = "The reply is too large for HTTP: read it over the Redis protocol";
                Problem::new(StatusCode::INSUFFICIENT_STORAGE, text)
            }
            _ => Problem::bad_reply(),
        })?;
        let replies = replies.into_iter().skip(batch.setup.len()).take(count);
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
        let Ok(permit) = self.pool.subscription_permits.clone().try_acquire_owned() else {
            let text = format!(
                "More than {SUBSCRIPTIONS_MAX} subscriptions over HTTP: use the Redis protocol"
            );
            return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, text));
        };
        let mut batch = Batch::of(args);
        batch.add_setup(&[b"ACL", b"ACT", self.caller()?.user.name.as_bytes()]);
        let mut connection = self.open_next().map_err(|_| Problem::bad_reply())?;
        let replies = timeout(BATCH_TIMEOUT, connection.exchange(&batch)).await;
        let last = replies.map_err(|_| Problem::timed_out())?.ok().and_then(|mut it| it.pop());
        let confirmation = Reply(last.ok_or_else(Problem::bad_reply)?);
        confirmation.checked()?;
        let messages = stream::unfold((connection, permit), |(mut connection, permit)| async {
            let read = read_replies(&mut connection.socket, &mut connection.received, 1).await;
            Some((Reply(read.ok()?.pop()?), (connection, permit)))
        });
        Ok(stream::iter([confirmation]).chain(messages))
    }

    /// Whether every shard of this node replies to PING in time.
    pub(crate) async fn all_shards_respond(&self) -> bool {
        let ping = Batch::of(&[b"PING"]);
        let pings = async {
            for shard in 0..self.pool.backend.shard_count() as u16 {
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
        self.pool.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a connection to the next shard in round-robin order.
    fn open_next(&self) -> io::Result<Connection> {
        self.open(
            self.pool.next.fetch_add(1, Ordering::Relaxed) % self.pool.backend.shard_count() as u16,
        )
    }

    /// Opens a RESP connection to a shard over a Unix socket pair.
    fn open(&self, shard: u16) -> io::Result<Connection> {
        let (ours, theirs) = StdUnixStream::pair()?;
        ours.set_nonblocking(true)?;
        self.pool.backend.connect(shard, OwnedFd::from(theirs))?;
        let socket = UnixStream::from_std(ours)?;
        Ok(Connection { socket, received: BytesMut::new(), last_used: Instant::now() })
    }
}

impl Connection {
    /// Sends the pipeline and reads one raw RESP reply per command.
    async fn exchange(&mut self, batch: &Batch) -> io::Result<Vec<Bytes>> {
        let Self { socket, received, .. } = self;
        let (mut reader, mut writer) = socket.split();
        let setup = batch.setup.concat();
        let mut bytes = Buf::chain(&setup[..], &batch.bytes[..]);
        // Read while writing: the shard may reply before it has read the whole batch, and must not
        // stall.
        let read = read_replies(&mut reader, received, batch.setup.len() + batch.count);
        let ((), replies) = tokio::try_join!(writer.write_all_buf(&mut bytes), read)?;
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
