//! The node as the HTTP thread sees it.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crossbeam_utils::CachePadded;
use velodrome_access::users::LatestUsers;
use velodrome_config::Config;
use velodrome_http::Backend;
use velodrome_metrics::gauges::Gauges;
use velodrome_monitoring::prometheus::Identity;
use velodrome_ring::NodeId;
use velodrome_ring::cluster::Cluster;
use velodrome_tls::Certificates;

use crate::mail::mailbox::Mailboxes;
use crate::mail::news::News;
use crate::shard::facts::Facts;

/// Gives the HTTP thread the node's shared state and a way to reach its shards.
pub(super) struct HttpBackend {
    facts: Arc<Facts>,
    mailboxes: Arc<Mailboxes>,
}

impl HttpBackend {
    pub(super) fn new(facts: Arc<Facts>, mailboxes: Arc<Mailboxes>) -> Self {
        Self { facts, mailboxes }
    }
}

impl Backend for HttpBackend {
    fn connect(&self, shard: u16, socket: OwnedFd) -> io::Result<()> {
        let sent = self.mailboxes.tell(shard, News::Client(socket));
        sent.map_err(|_| io::ErrorKind::ResourceBusy.into())
    }

    fn id(&self) -> NodeId {
        self.facts.node
    }

    fn identity(&self) -> Identity<'_> {
        let Facts { name, run_id, started_ms, resp_port, .. } = &*self.facts;
        let (driver, driver_fallback_reason) = self.facts.driver();
        Identity {
            name,
            run_id,
            started_ms: *started_ms,
            resp_port: *resp_port,
            driver,
            driver_fallback_reason,
        }
    }

    fn config(&self) -> Arc<Config> {
        self.facts.config()
    }

    fn users(&self) -> &LatestUsers {
        &self.facts.users
    }

    fn certificates(&self) -> &Arc<Certificates> {
        &self.facts.certificates
    }

    fn cluster(&self, config: &Config) -> Arc<Cluster> {
        self.facts.cluster(config)
    }

    fn is_member(&self) -> bool {
        self.facts.is_member()
    }

    fn is_loading(&self) -> bool {
        self.facts.is_loading()
    }

    fn is_ready(&self, config: &Config) -> bool {
        self.facts.is_ready(config)
    }

    fn is_aof_enabled(&self) -> bool {
        self.facts.log.as_ref().is_some_and(|aof| aof.is_on())
    }

    fn has_snapshots(&self) -> bool {
        self.facts.snapshots.is_some()
    }

    fn memory_bytes_max(&self) -> u64 {
        self.facts.memory_bytes_max.load(Ordering::Relaxed)
    }

    fn gauges(&self) -> &[CachePadded<Gauges>] {
        &self.facts.gauges
    }

    fn take_reports(&self) -> BTreeMap<NodeId, Vec<u8>> {
        self.facts.take_reports()
    }
}
