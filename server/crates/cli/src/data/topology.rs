//! The primaries that have the keys of a source: one, or all those of a Redis Cluster.
//!
//! A key that migrates during an import can be missed on both of its primaries. So an import counts only if each
//! primary has, at the end, the slots and the epoch that it had at the start. The epoch shows a slot that has returned.

use std::ops::RangeInclusive;

use velodrome_protocol::resp::{Value, encode_command};

use super::cutover::Holdable;
use super::hold::{Server, Servers, is_held};
use super::replicas;
use super::server::{SLOTS_MOVED, Url, connect, locate, source_error};
use crate::connection::{Connection, TlsOptions, info_field, text_of};
use crate::{Failure, usage_error};

/// The name of the connection by which other imports see that a cluster is being followed.
const CLAIM_NAME: &str = "velodrome-import";

#[derive(Clone)]
pub(super) struct Topology {
    /// In the order of their slots. There is at least one.
    pub(super) primaries: Vec<Primary>,
    pub(super) tls: TlsOptions,
}

#[derive(Clone)]
pub(super) struct Primary {
    pub(super) url: Url,
    /// `None` outside a cluster.
    share: Option<Share>,
    /// The addresses of its replicas in a cluster.
    replicas: Vec<String>,
}

/// What a node of a cluster serves.
#[derive(Clone, Debug, PartialEq)]
struct Share {
    id: String,
    epoch: u64,
    slots: Vec<RangeInclusive<u16>>,
}

/// A line of CLUSTER NODES.
struct Member {
    share: Share,
    address: String,
    is_myself: bool,
    /// The ID of its primary, if it is a replica.
    primary: Option<String>,
    /// Only a node's own line shows this.
    is_migrating: bool,
}

impl Topology {
    pub(super) fn find(url: &Url, tls: &TlsOptions) -> Result<Self, Failure> {
        let mut connection = connect(url, tls)?;
        let info = connection.call(&["INFO", "cluster"]).map_err(source_error)?;
        if info_field(&info, "cluster_enabled") != Some("1") {
            let only = Primary { url: url.clone(), share: None, replicas: Vec::new() };
            return Ok(Self { primaries: vec![only], tls: tls.clone() });
        }
        let (members, mut primaries) = (members(&mut connection, url)?, Vec::new());
        for member in members.iter().filter(|it| it.primary.is_none() && !it.share.slots.is_empty())
        {
            // The given address works even where the announced one does not.
            let url = if member.is_myself { url.clone() } else { url.at(&member.address)? };
            let share = own_share(&url, tls)?
                .filter(|own| own.id == member.share.id && own.slots == member.share.slots)
                .ok_or(SLOTS_MOVED)?;
            let replicas = members.iter().filter(|it| it.primary.as_ref() == Some(&share.id));
            let replicas = replicas.map(|it| it.address.clone()).collect();
            primaries.push(Primary { url, share: Some(share), replicas });
        }
        if primaries.is_empty() {
            return Err("the source belongs to a cluster in which no node has slots".into());
        }
        primaries.sort_by_key(|it| it.share.as_ref().map(|it| *it.slots[0].start()));
        Ok(Self { primaries, tls: tls.clone() })
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.primaries[0].is_in_cluster()
    }

    /// A text that differs once a slot has moved. It is empty outside a cluster.
    pub(super) fn layout(&self) -> String {
        let shares = self.primaries.iter().filter_map(|it| it.share.as_ref());
        let lines = shares.map(|Share { id, epoch, slots }| format!("{id} {epoch} {slots:?}"));
        lines.collect::<Vec<_>>().join("; ")
    }

    /// Whether a slot has moved since the start, or is moving. Fails if a primary cannot be asked.
    pub(super) fn has_changed(&self) -> Result<bool, Failure> {
        for primary in self.primaries.iter().filter(|it| it.is_in_cluster()) {
            if own_share(&primary.url, &self.tls)? != primary.share {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn require_unchanged(&self) -> Result<(), Failure> {
        if self.has_changed()? { Err(SLOTS_MOVED.into()) } else { Ok(()) }
    }

    /// Fails if another import follows this cluster or has cut it over, as when a script runs one for each primary.
    /// Later imports fail as long as the returned connection is open.
    pub(super) fn claim(&self) -> Result<Option<Connection>, Failure> {
        if !self.is_cluster() {
            return Ok(None);
        }
        let mut connection = connect(&self.primaries[0].url, &self.tls)?;
        // In one transaction, so that exactly one of several imports finds no other.
        let mut requests = Vec::new();
        encode_command(&mut requests, &[b"MULTI"]);
        encode_command(&mut requests, &[b"CLIENT", b"LIST"]);
        encode_command(&mut requests, &[b"CLIENT", b"SETNAME", CLAIM_NAME.as_bytes()]);
        encode_command(&mut requests, &[b"EXEC"]);
        connection.send(&requests).map_err(source_error)?;
        (0..3).try_for_each(|_| connection.receive(|_| Some(()))).map_err(source_error)?;
        let clients = connection.receive(|it: &Value<'_>| text_of(it.items().first()?));
        if clients.map_err(source_error)?.contains(&format!(" name={CLAIM_NAME} ")) {
            return Err("another import is following this cluster, with all its primaries. This one has changed \
                        nothing"
                .into());
        }
        for primary in &self.primaries {
            // Without CONFIG, there has been no cutover.
            if is_held(&mut connect(&primary.url, &self.tls)?).unwrap_or(false) {
                return Err("this cluster refuses writes after a cutover, which has moved all its primaries. This \
                            import has changed nothing. To repeat the migration, run CONFIG SET \
                            min-replicas-to-write 0 on each of its nodes, and empty the target"
                    .into());
            }
        }
        Ok(Some(connection))
    }
}

impl Holdable for Topology {
    fn primaries(&self) -> Result<Vec<Server>, Failure> {
        // A hold must be undone where it was made, even if a Sentinel then names another server.
        let server = |it: &Primary| {
            Ok(replicas::server_at(locate(&it.url, &self.tls, source_error)?.url, &self.tls))
        };
        self.primaries.iter().map(server).collect()
    }

    fn servers(&self) -> Result<Servers, Failure> {
        let mut servers = Servers::default();
        for primary in &self.primaries {
            let mut located = locate(&primary.url, &self.tls, source_error)?;
            located.replicas.extend_from_slice(&primary.replicas);
            servers.primaries.push(replicas::server_at(located.url.clone(), &self.tls));
            replicas::find(located, &self.tls, &mut servers)?;
        }
        Ok(servers)
    }
}

impl Primary {
    pub(super) fn is_in_cluster(&self) -> bool {
        self.share.is_some()
    }

    /// A node of a cluster can also store keys of others' slots, during or after a migration. No client sees those.
    pub(super) fn serves(&self, key: &[u8]) -> bool {
        self.share.as_ref().is_none_or(|share| {
            let slot = velodrome_ring::slot(key);
            share.slots.iter().any(|range| range.contains(&slot))
        })
    }
}

/// What a node says that it serves. `None` if it is no primary, or a slot is migrating from or to it.
fn own_share(url: &Url, tls: &TlsOptions) -> Result<Option<Share>, Failure> {
    let own = members(&mut connect(url, tls)?, url)?.into_iter().find(|it| it.is_myself);
    Ok(own.filter(|it| it.primary.is_none() && !it.is_migrating).map(|it| it.share))
}

fn members(connection: &mut Connection, url: &Url) -> Result<Vec<Member>, Failure> {
    let text = connection.call(&["CLUSTER", "NODES"]).map_err(source_error)?;
    let members = text.lines().map(|line| Member::parse(line, url.is_encrypted));
    let members = members.collect::<Option<_>>();
    members.ok_or_else(|| usage_error("the source's reply to CLUSTER NODES is invalid"))
}

impl Member {
    /// Parses `ID IP:PORT@BUS[,HOST] FLAGS PRIMARY PING PONG EPOCH LINK SLOTS…`. Certificates usually name the host.
    fn parse(line: &str, prefers_host: bool) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [id, endpoint, flags, primary, _, _, epoch, _, ref slots @ ..] = words[..] else {
            return None;
        };
        let (ip, port) = endpoint.split('@').next()?.rsplit_once(':')?;
        let host = endpoint.split(',').nth(1).filter(|it| prefers_host && !it.is_empty());
        let (migrations, slots): (Vec<&str>, Vec<&str>) =
            slots.iter().partition(|it| it.starts_with('['));
        let range = |text: &str| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        let slots = slots.into_iter().map(range).collect::<Option<_>>()?;
        Some(Self {
            share: Share { id: id.into(), epoch: epoch.parse().ok()?, slots },
            address: format!("{}:{port}", host.unwrap_or(ip)),
            is_myself: flags.split(',').any(|it| it == "myself"),
            primary: (primary != "-").then(|| primary.into()),
            is_migrating: !migrations.is_empty(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_cluster_nodes_are_parsed() {
        let line =
            "a1 10.0.0.5:7000@17000,one.example myself,master - 0 0 7 connected 0-99 200 [5->-b2]";
        let own = Member::parse(line, false).unwrap();
        assert_eq!(own.share, Share { id: "a1".into(), epoch: 7, slots: vec![0..=99, 200..=200] });
        assert!(own.is_myself && own.is_migrating && own.primary.is_none());
        assert_eq!(own.address, "10.0.0.5:7000");
        assert_eq!(Member::parse(line, true).unwrap().address, "one.example:7000");
        let replica =
            Member::parse("b2 ::1:7001@17001, slave,fail a1 0 0 7 disconnected", true).unwrap();
        assert_eq!(
            (replica.address.as_str(), replica.primary.as_deref()),
            ("::1:7001", Some("a1"))
        );
        assert!(Member::parse("a1 10.0.0.5:7000 master - 0 0 7 connected x", false).is_none());
    }
}
