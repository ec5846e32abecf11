//! How a deployment is configured.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;

use velodrome_config::{Config, cluster_wide};
use velodrome_control::simulation::World;
use velodrome_ring::settings::Values;

/// Each cluster-wide setting, with a value that is not its default. None evicts or expires the clients' keys.
pub(super) const CLUSTER_WIDE: [(&str, &str); 14] = [
    ("eviction", "noeviction"),
    ("notify-keyspace-events", "KEA"),
    ("default-ttl", "8640000"),
    ("value-len-max", "1mb"),
    ("stream-node-max-entries", "10"),
    ("search-timeout", "500"),
    ("tracking-table-max-keys", "100"),
    ("min-replicas-to-write", "1"),
    ("acl-pubsub-default", "allchannels"),
    ("colocate-databases", "0"),
    ("keep-databases", "0"),
    ("keep-memory-max", "40%"),
    ("reserve-databases", "2=10%"),
    ("unclean-failover", "yes"),
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Origin {
    /// Each node has all in `--peers`.
    Peers,
    /// Each has only the others, and primaries are spread, as with a list of URLs.
    Urls,
    /// The first has only itself, and the others have `--join`. The first leads.
    Join,
    /// The same after a restart of the first, so that another leads.
    Rejoin,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Storage {
    Memory,
    Snapshots,
    Log,
    /// With `appendfsync always`.
    SyncedLog,
}

#[derive(Clone, Debug)]
pub(super) struct Setup {
    pub(super) nodes: usize,
    pub(super) origin: Origin,
    pub(super) is_named: bool,
    pub(super) storage: Storage,
    /// Each start of a node draws its number of shards, up to this one.
    pub(super) shards_max: u64,
    /// Each start draws the version of openraft too: the latest, or that of release 0.4.0.
    pub(super) mixes_releases: bool,
    /// Further settings of all nodes.
    pub(super) settings: Vec<(&'static str, &'static str)>,
}

impl Setup {
    /// Nodes of one shard, with the default settings.
    pub(super) fn plain(nodes: usize, origin: Origin, storage: Storage) -> Setup {
        Setup {
            nodes,
            origin,
            is_named: true,
            storage,
            shards_max: 1,
            mixes_releases: false,
            settings: Vec::new(),
        }
    }

    pub(super) fn draw(world: &World, nodes: usize) -> Setup {
        let of_nodes = [
            ("replicas", world.choose(&["1", "2", "2", "4", "5"])),
            ("consistency", world.choose(&["one", "all", "all"])),
            ("on-uncertain", "error"),
            ("primaries", world.choose(&["spread", "together"])),
        ];
        let mut settings: Vec<_> = of_nodes.into_iter().filter(|_| world.draw(0..6) == 0).collect();
        settings.extend(CLUSTER_WIDE.into_iter().filter(|_| world.draw(0..14) == 0));
        Setup {
            nodes,
            origin: world.choose(&[Origin::Peers, Origin::Urls, Origin::Join, Origin::Rejoin]),
            is_named: world.choose(&[true, false]),
            storage: world.choose(&[
                Storage::Memory,
                Storage::Snapshots,
                Storage::Log,
                Storage::SyncedLog,
            ]),
            shards_max: world.choose(&[1, 2, 2, 3]),
            mixes_releases: false,
            settings,
        }
    }

    pub(super) fn has(&self, setting: &str, value: &str) -> bool {
        self.settings.contains(&(setting, value))
    }

    /// The flags of a node, apart from its name and its peers.
    pub(super) fn flags(&self, directory: &str) -> Vec<String> {
        let persistence: &[_] = match self.storage {
            Storage::Memory => &[],
            Storage::Snapshots => &[("data-dir", directory), ("save", "5 1")],
            Storage::Log => &[("data-dir", directory), ("appendonly", "yes")],
            Storage::SyncedLog => {
                &[("data-dir", directory), ("appendonly", "yes"), ("appendfsync", "always")]
            }
        };
        let mut all = BTreeMap::from([("bind", "127.0.0.1"), ("max-memory", "32mb")]);
        all.extend((self.origin == Origin::Urls).then_some(("primaries", "spread")));
        all.extend(persistence.iter().chain(&self.settings).copied());
        all.into_iter().map(|(name, value)| format!("--{name}={value}")).collect()
    }
}

/// The configuration of a node that has these flags, and neither variables nor a file.
pub(super) fn parse(flags: &[String]) -> Config {
    let args = ["velodrome"].into_iter().chain(flags.iter().map(String::as_str));
    let no_file = |_: &_| Err(io::ErrorKind::NotFound.into());
    let loaded = Config::load(args.map(OsString::from), BTreeMap::new(), &no_file);
    loaded.unwrap_or_else(|error| panic!("{flags:?}: {error}")).config
}

/// What CONFIG SET proposes for a setting: that value, or else the default.
pub(super) fn proposal(setting: &str, value: Option<&str>) -> Values {
    let flags = Vec::from_iter(value.map(|value| format!("--{setting}={value}")));
    let mut values = cluster_wide::compared(&parse(&flags));
    values.retain(|name, _| name == setting);
    values
}

#[test]
fn every_cluster_wide_setting_is_drawn() {
    for (name, default) in cluster_wide::compared(&Config::default()) {
        if cluster_wide::sharing(&name).is_some() {
            let (_, value) = CLUSTER_WIDE.into_iter().find(|it| it.0 == name).expect(&name);
            assert_ne!(proposal(&name, Some(value))[&name], default, "{name}");
        }
    }
}
