//! Which settings belong to the cluster state, and which should be the same on all nodes.
//!
//! A value in the cluster state overrides each node's flags, environment and file.

use velodrome_ring::settings::Values;

use super::setting::Setting;
use super::{Config, redis_names, settings};

/// When a setting's value is part of the cluster state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// From a CONFIG SET on the ordinary port until CLUSTER UNSET. The cluster port changes one node.
    OnceSet,
    /// Nodes must never differ. CONFIG SET changes all of them on any port, and the cluster adopts
    /// the value of the first member that starts with another than the default.
    Always,
}

/// The settings that govern the keyspace. CONFIG SET must be able to change each.
const CLUSTER_WIDE: &[(&str, Sharing)] = &[
    ("eviction", Sharing::OnceSet),
    ("notify-keyspace-events", Sharing::OnceSet),
    ("default-ttl", Sharing::OnceSet),
    ("value-len-max", Sharing::OnceSet),
    ("stream-node-max-entries", Sharing::OnceSet),
    ("keep-databases", Sharing::Always),
    ("keep-memory-max", Sharing::Always),
];

/// The settings that need a restart, and by which clients would notice which node they use.
const COMPARED_IMMUTABLE: [&str; 6] = [
    "databases",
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

/// The values that a cluster adopts from a node that starts with `config`, unless it has its own.
pub fn offered(config: &Config) -> Values {
    let default = Config::default();
    values(config, |setting| {
        sharing(setting.name) == Some(Sharing::Always)
            && (setting.show)(config) != (setting.show)(&default)
    })
}

/// The values to compare between nodes. Secrets are left out, and so are addresses, paths and CPUs.
pub fn compared(config: &Config) -> Values {
    values(config, |Setting { name, kind, .. }| {
        let is_mutable = redis_names::mutable_name(name).is_some();
        COMPARED_IMMUTABLE.contains(name)
            || is_mutable && !kind.is_secret() && !name.ends_with("-file")
    })
}

fn values(config: &Config, is_wanted: impl Fn(&Setting) -> bool) -> Values {
    let wanted = settings::all().map(|(_, setting)| setting).filter(|setting| is_wanted(setting));
    wanted.map(|setting| (setting.name.to_owned(), (setting.show)(config))).collect()
}

#[cfg(test)]
mod tests {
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
        for name in ["requirepass", "cluster-secret", "resp-port", "tls-key-file", "shards"] {
            assert!(!values.contains_key(name), "{name}");
        }
        assert_eq!(offered(&Config::default()), Values::new());
    }
}
