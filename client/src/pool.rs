//! The connection pool: multiplexes the client's own commands over a few connections, and
//! reconnects.
//!
//! These commands are idempotent, so one is retried if its connection breaks.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use redis::{AsyncConnectionConfig, Cmd, PushInfo, RedisResult, Value, cmd};

use crate::error::{Error, is_error_reply, is_moved};
use crate::lock;
use crate::near::NearCache;
use crate::nodes::{Contact, Nodes, Transport};

/// Consecutive failures that open the circuit breaker.
const FAILURES_MAX: u32 = 3;
/// How long the circuit breaker stays open before it lets one probe through.
const BREAKER_OPEN_DURATION: Duration = Duration::from_secs(1);
/// How often a connection through a seed checks whether it can reach all nodes directly.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// `Pool::run` bounds retries by time, not by count.
const RETRIES: u32 = u32::MAX;

pub(crate) struct Pool {
    nodes: Arc<Nodes>,
    route: Route,
    connections: Vec<Arc<PooledConnection>>,
    /// Counts commands, to use the connections round-robin.
    commands: AtomicUsize,
    breaker: Mutex<CircuitBreaker>,
}

pub(crate) enum Route {
    /// To each key's primary, and through a seed until all of them have proved reachable.
    Primaries,
    /// Through a seed. A near cache stores what is read, and must receive its invalidations.
    Seed(Option<Arc<NearCache>>),
}

/// A connection that is opened on demand.
#[derive(Default)]
struct PooledConnection {
    transport: Mutex<Option<Arc<Transport>>>,
    /// Held while connecting, so that only one caller connects.
    connecting: tokio::sync::Mutex<()>,
}

impl Pool {
    pub(crate) fn new(nodes: Arc<Nodes>, route: Route, connections: usize) -> Self {
        let connections = (0..connections).map(|_| Arc::default()).collect();
        Self { nodes, route, connections, commands: AtomicUsize::new(0), breaker: Mutex::default() }
    }

    /// Runs an idempotent command on the next connection, under the timeout and circuit breaker.
    pub(crate) async fn run(&self, command: &Cmd) -> Result<Value, Error> {
        let breaker = || lock(&self.breaker);
        if !breaker().allows(Instant::now()) {
            return Err(Error::Resting);
        }
        let pooled = &self.connections
            [self.commands.fetch_add(1, Ordering::Relaxed) % self.connections.len()];
        let (used, limit) = (pooled.current(), self.nodes.timeout());
        let result = match tokio::time::timeout(limit, self.send(pooled, command)).await {
            Ok(result) => result.map_err(Error::Cache),
            Err(_) => Err(Error::Timeout(limit)),
        };
        let has_reply = result.as_ref().err().is_none_or(Error::is_reply);
        if !has_reply && let Some(used) = used {
            // It may be half-open, or route to a node that only a seed can reach.
            self.disconnect(pooled, Some(&used));
        }
        if breaker().record(has_reply, Instant::now()) {
            if let Err(error) = &result {
                tracing::warn!(%error, "the cache is not responding; circuit breaker opened");
            }
            // The other connections may be half-open too.
            self.connections.iter().for_each(|pooled| self.disconnect(pooled, None));
        }
        result
    }

    /// Sends a command. On a single-node connection, reconnects and retries once after a connection
    /// failure or a cluster error such as `MOVED`.
    async fn send(&self, pooled: &Arc<PooledConnection>, command: &Cmd) -> RedisResult<Value> {
        let transport = self.transport(pooled).await?;
        match (&*transport, command.query_async(&mut Transport::clone(&transport)).await) {
            // Cluster connections reconnect by themselves.
            (Transport::Node(_), Err(error))
                if !is_error_reply(&error) || error.is_cluster_error() =>
            {
                if is_moved(&error) {
                    self.nodes.record_redirect();
                }
                self.disconnect(pooled, Some(&transport));
                let transport = self.transport(pooled).await?;
                command.query_async(&mut Transport::clone(&transport)).await
            }
            (_, result) => result,
        }
    }

    /// Returns the pooled connection's transport, connecting first if necessary.
    async fn transport(&self, pooled: &Arc<PooledConnection>) -> RedisResult<Arc<Transport>> {
        if let Some(transport) = pooled.current() {
            return Ok(transport);
        }
        let _connecting = pooled.connecting.lock().await;
        if let Some(transport) = pooled.current() {
            return Ok(transport);
        }
        let near = match &self.route {
            Route::Primaries => return self.connect_routed(pooled).await,
            Route::Seed(near) => near,
        };
        let mut config = AsyncConnectionConfig::new();
        if let Some(near) = near.clone() {
            config = config.set_push_sender(move |push: PushInfo| {
                near.handle_push(&push);
                Ok::<_, ()>(())
            });
        }
        let mut seed = self.nodes.contact_seed(config).await?.connection;
        if near.is_some() {
            // A seed sends invalidations for the keys of all nodes.
            cmd("CLIENT").arg("TRACKING").arg("ON").exec_async(&mut seed).await?;
        }
        Ok(pooled.install(Transport::Node(seed)))
    }

    async fn connect_routed(&self, pooled: &Arc<PooledConnection>) -> RedisResult<Arc<Transport>> {
        let contact = self.nodes.contact_any(AsyncConnectionConfig::new()).await?;
        if self.nodes.needs_routing(&contact)
            || self.nodes.is_cluster() && self.nodes.are_reachable_now().await
        {
            return Ok(pooled.install(self.nodes.route(RETRIES).await?));
        }
        let seed = pooled.install(Transport::Node(contact.connection.clone()));
        if self.nodes.is_cluster() {
            let (nodes, pooled) = (Arc::clone(&self.nodes), Arc::downgrade(pooled));
            tokio::spawn(bypass_seed(nodes, contact, pooled, Arc::downgrade(&seed)));
        }
        Ok(seed)
    }

    /// Drops the connection, unless `broken` has been replaced already.
    fn disconnect(&self, pooled: &PooledConnection, broken: Option<&Arc<Transport>>) {
        let dropped = lock(&pooled.transport)
            .take_if(|it| broken.is_none_or(|broken| Arc::ptr_eq(it, broken)));
        // Invalidations no longer arrive, so drop everything. Later reads use a new connection.
        if let (Some(_), Route::Seed(Some(near))) = (dropped, &self.route) {
            near.clear();
        }
    }
}

impl PooledConnection {
    fn current(&self) -> Option<Arc<Transport>> {
        lock(&self.transport).clone()
    }

    fn install(&self, transport: Transport) -> Arc<Transport> {
        Arc::clone(lock(&self.transport).insert(Arc::new(transport)))
    }
}

/// Replaces the transport `seed` with one to all primaries, once they are reachable.
async fn bypass_seed(
    nodes: Arc<Nodes>,
    mut contact: Contact,
    pooled: Weak<PooledConnection>,
    seed: Weak<Transport>,
) {
    while seed.strong_count() > 0 && nodes.is_cluster() {
        if nodes.are_reachable(nodes.timeout()).await
            && let Ok(cluster) = nodes.route(RETRIES).await
        {
            if let Some(pooled) = pooled.upgrade()
                && let Some(current) = &mut *lock(&pooled.transport)
                && Arc::as_ptr(current) == seed.as_ptr()
            {
                *current = Arc::new(cluster);
            }
            return;
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
        let _ = tokio::time::timeout(nodes.timeout(), nodes.discover(&mut contact)).await;
    }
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
