//! Nested configuration files written for other caches: `{"cache": {"maxItems": 1000}}`.
//!
//! A key is matched with or without its section name as a prefix, in camelCase or snake_case. Those
//! caches read JSON, so only there is a key with no equivalent setting listed in the server log
//! instead of stopping the start, and not if it looks misspelt or asks for a protection.

use super::args::with_unit;
use super::error::Origin;
use super::file::{Entry, unknown_key};
use super::key_words::{KeyWords, kebab_case};
use super::load::Loaded;
use super::rules::Requirement;
use super::setting::Setting;
use super::settings;

/// Applies the entries of a nested file. Returns the keys that have no effect.
pub(crate) fn apply(
    loaded: &mut Loaded,
    path: &str,
    mut entries: Vec<Entry>,
    is_json: bool,
) -> Vec<String> {
    // Apply `*.enabled` first, so that a section's other keys refine it.
    entries.sort_by_key(|entry| !entry.key.ends_with(".enabled"));
    let disabled: Vec<_> =
        entries.iter().filter_map(|it| disabled_section(&it.key, &it.text)).collect();
    // `enableAuth: false` disables the API keys beside it.
    let is_auth_off = entries.iter().any(|Entry { key, text, .. }| {
        let is_switch = KeyWords::of(key).switched_protection() == Some(Requirement::Password);
        is_switch && is_off(text) && !key.ends_with(".enabled")
    });
    let has_setting =
        |section| entries.iter().any(|it| is_in(&it.key, section) && find(&it.key).is_some());
    let mut ignored = Vec::new();
    for Entry { key, text, line, .. } in &entries {
        let origin = Origin::File { path: path.into(), line: *line, key: key.clone() };
        let (words, switched) = (KeyWords::of(key), key.strip_suffix(".enabled"));
        // In TOML, a line that is appended to the file lands in its last section.
        let is_stray =
            (key.ends_with(".requirepass") || key.ends_with(".aclfile")) && !words.is_about_auth();
        let is_disabled =
            disabled.iter().any(|it| is_in(key, it) && Some(*it) != switched) && !is_stray;
        let mut reject = |reason: &str| loaded.problems.push(origin.error_message(reason));
        match find(key) {
            Some(_) if is_disabled => ignored.push(key.clone()),
            Some((setting, unit)) => {
                if setting.name == "tls-cert-file" && !text.is_empty() && words.is_in_tls_section()
                {
                    loaded.requirements.push((origin.clone(), Requirement::TlsPort));
                }
                let text = with_unit(&translate_value(setting, key, text), unit);
                loaded.apply(setting, &text, origin);
            }
            None if let Some(requirement) = words.switched_protection() => {
                if !is_disabled && !is_off(text) {
                    loaded.requirements.push((origin, requirement));
                }
            }
            None if switched.is_some() && is_off(text) => {}
            None if !is_disabled
                && !is_off(text)
                && let Some(name) = words.misspelt() =>
            {
                reject(&format!("unknown key: did you mean {}?", name.replace('-', "_")))
            }
            None if switched.is_some_and(has_setting) => {}
            None if !is_json => reject(&unknown_key(key.rsplit('.').next().unwrap_or_default())),
            None => match words.listed_protection().filter(|_| !is_disabled && !is_off(text)) {
                Some(Requirement::Password) if is_auth_off => ignored.push(key.clone()),
                Some(Requirement::Password)
                    if loaded.config.requirepass.is_none()
                        && let Some(password) = words.sole_api_key(text) =>
                {
                    loaded.apply(settings::named("requirepass"), &password, origin);
                }
                requirement => {
                    loaded.requirements.extend(requirement.map(|it| (origin, it)));
                    ignored.push(key.clone());
                }
            },
        }
    }
    ignored
}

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
        "tls-min-version" => "tls-protocols",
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
    // `append_only` is `appendonly`.
    let joined = || settings::find(&names[1].replace('-', ""));
    names.iter().find_map(|name| settings::find(setting_name(name))).or_else(joined)
}

fn is_in(key: &str, section: &str) -> bool {
    key.strip_prefix(section).is_some_and(|rest| rest.starts_with('.'))
}

fn is_off(text: &str) -> bool {
    ["", "false", "no", "off", "0", "none", "disabled"].contains(&&*text.to_ascii_lowercase())
}

/// Translates a foreign value. A boolean `compression` selects lz4 or no compression.
fn translate_value(setting: &Setting, key: &str, text: &str) -> String {
    match (setting.name, text) {
        ("compression", "true") => "lz4".into(),
        ("compression", "false") => "none".into(),
        ("tls-protocols", _) if kebab_case(key).ends_with("min-version") => {
            if text.ends_with('3') { "TLSv1.3" } else { "" }.into()
        }
        _ => text.into(),
    }
}

/// The section that `key` disables, if any.
fn disabled_section<'a>(key: &'a str, text: &str) -> Option<&'a str> {
    key.strip_suffix(".enabled").filter(|_| text.eq_ignore_ascii_case("false"))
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
