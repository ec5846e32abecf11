//! The cluster that is backed up, through whichever of its nodes serves.

use std::cell::RefCell;

use serde::de::DeserializeOwned;
use velodrome_control::status::Status;

use crate::Failure;
use crate::connection::{Connection, NodeOptions, RequestError};
use crate::data::failover::is_transient;

pub(super) struct Cluster<'a> {
    given: &'a NodeOptions,
    /// From the last node that served.
    known: RefCell<Option<Status>>,
}

impl<'a> Cluster<'a> {
    pub(super) fn new(given: &'a NodeOptions) -> Self {
        Self { given, known: RefCell::default() }
    }

    /// Connects to the given node, or to another member if that one is down or isolated.
    pub(super) fn open(&self) -> Result<Connection, Failure> {
        let mut given = self.given.open();
        if let Some(status) = given.as_mut().ok().and_then(status_if_serving) {
            self.known.replace(Some(status));
            return given;
        }
        let Some((status, connection)) = self.open_other() else { return given };
        self.known.replace(Some(status));
        Ok(connection)
    }

    fn open_other(&self) -> Option<(Status, Connection)> {
        let known = self.known.borrow();
        let (known, given) = (known.as_ref()?, self.given.address().ok()?);
        let announced = known.nodes.iter().map(|it| it.client_address.clone());
        // A node announces only one port, which need not be the one for TLS.
        let encrypted = announced.clone().filter(|_| self.given.tls).filter_map(|address| {
            Some(format!("{}:{}", address.rsplit_once(':')?.0, given.rsplit_once(':')?.1))
        });
        encrypted.chain(announced).filter(|address| *address != given).find_map(|address| {
            let mut connection = self.given.at(&address).open().ok()?;
            // The address may belong to another cluster by now.
            let status = status_if_serving(&mut connection).filter(|it| it.id == known.id)?;
            Some((status, connection))
        })
    }
}

fn status_if_serving(connection: &mut Connection) -> Option<Status> {
    report::<Status>(connection, "STATUS").ok()?.filter(|status| status.leader.is_some())
}

/// The reply to a subcommand of CLUSTER. `None` if the user may not ask, or the release is too old.
pub(super) fn report<T: DeserializeOwned>(
    connection: &mut Connection,
    subcommand: &str,
) -> Result<Option<T>, RequestError> {
    match connection.call_json(&["CLUSTER", subcommand]) {
        Err(error @ RequestError::Rejected(_)) if !is_transient(&error) => Ok(None),
        reply => reply.map(Some),
    }
}
