//! The nodes of a cache, and how to connect to them.
//!
//! A *seed* is a configured address. It serves all keys, by forwarding. The *advertised* addresses
//! come from `CLUSTER SLOTS`. They save the forwarding hop, but each serves only its own slots, and
//! behind NAT they may be unreachable.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster::ClusterClientBuilder;
use redis::cluster_async::ClusterConnection;
use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ConnectionInfo, ErrorKind, Pipeline,
    ProtocolVersion, RedisError, RedisFuture, RedisResult, Value, cmd,
};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::address;
use crate::builder::Settings;
use crate::error::Error;
use crate::lock;

/// Retry interval of the cluster client while no node serves a slot.
const CLUSTER_WAIT_MS: u64 = 50;

pub(crate) struct Nodes {
    seeds: Vec<Client>,
    /// Empty for a standalone node.
    advertised: Mutex<Vec<Client>>,
    /// A seed has replied with `MOVED`, so it does not forward.
    seed_redirects: AtomicBool,
    /// The latest probe found an advertised address unreachable.
    has_failed_probe: AtomicBool,
    /// Counts connection attempts, to try the nodes round-robin.
    connects: AtomicUsize,
    timeout: Duration,
    #[cfg(feature = "tls")]
    certificates: Option<redis::TlsCertificates>,
}

/// A connection to the first node that responded.
#[derive(Clone)]
pub(crate) struct Contact {
    pub(crate) connection: MultiplexedConnection,
    info: ConnectionInfo,
    is_seed: bool,
}

#[derive(Clone)]
pub(crate) enum Transport {
    /// A connection to one node, which serves all keys.
    Node(MultiplexedConnection),
    /// Connections to all nodes, routed by the slot map.
    Cluster(ClusterConnection),
}

impl Nodes {
    /// Several addresses are separated by commas.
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
            advertised: Mutex::default(),
            seed_redirects: AtomicBool::new(false),
            has_failed_probe: AtomicBool::new(false),
            connects: AtomicUsize::new(0),
            timeout: settings.timeout,
            #[cfg(feature = "tls")]
            certificates: settings.certificates.clone(),
        })
    }

    /// The timeout of one request, including connecting.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The database that the address selects.
    pub(crate) fn database(&self) -> i64 {
        self.seeds[0].get_connection_info().redis_settings().db()
    }

    pub(crate) fn is_cluster(&self) -> bool {
        !self.advertised().is_empty()
    }

    /// Connects to a seed.
    pub(crate) async fn contact_seed(&self, config: AsyncConnectionConfig) -> RedisResult<Contact> {
        self.contact(Vec::new(), config).await
    }

    /// Connects to a seed, or else to an advertised address.
    pub(crate) async fn contact_any(&self, config: AsyncConnectionConfig) -> RedisResult<Contact> {
        self.contact(self.advertised(), config).await
    }

    /// Tries the seeds and then `others`. The attempts overlap, because a host that drops packets
    /// would use up the whole timeout.
    async fn contact(
        &self,
        others: Vec<Client>,
        config: AsyncConnectionConfig,
    ) -> RedisResult<Contact> {
        let first = self.connects.fetch_add(1, Ordering::Relaxed);
        let mut candidates = Vec::new();
        for (mut clients, is_seed) in [(self.seeds.clone(), true), (others, false)] {
            let first = first % clients.len().max(1);
            clients.rotate_left(first);
            candidates.extend(clients.into_iter().map(|client| (client, is_seed)));
        }
        let head_start = self.timeout / (2 * (self.seeds.len() as u32 + 1));
        let (mut candidates, mut attempts) = (candidates.into_iter(), JoinSet::new());
        let mut first_error = None;
        loop {
            if let Some((client, is_seed)) = candidates.next() {
                let config = config.clone();
                attempts.spawn(async move {
                    let connection = connect(&client, config).await?;
                    let info = client.get_connection_info().clone();
                    Ok::<_, RedisError>(Contact { connection, info, is_seed })
                });
            }
            let ended = match candidates.len() {
                0 => Ok(attempts.join_next().await),
                _ => timeout(head_start, attempts.join_next()).await,
            };
            match ended {
                Ok(Some(Ok(Ok(mut contact)))) => {
                    self.discover(&mut contact).await;
                    return Ok(contact);
                }
                Ok(Some(Ok(Err(error)))) => _ = first_error.get_or_insert(error),
                Ok(None) => {
                    let stopped = || (ErrorKind::Client, "the runtime is shutting down").into();
                    return Err(first_error.unwrap_or_else(stopped));
                }
                Ok(Some(Err(_))) | Err(_) => {}
            }
        }
    }

    /// Updates the advertised addresses, if the node reports them.
    pub(crate) async fn discover(&self, contact: &mut Contact) {
        let Ok(slots) = cmd("CLUSTER").arg("SLOTS").query_async(&mut contact.connection).await
        else {
            return;
        };
        let open = |address| Client::open(with_address(&contact.info, address)).ok();
        let mut advertised: Vec<_> = addresses(&slots).into_iter().filter_map(open).collect();
        if contact.is_seed && advertised.len() < 2 {
            advertised.clear();
        }
        *lock(&self.advertised) = advertised;
    }

    /// Whether the contact serves only its own slots, so that requests must be routed.
    pub(crate) fn needs_routing(&self, contact: &Contact) -> bool {
        self.is_cluster() && (!contact.is_seed || self.seed_redirects.load(Ordering::Relaxed))
    }

    /// Records that a seed has replied with `MOVED`.
    pub(crate) fn record_redirect(&self) {
        self.seed_redirects.store(true, Ordering::Relaxed);
    }

    /// Whether the contact's address is one of the advertised ones.
    pub(crate) fn advertises(&self, contact: &Contact) -> bool {
        self.advertised().iter().any(|it| it.get_connection_info().addr() == contact.info.addr())
    }

    /// Like [`Self::are_reachable`], while a request waits: brief, and skipped after a failed probe.
    pub(crate) async fn are_reachable_now(&self) -> bool {
        !self.has_failed_probe.load(Ordering::Relaxed) && self.are_reachable(self.timeout / 4).await
    }

    /// Whether every advertised address accepts a connection within `limit`.
    pub(crate) async fn are_reachable(&self, limit: Duration) -> bool {
        let mut probes = JoinSet::new();
        for client in self.advertised() {
            probes.spawn(async move {
                let connected = timeout(limit, connect(&client, AsyncConnectionConfig::new()));
                matches!(connected.await, Ok(Ok(_)))
            });
        }
        let mut has_failed = false;
        while !has_failed && let Some(probe) = probes.join_next().await {
            has_failed = !matches!(probe, Ok(true));
        }
        self.has_failed_probe.store(has_failed, Ordering::Relaxed);
        !has_failed
    }

    /// Connects to the advertised addresses. The transport sends a command again up to `retries`
    /// times. Only one that retries has a timeout.
    pub(crate) async fn route(&self, retries: u32) -> RedisResult<Transport> {
        let infos = self.advertised().into_iter().map(|it| it.get_connection_info().clone());
        let cluster = ClusterClientBuilder::new(infos)
            .connection_timeout(self.timeout)
            .retries(retries)
            .retry_wait_formula(1, 1)
            .min_retry_wait(CLUSTER_WAIT_MS)
            .max_retry_wait(CLUSTER_WAIT_MS);
        let cluster = if retries > 0 { cluster.response_timeout(self.timeout) } else { cluster };
        #[cfg(feature = "tls")]
        let cluster = match &self.certificates {
            Some(certificates) => cluster.certs(certificates.clone()),
            None => cluster,
        };
        Ok(Transport::Cluster(cluster.build()?.get_async_connection().await?))
    }

    fn advertised(&self) -> Vec<Client> {
        lock(&self.advertised).clone()
    }
}

/// Opens a connection without timeouts. The caller applies one to its whole request.
async fn connect(
    client: &Client,
    config: AsyncConnectionConfig,
) -> RedisResult<MultiplexedConnection> {
    let config = config.set_connection_timeout(None).set_response_timeout(None);
    client.get_multiplexed_async_connection_with_config(&config).await
}

impl ConnectionLike for Transport {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        match self {
            Self::Node(node) => node.req_packed_command(command),
            Self::Cluster(cluster) => cluster.req_packed_command(command),
        }
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        match self {
            Self::Node(node) => node.req_packed_commands(pipeline, offset, count),
            Self::Cluster(cluster) => cluster.req_packed_commands(pipeline, offset, count),
        }
    }

    fn get_db(&self) -> i64 {
        match self {
            Self::Node(node) => node.get_db(),
            Self::Cluster(cluster) => cluster.get_db(),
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

/// The addresses in a reply to `CLUSTER SLOTS`. Replicas count, because a failover promotes one.
fn addresses(slots: &Value) -> BTreeSet<(String, u16)> {
    // A range is its first slot, its last slot, its primary and its replicas; a node is a host, a
    // port and more.
    let address = |node: &Value| {
        let [host, port, ..] = node.as_sequence()? else { return None };
        Some((redis::from_redis_value_ref(host).ok()?, redis::from_redis_value_ref(port).ok()?))
    };
    let ranges = slots.as_sequence().unwrap_or_default().iter().filter_map(Value::as_sequence);
    ranges.flat_map(|range| range.iter().skip(2)).filter_map(address).collect()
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
