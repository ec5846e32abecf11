//! Connections for the application's own commands. These may block and need not be idempotent, so
//! they share nothing with the pool: not its sockets, its timeout or its retries.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use std::{io, mem};

use redis::aio::ConnectionLike;
use redis::{
    Arg, AsyncConnectionConfig, Cmd, Pipeline, PushInfo, RedisError, RedisFuture, RedisResult,
    Value,
};

use crate::error::{Error, is_error_reply, is_moved};
use crate::lock;
use crate::nodes::{Nodes, Transport};

/// Most links that are kept for later calls of `Cache::connection`.
const IDLE_MAX: usize = 64;
/// Most `MOVED` replies that one command follows.
const REDIRECTS_MAX: u32 = 5;
/// The pause before each further redirect, while the nodes disagree about a slot.
const REDIRECT_WAIT: Duration = Duration::from_millis(50);

/// A connection of redis-rs, for what [`Cache`](crate::Cache) does not do: lists, sets, scripts and so on.
///
/// - A command has no timeout, and after an I/O error its outcome is unknown. It runs at most once,
///   with one exception: while no configured address responds, a redirected `DEL` or `MSET` on
///   several slots can be repeated in part.
/// - A closed connection is reopened for the next command, with its `AUTH` and `SELECT`. If it
///   closed between `WATCH` or `MULTI` and `EXEC`, that command fails instead.
/// - Cancelling a command closes the connection, so an abandoned `BLPOP` takes no element.
/// - Clones share one connection, so a blocking command delays them all. Call
///   [`Cache::connection`](crate::Cache::connection) once for each worker.
/// - In a cluster it goes through a configured address, which serves all keys. While none responds,
///   it routes by slot, and the keys of a pipeline must share one.
#[derive(Clone)]
pub struct Connection(Arc<Session>);

/// Opens the connections of one cache.
pub(crate) struct Connector {
    nodes: Arc<Nodes>,
    /// The links of dropped connections, so that a call for each request costs no handshake.
    idle: Mutex<Vec<Arc<Link>>>,
}

struct Session {
    connector: Arc<Connector>,
    state: Mutex<State>,
    /// Held while connecting, so that only one clone connects.
    connecting: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    link: Option<Arc<Link>>,
    /// The latest `AUTH` and `SELECT`, by name, which is also the order to repeat them in.
    setup: BTreeMap<Vec<u8>, Cmd>,
    /// Between `WATCH` or `MULTI` and the end of the transaction.
    is_in_transaction: bool,
    /// A command has changed the connection's settings, so the link cannot be reused.
    is_customised: bool,
}

struct Link {
    transport: Transport,
    /// Owned by the push handler, which redis-rs drops when the socket closes. `None` for a cluster
    /// transport, which reconnects by itself.
    socket: Option<Weak<()>>,
}

impl Connector {
    pub(crate) fn new(nodes: Arc<Nodes>) -> Arc<Self> {
        Arc::new(Self { nodes, idle: Mutex::default() })
    }

    pub(crate) async fn open(self: &Arc<Self>) -> Result<Connection, Error> {
        let state = Mutex::new(State { link: Some(self.link().await?), ..State::default() });
        let (connector, connecting) = (Arc::clone(self), tokio::sync::Mutex::default());
        Ok(Connection(Arc::new(Session { connector, state, connecting })))
    }

    /// An idle link, or else a new one.
    async fn link(&self) -> Result<Arc<Link>, Error> {
        while let Some(link) = self.take_idle() {
            if link.is_open() {
                return Ok(link);
            }
        }
        let limit = self.nodes.timeout();
        let link = tokio::time::timeout(limit, self.connect()).await;
        Ok(Arc::new(link.map_err(|_| Error::Timeout(limit))??))
    }

    async fn connect(&self) -> RedisResult<Link> {
        let (nodes, owner) = (&self.nodes, Arc::new(()));
        let socket = Some(Arc::downgrade(&owner));
        let config = AsyncConnectionConfig::new().set_push_sender(move |_: PushInfo| {
            let _owned = &owner;
            Ok::<_, ()>(())
        });
        let contact = nodes.contact_any(config).await?;
        // A seed with an advertised address may be a cluster port.
        if nodes.needs_routing(&contact)
            || nodes.advertises(&contact) && nodes.are_reachable_now().await
        {
            return Ok(Link { transport: nodes.route(0).await?, socket: None });
        }
        Ok(Link { transport: Transport::Node(contact.connection), socket })
    }

    fn take_idle(&self) -> Option<Arc<Link>> {
        lock(&self.idle).pop()
    }
}

impl Link {
    fn is_open(&self) -> bool {
        self.socket.as_ref().is_none_or(|socket| socket.strong_count() > 0)
    }
}

impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async move {
            let mut redirects = 0;
            loop {
                let request = self.0.begin().await?;
                let result = request.link.transport.clone().req_packed_command(command).await;
                let is_moved = request.finish([command], result.as_ref().map(std::slice::from_ref));
                // A command that was redirected has not run.
                if !is_moved || redirects == REDIRECTS_MAX {
                    return result;
                }
                tokio::time::sleep(REDIRECT_WAIT * redirects).await;
                redirects += 1;
            }
        })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        Box::pin(async move {
            let request = self.0.begin().await?;
            let mut transport = request.link.transport.clone();
            let result = transport.req_packed_commands(pipeline, offset, count).await;
            let exec = pipeline.is_transaction().then(|| redis::cmd("EXEC"));
            request.finish(pipeline.cmd_iter().chain(&exec), result.as_deref());
            result
        })
    }

    fn get_db(&self) -> i64 {
        self.0.connector.nodes.database()
    }
}

impl Session {
    /// Starts a request, and reconnects first if necessary.
    async fn begin(&self) -> RedisResult<Request<'_>> {
        let _connecting = self.connecting.lock().await;
        let setup: Vec<Cmd> = {
            let mut state = lock(&self.state);
            if let Some(link) = state.link.clone().filter(|link| link.is_open()) {
                return Ok(Request { session: self, link, keeps_link: false });
            }
            if mem::take(&mut state.is_in_transaction) {
                let cause = "the connection closed during a transaction; start it again";
                return Err(io::Error::new(io::ErrorKind::ConnectionAborted, cause).into());
            }
            state.setup.values().cloned().collect()
        };
        let link = self.connector.link().await.map_err(|error| match error {
            Error::Cache(error) => error,
            error => io::Error::new(io::ErrorKind::TimedOut, error).into(),
        })?;
        for command in setup {
            command.exec_async(&mut link.transport.clone()).await?;
        }
        lock(&self.state).link = Some(Arc::clone(&link));
        Ok(Request { session: self, link, keeps_link: false })
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let state = mem::take(&mut *lock(&self.state));
        let mut idle = lock(&self.connector.idle);
        if !state.is_in_transaction && !state.is_customised && idle.len() < IDLE_MAX {
            idle.extend(state.link);
        }
    }
}

impl State {
    /// Records what a command has left on the connection.
    fn record(&mut self, command: &Cmd, has_succeeded: bool) {
        let Some(Arg::Simple(name)) = command.args_iter().next() else { return };
        let name = name.to_ascii_uppercase();
        match &name[..] {
            b"WATCH" | b"MULTI" => self.is_in_transaction = true,
            b"EXEC" | b"DISCARD" | b"UNWATCH" => self.is_in_transaction = false,
            b"AUTH" | b"SELECT" => {
                self.is_customised = true;
                if has_succeeded {
                    self.setup.insert(name, command.clone());
                }
            }
            b"CLIENT" | b"HELLO" | b"MONITOR" | b"QUIT" | b"READONLY" | b"RESET" | b"SUBSCRIBE"
            | b"PSUBSCRIBE" | b"SSUBSCRIBE" => self.is_customised = true,
            _ => {}
        }
    }
}

/// A request in flight. Dropping it before its reply closes the link.
struct Request<'a> {
    session: &'a Session,
    link: Arc<Link>,
    keeps_link: bool,
}

impl Request<'_> {
    /// Records the outcome. Returns whether a reply is `MOVED`.
    fn finish<'c>(
        mut self,
        commands: impl IntoIterator<Item = &'c Cmd>,
        replies: Result<&[Value], &RedisError>,
    ) -> bool {
        let error = match replies {
            Ok(replies) => replies.iter().find_map(|reply| match reply {
                Value::ServerError(error) => Some(RedisError::from(error.clone())),
                _ => None,
            }),
            Err(error) => Some(error.clone()),
        };
        let is_moved = error.as_ref().is_some_and(is_moved);
        let mut state = lock(&self.session.state);
        if error.as_ref().is_some_and(|error| !is_error_reply(error)) {
            // The caller sees this error, and so knows that its transaction has ended.
            state.is_in_transaction = false;
        } else if is_moved && matches!(self.link.transport, Transport::Node(_)) {
            self.session.connector.nodes.record_redirect();
        } else {
            commands.into_iter().for_each(|command| state.record(command, error.is_none()));
            self.keeps_link = true;
        }
        is_moved
    }
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        if !self.keeps_link {
            lock(&self.session.state).link.take_if(|link| Arc::ptr_eq(link, &self.link));
        }
    }
}
