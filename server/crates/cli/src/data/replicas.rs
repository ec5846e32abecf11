//! Finds the replicas of a Redis or Valkey, each of which a failover can promote.

use std::collections::{BTreeSet, VecDeque};

use velodrome_monitoring::names::printable;

use super::hold::{Server, Servers};
use super::server::{Located, Url, connect, source_error};
use crate::Failure;
use crate::connection::{TlsOptions, info_field};

/// Further replicas of one primary count as unreachable.
const REPLICAS_MAX: usize = 256;

/// Adds the replicas of `primary`, and theirs, to `servers`.
pub(super) fn find(
    primary: Located,
    tls: &TlsOptions,
    servers: &mut Servers,
) -> Result<(), Failure> {
    let Located { url, mut connection, replicas } = primary;
    let info = connection.call(&["INFO", "replication"]).map_err(source_error)?;
    let mut candidates: VecDeque<_> = replicas.into_iter().chain(connected(&info)).collect();
    let mut seen = BTreeSet::new();
    while let Some(address) = candidates.pop_front() {
        if !seen.insert(address.clone()) {
            continue;
        }
        let inspect = || {
            let url = url.at(&address).ok()?;
            let own_info = connect(&url, tls).ok()?.call(&["INFO", "replication"]).ok()?;
            // Behind a tunnel or NAT, the address may lead to an unrelated server.
            let is_replica = info_field(&own_info, "role") == Some("slave")
                && info_field(&own_info, "master_replid") == info_field(&info, "master_replid");
            is_replica.then_some((url, own_info))
        };
        match (seen.len() <= REPLICAS_MAX).then(inspect).flatten() {
            Some((url, own_info)) => {
                candidates.extend(connected(&own_info));
                servers.replicas.push(server_at(url, tls));
            }
            None => servers.unreachable.push(printable(address.as_bytes())),
        }
    }
    Ok(())
}

pub(super) fn server_at(url: Url, tls: &TlsOptions) -> Server {
    let tls = tls.clone();
    Server::new(url.endpoint(), move || connect(&url, &tls))
}

/// The addresses in lines of INFO such as `slave0:ip=10.0.0.6,port=6379,state=online`.
fn connected(info: &str) -> impl Iterator<Item = String> {
    info.lines().filter_map(|line| {
        let (_, fields) = line.strip_prefix("slave")?.split_once(":ip=")?;
        let (ip, rest) = fields.split_once(",port=")?;
        // An importer has no port.
        let port = rest.split(',').next().filter(|it| *it != "0")?;
        Some(format!("{ip}:{port}"))
    })
}
