//! The connection pool: discovers nodes from a seed address, multiplexes all callers over a few
//! connections, and reconnects.
//!
//! This crate sends only idempotent commands, so a command is retried if its connection breaks.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster::ClusterClientBuilder;
use redis::cluster_async::ClusterConnection;
use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ConnectionInfo, ErrorKind, Pipeline,
    ProtocolVersion, PushInfo, RedisError, RedisFuture, RedisResult, Value, cmd,
};

use crate::address;
use crate::builder::Settings;
use crate::error::Error;
use crate::near::NearCache;

/// Consecutive failures that open the circuit breaker.
const FAILURES_MAX: u32 = 3;
/// How long the circuit breaker stays open before it lets one probe through.
const BREAKER_OPEN_DURATION: Duration = Duration::from_secs(1);
/// Retry interval of the cluster client while no node serves a slot.
const CLUSTER_WAIT_MS: u64 = 50;

pub(crate) struct Pool {
    /// The nodes from the configured addresses.
    seeds: Vec<Client>,
    /// The nodes discovered through `CLUSTER SLOTS`.
    discovered: Arc<Mutex<Vec<Client>>>,
    connections: Vec<PooledConnection>,
    /// Counts commands, to use the connections round-robin.
    commands: AtomicUsize,
    /// Counts connection attempts, to try the nodes round-robin.
    connects: AtomicUsize,
    timeout: Duration,
    #[cfg(feature = "tls")]
    certificates: Option<redis::TlsCertificates>,
    breaker: Mutex<CircuitBreaker>,
    /// Caches what is read through this pool, and must receive its invalidations.
    near: Option<Arc<NearCache>>,
}

/// A connection that is opened on demand.
#[derive(Default)]
struct PooledConnection {
    transport: Mutex<Option<Arc<Transport>>>,
    /// Held while connecting, so that only one caller connects.
    connecting: tokio::sync::Mutex<()>,
}

#[derive(Clone)]
enum Transport {
    /// A connection to one node, which serves all keys.
    Node(MultiplexedConnection),
    /// Connections to all nodes, routed by the slot table.
    Cluster(ClusterConnection),
}

impl Pool {
    /// A pool that connects when it is first used. Several addresses are separated by commas.
    pub(crate) fn new(addresses: &str, settings: &Settings) -> Result<Self, Error> {
        let infos = address::parse(addresses)?;
        #[cfg(feature = "tls")]
        if infos.iter().any(|info| matches!(info.addr(), ConnectionAddr::TcpTls { .. })) {
            choose_provider()?;
        }
        let client = |info: ConnectionInfo| {
            // RESP3 is needed for push messages: disconnections and invalidations.
            let redis = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
            let info = info.set_redis_settings(redis);
            #[cfg(feature = "tls")]
            if let Some(certificates) = &settings.certificates {
                return Client::build_with_tls(info, certificates.clone());
            }
            Client::open(info)
        };
        Ok(Self {
            seeds: infos.into_iter().map(client).collect::<RedisResult<_>>()?,
            discovered: Arc::default(),
            connections: (0..settings.connections.max(1))
                .map(|_| PooledConnection::default())
                .collect(),
            commands: AtomicUsize::new(0),
            connects: AtomicUsize::new(0),
            timeout: settings.timeout,
            #[cfg(feature = "tls")]
            certificates: settings.certificates.clone(),
            breaker: Mutex::default(),
            near: None,
        })
    }

    /// A single-connection pool to the same cache, for the near cache's tracked reads.
    pub(crate) fn for_near_cache(&self, near: Arc<NearCache>) -> Self {
        Self {
            seeds: self.seeds.clone(),
            discovered: Arc::clone(&self.discovered),
            connections: vec![PooledConnection::default()],
            commands: AtomicUsize::new(0),
            connects: AtomicUsize::new(0),
            timeout: self.timeout,
            #[cfg(feature = "tls")]
            certificates: self.certificates.clone(),
            breaker: Mutex::default(),
            near: Some(near),
        }
    }

    /// Runs an idempotent command on the next connection, under the timeout and circuit breaker.
    pub(crate) async fn run(&self, command: &Cmd) -> Result<Value, Error> {
        let breaker = || self.breaker.lock().unwrap_or_else(PoisonError::into_inner);
        if !breaker().allows(Instant::now()) {
            return Err(Error::Resting);
        }
        let pooled = &self.connections
            [self.commands.fetch_add(1, Ordering::Relaxed) % self.connections.len()];
        let sent = tokio::time::timeout(self.timeout, self.send(pooled, command)).await;
        let result = match sent {
            Ok(result) => result.map_err(Error::Cache),
            Err(_) => Err(Error::Timeout(self.timeout)),
        };
        let has_reply = match &result {
            Ok(_) => true,
            Err(Error::Cache(error)) => is_error_reply(error),
            Err(_) => false,
        };
        if breaker().record(has_reply, Instant::now()) {
            if let Err(error) = &result {
                tracing::warn!(%error, "the cache is not responding; circuit breaker opened");
            }
            // The connections may be half-open.
            self.connections.iter().for_each(|pooled| self.disconnect(pooled, None));
        }
        result
    }

    /// A connection for arbitrary commands, shared with this client's own requests.
    pub(crate) async fn connection(&self) -> Result<Connection, Error> {
        let transport =
            tokio::time::timeout(self.timeout, self.transport(&self.connections[0])).await;
        let transport = transport.map_err(|_| Error::Timeout(self.timeout))??;
        Ok(Connection(Transport::clone(&transport)))
    }

    /// Sends a command. On a single-node connection, reconnects and retries once after a connection
    /// failure or a cluster error such as `MOVED`.
    async fn send(&self, pooled: &PooledConnection, command: &Cmd) -> RedisResult<Value> {
        let transport = self.transport(pooled).await?;
        match (&*transport, transport.send(command).await) {
            // Cluster connections reconnect by themselves. A standalone node may have joined a
            // cluster and now redirect.
            (Transport::Node(_), Err(error))
                if !is_error_reply(&error) || error.is_cluster_error() =>
            {
                self.disconnect(pooled, Some(&transport));
                self.transport(pooled).await?.send(command).await
            }
            (_, result) => result,
        }
    }

    /// Returns the pooled connection's transport, connecting first if necessary.
    async fn transport(&self, pooled: &PooledConnection) -> RedisResult<Arc<Transport>> {
        let existing = || pooled.transport.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(transport) = existing() {
            return Ok(transport);
        }
        let _connecting = pooled.connecting.lock().await;
        if let Some(transport) = existing() {
            return Ok(transport);
        }
        let transport = Arc::new(self.connect().await?);
        *pooled.transport.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(Arc::clone(&transport));
        Ok(transport)
    }

    /// Drops the connection, unless it has been replaced already.
    fn disconnect(&self, pooled: &PooledConnection, broken: Option<&Arc<Transport>>) {
        let mut transport = pooled.transport.lock().unwrap_or_else(PoisonError::into_inner);
        if broken
            .is_none_or(|it| transport.as_ref().is_some_and(|transport| Arc::ptr_eq(transport, it)))
        {
            *transport = None;
        }
        drop(transport);
        // Invalidations no longer arrive, so drop everything. Later reads use a new connection.
        if let Some(near) = &self.near {
            near.clear();
        }
    }

    /// Connects through the first seed or discovered node that is reachable.
    async fn connect(&self) -> RedisResult<Transport> {
        let mut nodes = self.seeds.clone();
        if self.near.is_none() {
            let discovered = self.discovered.lock().unwrap_or_else(PoisonError::into_inner);
            nodes.extend(discovered.iter().cloned());
        }
        // Start with a different node each time, because a dead one can use up the whole timeout.
        let first = self.connects.fetch_add(1, Ordering::Relaxed) % nodes.len();
        nodes.rotate_left(first);
        let mut result = Err(RedisError::from((ErrorKind::Client, "no address")));
        for node in &nodes {
            result = self.connect_to(node).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Connects to a node and discovers the others with `CLUSTER SLOTS`. Returns a cluster
    /// connection if there are several, except for the near cache, which tracks keys on one node.
    async fn connect_to(&self, client: &Client) -> RedisResult<Transport> {
        // `run` applies one timeout to the whole request.
        let mut config =
            AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        if let Some(near) = &self.near {
            let near = Arc::clone(near);
            config = config.set_push_sender(move |push: PushInfo| {
                near.handle_push(&push);
                Ok::<_, ()>(())
            });
        }
        let mut node = client.get_multiplexed_async_connection_with_config(&config).await?;
        let slots = cmd("CLUSTER").arg("SLOTS").query_async(&mut node).await;
        let info = client.get_connection_info();
        let addresses = slots.map_or(BTreeSet::new(), |slots| addresses(&slots));
        let infos: Vec<_> =
            addresses.into_iter().map(|address| with_address(info, address)).collect();
        let discovered = infos.iter().cloned().map(Client::open).collect::<RedisResult<_>>()?;
        *self.discovered.lock().unwrap_or_else(PoisonError::into_inner) = discovered;
        if self.near.is_some() {
            // Any node serves all keys on the configured port and sends invalidations for all of
            // them.
            cmd("CLIENT").arg("TRACKING").arg("ON").exec_async(&mut node).await?;
            return Ok(Transport::Node(node));
        }
        if infos.len() < 2 {
            return Ok(Transport::Node(node));
        }
        let cluster = ClusterClientBuilder::new(infos)
            .connection_timeout(self.timeout)
            .response_timeout(self.timeout)
            // `run` bounds retries by time, not by count.
            .retries(u32::MAX)
            .retry_wait_formula(1, 1)
            .min_retry_wait(CLUSTER_WAIT_MS)
            .max_retry_wait(CLUSTER_WAIT_MS);
        #[cfg(feature = "tls")]
        let cluster = match &self.certificates {
            Some(certificates) => cluster.certs(certificates.clone()),
            None => cluster,
        };
        Ok(Transport::Cluster(cluster.build()?.get_async_connection().await?))
    }
}

impl Transport {
    async fn send(&self, command: &Cmd) -> RedisResult<Value> {
        match self {
            Self::Node(node) => command.query_async(&mut node.clone()).await,
            Self::Cluster(cluster) => command.query_async(&mut cluster.clone()).await,
        }
    }
}

/// A connection of redis-rs, for what [`Cache`](crate::Cache) does not do: lists, sets, scripts and so on.
#[derive(Clone)]
pub struct Connection(Transport);

impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        match &mut self.0 {
            Transport::Node(node) => node.req_packed_command(command),
            Transport::Cluster(cluster) => cluster.req_packed_command(command),
        }
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        match &mut self.0 {
            Transport::Node(node) => node.req_packed_commands(pipeline, offset, count),
            Transport::Cluster(cluster) => cluster.req_packed_commands(pipeline, offset, count),
        }
    }

    fn get_db(&self) -> i64 {
        match &self.0 {
            Transport::Node(node) => node.get_db(),
            Transport::Cluster(cluster) => cluster.get_db(),
        }
    }
}

/// Installs a default crypto provider, because rustls panics if several are compiled in and none is
/// chosen.
#[cfg(feature = "tls")]
fn choose_provider() -> Result<(), Error> {
    if rustls::crypto::CryptoProvider::get_default().is_some() {
        return Ok(());
    }
    #[cfg(feature = "ring")]
    {
        // This fails only if another thread has just installed one.
        #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        Ok(())
    }
    #[cfg(not(feature = "ring"))]
    Err(Error::Setup(
        "TLS needs a rustls crypto provider: enable the feature `ring`, or install another one with \
         `rustls::crypto::CryptoProvider::install_default` first"
            .into(),
    ))
}

/// Whether the error is an error reply from the server, as opposed to a connection failure.
fn is_error_reply(error: &RedisError) -> bool {
    matches!(error.kind(), ErrorKind::Server(_) | ErrorKind::Extension)
}

/// The addresses in a reply to `CLUSTER SLOTS`.
fn addresses(slots: &Value) -> BTreeSet<(String, u16)> {
    // A range is its first slot, its last slot and a node; a node is a host, a port and more.
    let Value::Array(ranges) = slots else { return BTreeSet::new() };
    let address = |range: &Value| match range {
        Value::Array(range) => match range.get(2)? {
            Value::Array(node) => {
                let host = redis::from_redis_value_ref(node.first()?).ok()?;
                Some((host, redis::from_redis_value_ref(node.get(1)?).ok()?))
            }
            _ => None,
        },
        _ => None,
    };
    ranges.iter().filter_map(address).collect()
}

/// The same connection settings with another node's address.
fn with_address(info: &ConnectionInfo, (host, port): (String, u16)) -> ConnectionInfo {
    let addr = match info.addr().clone() {
        ConnectionAddr::TcpTls { insecure, tls_params, .. } => {
            ConnectionAddr::TcpTls { host, port, insecure, tls_params }
        }
        _ => ConnectionAddr::Tcp(host, port),
    };
    info.clone().set_addr(addr)
}

/// A circuit breaker, so that an unavailable cache does not add a timeout to every call.
#[derive(Default)]
struct CircuitBreaker {
    /// Consecutive commands without a reply.
    failures: u32,
    retry_at: Option<Instant>,
}

impl CircuitBreaker {
    /// Whether a command may be sent: the circuit breaker is closed, or a probe is due.
    fn allows(&mut self, now: Instant) -> bool {
        if self.retry_at.is_some_and(|retry_at| now < retry_at) {
            return false;
        }
        if self.failures >= FAILURES_MAX {
            // Half-open: this command is the probe, and the others keep failing fast.
            self.retry_at = Some(now + BREAKER_OPEN_DURATION);
        }
        true
    }

    /// Records a command's outcome. Returns whether this opened the breaker.
    fn record(&mut self, has_reply: bool, now: Instant) -> bool {
        if has_reply {
            *self = Self::default();
            return false;
        }
        self.failures = self.failures.saturating_add(1);
        if self.failures >= FAILURES_MAX {
            self.retry_at = Some(now + BREAKER_OPEN_DURATION);
        }
        self.failures == FAILURES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn breaker_opens_after_consecutive_failures_and_closes_on_success() {
        let mut breaker = CircuitBreaker::default();
        let start = Instant::now();
        assert!(!breaker.record(false, start) && !breaker.record(false, start));
        assert!(breaker.allows(start));
        assert!(breaker.record(false, start), "opens");
        assert!(!breaker.allows(start));
        assert!(breaker.allows(start + BREAKER_OPEN_DURATION), "one probe passes");
        assert!(!breaker.allows(start + BREAKER_OPEN_DURATION), "but only one");
        assert!(!breaker.record(false, start + BREAKER_OPEN_DURATION), "already open");
        assert!(!breaker.allows(start + BREAKER_OPEN_DURATION));
        breaker.record(true, start + BREAKER_OPEN_DURATION);
        assert!(breaker.allows(start + BREAKER_OPEN_DURATION), "the cache is back");
    }
}
