//! Which settings belong to the cluster state, and which should be the same on all nodes.
//!
//! A value in the cluster state overrides each node's flags, environment and file, here just *flags*.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use velodrome_ring::cluster::Cluster;
use velodrome_ring::flags::NodeFlags;
use velodrome_ring::settings::{
    COLOCATE_DATABASES, KEEP_DATABASES, Settings, UNCLEAN_FAILOVER, Values,
};

use super::setting::Setting;
use super::{Config, redis_names, settings};

/// When a setting's value is part of the cluster state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// From a CONFIG SET on the ordinary port until CLUSTER UNSET. The cluster port changes one node.
    OnceSet,
    /// Nodes must never differ. CONFIG SET changes all of them on any port. Until then, and after
    /// CLUSTER UNSET, the cluster's value follows the members' flags (`velodrome_ring::flags`).
    Always,
}

/// A flag that has no effect, because the cluster has another value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverriddenFlag {
    /// The setting.
    pub name: String,
    /// The value in the flag.
    pub flag: String,
    /// The names of the nodes that have this flag.
    pub nodes: Vec<String>,
    /// The cluster's value.
    pub value: String,
    /// The cluster's value follows the flags, but the nodes do not all agree.
    pub awaits_agreement: bool,
}

impl fmt::Display for OverriddenFlag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, flag, nodes, value, awaits_agreement } = self;
        write!(f, "--{name} '{flag}' on {} has no effect", nodes.join(", "))?;
        match awaits_agreement {
            true => write!(f, " until all nodes are up and agree: the cluster has '{value}'."),
            false => write!(f, ": the cluster's '{value}' overrides it."),
        }
    }
}

/// The settings that govern the keyspace. CONFIG SET must be able to change each.
const CLUSTER_WIDE: &[(&str, Sharing)] = &[
    ("eviction", Sharing::OnceSet),
    ("notify-keyspace-events", Sharing::OnceSet),
    ("default-ttl", Sharing::OnceSet),
    ("value-len-max", Sharing::OnceSet),
    ("stream-node-max-entries", Sharing::OnceSet),
    ("search-timeout", Sharing::OnceSet),
    ("tracking-table-max-keys", Sharing::OnceSet),
    ("min-replicas-to-write", Sharing::OnceSet),
    ("acl-pubsub-default", Sharing::OnceSet),
    (COLOCATE_DATABASES, Sharing::Always),
    (KEEP_DATABASES, Sharing::Always),
    ("keep-memory-max", Sharing::Always),
    ("reserve-databases", Sharing::Always),
    (UNCLEAN_FAILOVER, Sharing::Always),
];

/// The settings that need a restart, and by which clients would notice which node they use.
const COMPARED_IMMUTABLE: [&str; 7] = [
    "databases",
    "memcached-database",
    "consistency",
    "read-preference",
    "on-uncertain",
    "sentinel-master",
    "cluster-mode",
];

/// How a setting is shared; `None` if each node has its own.
pub fn sharing(setting: &str) -> Option<Sharing> {
    CLUSTER_WIDE.iter().find(|(name, _)| *name == setting).map(|(_, sharing)| *sharing)
}

/// The setting that a CONFIG SET parameter changes on all nodes, if it does so on this kind of port.
pub fn setting_of(parameter: &[u8], is_ordinary_port: bool) -> Option<&'static Setting> {
    let name = redis_names::mutable_setting(str::from_utf8(parameter).ok()?)?;
    (sharing(name)? == Sharing::Always || is_ordinary_port).then(|| settings::named(name))
}

/// The cluster-wide settings of a node that starts with `config`.
pub fn flags(config: &Config) -> NodeFlags {
    let default = Config::default();
    let is_given = |it: &Setting| (it.show)(config) != (it.show)(&default);
    NodeFlags {
        shared: values(config, |it| sharing(it.name) == Some(Sharing::Always)),
        own: values(config, |it| sharing(it.name) == Some(Sharing::OnceSet) && is_given(it)),
    }
}

/// The cluster's values: those from CONFIG SET or of unknown origin, and those that follow the flags.
pub fn by_origin(cluster: &Cluster) -> (Values, Values) {
    let values = cluster.settings.as_ref().map(Settings::values).unwrap_or_default();
    let is_followed = |name: &str| cluster.flags.as_ref().is_some_and(|it| it.is_followed(name));
    values.into_iter().partition(|(name, _)| !is_followed(name))
}

/// The members' flags that differ from the cluster's values. A default counts only where the value
/// follows the flags, because it then keeps the others from agreeing.
pub fn overridden(cluster: &Cluster) -> Vec<OverriddenFlag> {
    let (Some(all), Some(settings)) = (&cluster.flags, &cluster.settings) else {
        return Vec::new();
    };
    let mut nodes = BTreeMap::<_, Vec<String>>::new();
    for info in cluster.nodes.values().map(|state| &state.info) {
        let flags = all.of(info.member).into_iter().flat_map(|it| it.shared.iter().chain(&it.own));
        for (name, flag) in flags {
            if let Some(value) = settings.get(name).filter(|value| value != flag) {
                nodes.entry((name, flag, value)).or_default().push(info.name.clone());
            }
        }
    }
    let defaults = flags(&Config::default()).shared;
    nodes.retain(|(name, flag, _), _| all.is_followed(name) || defaults.get(*name) != Some(flag));
    let describe = |((name, flag, value), mut nodes): ((&String, &String, &str), Vec<String>)| {
        nodes.sort();
        let (flag, value, awaits_agreement) = (flag.clone(), value.into(), all.is_followed(name));
        OverriddenFlag { name: name.clone(), flag, nodes, value, awaits_agreement }
    };
    nodes.into_iter().map(describe).collect()
}

/// The values to compare between nodes. Secrets are left out, and so are addresses, paths and CPUs.
pub fn compared(config: &Config) -> Values {
    values(config, |Setting { name, kind, .. }| {
        let is_mutable = redis_names::mutable_name(name).is_some();
        COMPARED_IMMUTABLE.contains(name)
            || is_mutable && !kind.is_secret() && !name.ends_with("-file") && *name != "bind"
    })
}

fn values(config: &Config, is_wanted: impl Fn(&Setting) -> bool) -> Values {
    let wanted = settings::all().map(|(_, setting)| setting).filter(|setting| is_wanted(setting));
    wanted.map(|setting| (setting.name.to_owned(), (setting.show)(config))).collect()
}

#[cfg(test)]
mod tests {
    use velodrome_ring::NodeId;
    use velodrome_ring::cluster::{Change, NodeInfo};
    use velodrome_ring::replication::Member;
    use velodrome_ring::settings::SettingsEdit;

    use super::*;

    #[test]
    fn cluster_wide_settings_are_found_under_all_their_names() {
        for (setting, sharing) in CLUSTER_WIDE {
            let redis_name = redis_names::mutable_name(setting).expect("CONFIG SET can change it");
            for name in [*setting, redis_name, &redis_name.to_uppercase()] {
                let found =
                    |is_ordinary| setting_of(name.as_bytes(), is_ordinary).map(|it| it.name);
                assert_eq!(found(true), Some(*setting));
                assert_eq!(found(false).is_some(), *sharing == Sharing::Always, "{name}");
            }
        }
        for name in [&b"maxmemory"[..], b"appendonly", b"tls-cert-file", b"replicas", b"\xff"] {
            assert!(setting_of(name, true).is_none());
        }
    }

    #[test]
    fn nodes_are_compared_without_secrets_and_addresses() {
        let values = compared(&Config::default());
        let wanted = CLUSTER_WIDE.iter().map(|(name, _)| *name).chain(COMPARED_IMMUTABLE);
        for name in wanted.chain(["max-memory", "appendfsync"]) {
            assert!(values.contains_key(name), "{name}");
        }
        for name in ["requirepass", "cluster-secret", "bind", "resp-port", "tls-key-file", "shards"]
        {
            assert!(!values.contains_key(name), "{name}");
        }
    }

    #[test]
    fn overridden_flags_are_named_with_their_nodes() {
        let member = |node| Member { node: NodeId(node), incarnation: 1 };
        let info = |node| NodeInfo {
            name: format!("n{node}"),
            member: member(node),
            cores: 1,
            ..NodeInfo::default()
        };
        let mut cluster = Cluster::alone(info(1));
        cluster.apply(Change::Join(info(2)));
        for (node, eviction, limit) in [(1, "lfu", "50%"), (2, "auto", "30%")] {
            let mut config = Config::default();
            let pairs = [("maxmemory-policy", eviction), ("keep-memory-max", limit)];
            redis_names::set(&mut config, &pairs).unwrap();
            cluster.apply(Change::Flags(member(node), flags(&config)));
        }
        let texts =
            |it: &Cluster| overridden(it).iter().map(|it| it.to_string()).collect::<Vec<_>>();
        let pending = "--keep-memory-max '30%' on n2 has no effect until all nodes are up and agree: \
                       the cluster has '50%'.";
        assert_eq!(texts(&cluster), [pending]);
        let set = [("eviction", "fifo"), ("keep-memory-max", "30%")];
        let set = set.map(|(name, value)| (name.to_owned(), value.to_owned()));
        cluster.apply(Change::Settings(SettingsEdit::Set(set.into())));
        let lost = "--eviction 'lfu' on n1 has no effect: the cluster's 'fifo' overrides it.";
        assert_eq!(texts(&cluster), [lost]);
    }
}
