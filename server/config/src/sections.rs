//! Nested configuration files written for other caches: `{"cache": {"maxItems": 1000}}`.
//!
//! A key is matched with or without its section name as a prefix, in camelCase or snake_case. Keys
//! with no equivalent setting are listed in the server log.

use super::setting::Setting;
use super::settings;

/// The setting that a foreign key name stands for, with or without its section as a prefix.
fn setting_name(foreign: &str) -> &str {
    match foreign {
        "host" | "address" | "addr" | "listen" | "bind-address" => "bind",
        "max-connections" => "maxclients",
        "idle-timeout" => "timeout",
        "max-body-size" | "max-request-size" => "http-body-max",
        "rate-limit" | "requests-per-second" => "http-rate-max",
        "allowed-origins" | "cors-allowed-origins" => "cors-origins",
        "password" => "requirepass",
        "tls-cert" | "cert-file" => "tls-cert-file",
        "tls-key" | "key-file" => "tls-key-file",
        "ca-file" => "tls-ca-cert-file",
        "ttl" => "default-ttl",
        "max-entries" => "max-items",
        "compression-enabled" | "enable-compression" => "compression",
        "compression-algorithm" | "compression-type" => "compression",
        "compression-min-size" => "compression-threshold",
        "nodes" | "seeds" | "seed-nodes" => "peers",
        "id" | "cluster-id" => "node-id",
        "cluster-port" | "gossip-port" => "peer-port",
        "replication-factor" | "replica-count" => "replicas",
        "consistency-level" => "consistency",
        "persistence-enabled" | "enable-persistence" => "appendonly",
        "wal" | "wal-enabled" | "enable-wal" => "appendonly",
        "directory" | "persistence-path" | "wal-path" | "wal-dir" => "data-dir",
        "logging-level" => "log-level",
        "logging-format" => "log-format",
        same => same,
    }
}

/// Looks up the setting for a key such as `cache.maxItems`, and the unit of its bare numbers.
pub(crate) fn find(key: &str) -> Option<(&'static Setting, &'static str)> {
    let (sections, name) = key.rsplit_once('.').unwrap_or(("", key));
    let section = sections.rsplit('.').next().unwrap_or_default();
    let unprefixed = kebab_case(name);
    let names = [format!("{}-{unprefixed}", kebab_case(section)), unprefixed];
    names.iter().find_map(|name| settings::find(setting_name(name)))
}

/// Translates a foreign value. A boolean `compression` selects lz4 or no compression.
pub(crate) fn translate_value(setting: &Setting, text: &str) -> String {
    match (setting.name, text) {
        ("compression", "true") => "lz4".into(),
        ("compression", "false") => "none".into(),
        _ => text.into(),
    }
}

/// The section that `key` disables, if any.
pub(crate) fn disabled_section<'a>(key: &'a str, text: &str) -> Option<&'a str> {
    key.strip_suffix(".enabled").filter(|_| text.eq_ignore_ascii_case("false"))
}

/// Converts `maxItems`, `MaxItems` and `max_items` to `max-items`.
fn kebab_case(name: &str) -> String {
    let mut dashed = String::new();
    let mut previous = '-';
    for letter in name.chars() {
        if letter.is_ascii_uppercase()
            && (previous.is_ascii_lowercase() || previous.is_ascii_digit())
        {
            dashed.push('-');
        }
        dashed.push(if letter == '_' { '-' } else { letter.to_ascii_lowercase() });
        previous = letter;
    }
    dashed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_match_in_any_case_style() {
        for (key, setting) in [
            ("server.port", "http-port"),
            ("cache.maxItems", "max-items"),
            ("cache.max_size_bytes", "max-memory"),
            ("cache.MaxMemoryMB", "max-memory"),
            ("cache.evictionPolicy", "eviction"),
            ("cache.defaultTTL", "default-ttl"),
            ("cache.compression.enabled", "compression"),
            ("cache.enable_compression", "compression"),
            ("cluster.nodeId", "node-id"),
            ("cluster.nodeID", "node-id"),
            ("cluster.virtualNodes", "virtual-nodes"),
            ("persistence.enabled", "appendonly"),
            ("persistence.dataDir", "data-dir"),
            ("security.tls.certFile", "tls-cert-file"),
        ] {
            assert_eq!(find(key).map(|(found, _)| found.name), Some(setting), "{key}");
        }
        for key in ["server.readTimeout", "cluster.enabled", "security.apiKeys", "cache.shards.x"] {
            assert!(find(key).is_none(), "{key}");
        }
        assert_eq!(
            disabled_section("cache.compression.enabled", "false"),
            Some("cache.compression")
        );
    }
}
