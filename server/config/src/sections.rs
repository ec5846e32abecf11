//! Nested configuration files written for other caches: `{"cache": {"maxItems": 1000}}`.
//!
//! A key is matched with or without its section name as a prefix, in camelCase or snake_case. Keys
//! with no equivalent setting are listed in the server log.

use super::setting::Setting;
use super::settings;

/// Foreign key names, with or without a section prefix, and the settings that they map to.
const FOREIGN_NAMES: &[(&str, &str)] = &[
    ("host", "bind"),
    ("address", "bind"),
    ("addr", "bind"),
    ("listen", "bind"),
    ("bind-address", "bind"),
    ("max-connections", "maxclients"),
    ("idle-timeout", "timeout"),
    ("max-body-size", "http-body-max"),
    ("max-request-size", "http-body-max"),
    ("rate-limit", "http-rate-max"),
    ("requests-per-second", "http-rate-max"),
    ("allowed-origins", "cors-origins"),
    ("cors-allowed-origins", "cors-origins"),
    ("password", "requirepass"),
    ("tls-cert", "tls-cert-file"),
    ("cert-file", "tls-cert-file"),
    ("tls-key", "tls-key-file"),
    ("key-file", "tls-key-file"),
    ("ca-file", "tls-ca-cert-file"),
    ("ttl", "default-ttl"),
    ("max-entries", "max-items"),
    ("compression-enabled", "compression"),
    ("enable-compression", "compression"),
    ("enable-persistence", "appendonly"),
    ("enable-wal", "appendonly"),
    ("compression-algorithm", "compression"),
    ("compression-type", "compression"),
    ("compression-min-size", "compression-threshold"),
    ("nodes", "peers"),
    ("seeds", "peers"),
    ("seed-nodes", "peers"),
    ("id", "node-id"),
    ("cluster-id", "node-id"),
    ("cluster-port", "peer-port"),
    ("gossip-port", "peer-port"),
    ("replication-factor", "replicas"),
    ("replica-count", "replicas"),
    ("consistency-level", "consistency"),
    ("persistence-enabled", "appendonly"),
    ("wal-enabled", "appendonly"),
    ("wal", "appendonly"),
    ("directory", "data-dir"),
    ("persistence-path", "data-dir"),
    ("wal-path", "data-dir"),
    ("wal-dir", "data-dir"),
    ("logging-level", "log-level"),
    ("logging-format", "log-format"),
];

/// Looks up the setting for a key such as `cache.maxItems`, and the unit of its bare numbers.
pub(crate) fn find(key: &str) -> Option<(&'static Setting, &'static str)> {
    let (sections, name) = key.rsplit_once('.').unwrap_or(("", key));
    let section = sections.rsplit('.').next().unwrap_or_default();
    let unprefixed = kebab_case(name);
    let names = [format!("{}-{unprefixed}", kebab_case(section)), unprefixed];
    names.iter().map(String::as_str).find_map(|name| {
        let other = FOREIGN_NAMES.iter().find(|(known, _)| *known == name);
        settings::find(other.map_or(name, |(_, setting)| *setting))
    })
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
