//! What a node's settings mean for its keys, in a sentence for the server log.

use super::Config;

/// Says what happens to keys when memory is full, and at a restart.
pub fn describe(config: &Config) -> String {
    format!("when memory is full, {}; {}", eviction(config), persistence(config))
}

fn eviction(config: &Config) -> String {
    let policy = config.eviction.name();
    let exception = match config.keep_databases.is_empty() {
        true => "",
        false => ", except in kept databases",
    };
    match config.eviction {
        velodrome_engine::Policy::NoEviction => {
            format!("writes are rejected (--eviction {policy})")
        }
        _ if config.spares_queues() => {
            format!("the least recently used keys are evicted{exception} (--eviction auto)")
        }
        volatile if volatile.can_reject_writes() => {
            format!("keys with a TTL are evicted{exception} (--eviction {policy})")
        }
        _ => format!("keys are evicted{exception} (--eviction {policy})"),
    }
}

fn persistence(config: &Config) -> String {
    if config.is_durable() && config.appendonly {
        let fsync = config.appendfsync.name();
        format!("writes persist in the append-only log (--appendfsync {fsync})")
    } else if config.is_durable() && !config.save.0.is_empty() {
        format!("keys persist in snapshots (--save '{}')", config.save.show())
    } else if config.is_durable() {
        "keys persist only once a snapshot exists (see --appendonly and --save)".into()
    } else if config.is_clustered() {
        "nothing is persisted, so keys survive a restart only on replicas (see --appendonly)".into()
    } else {
        "nothing is persisted, so the node restarts empty (see --appendonly)".into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis_names;

    #[test]
    fn eviction_and_persistence_are_stated() {
        for (setting, value, expected) in [
            ("maxmemory-policy", "noeviction", "writes are rejected"),
            ("maxmemory-policy", "volatile-lru", "keys with a TTL are evicted"),
            ("maxmemory-policy", "allkeys-lfu", "keys are evicted (--eviction lfu)"),
            ("keep-databases", "1", "except in kept databases"),
            ("appendonly", "yes", "append-only log (--appendfsync everysec)"),
            ("appendonly", "no", "only once a snapshot exists"),
            ("save", "60 1", "snapshots (--save '60 1')"),
        ] {
            let mut config = Config { data_dir: Some("data".into()), ..Config::default() };
            redis_names::set(&mut config, &[(setting, value)]).unwrap();
            assert!(describe(&config).contains(expected), "{}", describe(&config));
        }
    }
}
