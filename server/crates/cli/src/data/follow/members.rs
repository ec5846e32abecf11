//! The nodes through which the follower can reach a target that is a cluster.

use std::thread;
use std::time::{Duration, Instant};

use velodrome_control::status::Status;

use crate::Failure;
use crate::connection::{Connection, NodeOptions, RequestError};
use crate::data::failover::{FAILOVER_MAX, RETRY_DELAY};

/// The follower gives up if the target keeps failing for this long.
const OUTAGE_MAX: Duration = Duration::from_secs(600);

pub(super) struct Members<'a> {
    node: &'a NodeOptions,
    /// `None` if the user may not ask.
    status: Option<Status>,
    /// The first and the last interruption of the latest outage.
    outage: Option<(Instant, Instant)>,
}

impl<'a> Members<'a> {
    /// Also returns the first connection.
    pub(super) fn connect(node: &'a NodeOptions) -> Result<(Self, Connection), Failure> {
        let (status, connection) = open(node)?;
        Ok((Self { node, status, outage: None }, connection))
    }

    /// Connects to any member after an interruption. Returns its `cause` if that is no cure.
    pub(super) fn reconnect(&mut self, cause: Failure) -> Result<Connection, Failure> {
        // A standalone node that has restarted may have lost earlier writes.
        let Some(known) = self.status.as_ref().filter(|it| it.nodes.len() > 1) else {
            return Err(cause);
        };
        let started = Instant::now();
        let first = match self.outage {
            Some((first, last)) if last.elapsed() < FAILOVER_MAX => first,
            _ => {
                eprintln!("The cluster is failing over. Writes that it misses are repeated.");
                started
            }
        };
        self.outage = Some((first, started));
        let others = known.nodes.iter().map(|it| self.node.at(&it.client_address));
        let nodes: Vec<_> = std::iter::once(self.node.clone()).chain(others).collect();
        let is_member = |status: &Status| status.id == known.id && status.leader.is_some();
        while started.elapsed() < FAILOVER_MAX && first.elapsed() < OUTAGE_MAX {
            thread::sleep(RETRY_DELAY);
            let mut opened = nodes.iter().filter_map(|node| open(node).ok());
            if let Some((status, connection)) =
                opened.find(|(status, _)| status.as_ref().is_some_and(is_member))
            {
                self.status = status;
                return Ok(connection);
            }
        }
        let text = "the cluster does not recover, so writes are missing. Empty it, and run this command again";
        Err(format!("{text}. The last error was: {}", cause.text).into())
    }
}

fn open(node: &NodeOptions) -> Result<(Option<Status>, Connection), Failure> {
    let mut connection = node.open()?;
    let mut call_if_permitted = |args: &[&str]| match connection.call(args) {
        Err(RequestError::Rejected(_)) => Ok(None),
        reply => reply.map(Some),
    };
    let status = call_if_permitted(&["CLUSTER", "STATUS"])?;
    // At `one`, a failover would lose acknowledged writes.
    call_if_permitted(&["CLIENT", "CONSISTENCY", "quorum"])?;
    Ok((status.map(|text| serde_json::from_str(&text)).transpose()?, connection))
}
