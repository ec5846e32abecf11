//! CONFIG GET and CONFIG SET: settings under their Redis parameter names.
//!
//! Scripts read a value, change it for a while, and write it back. So CONFIG SET of what CONFIG GET has
//! reported must restore the setting exactly, even where Redis has no such value.

use super::settings::{self, max_memory_without_minimum};
use super::{Config, LogLevel, address, kept, ports, rules, size};

/// What a CONFIG parameter maps to.
#[derive(Clone, Copy)]
pub enum Parameter {
    /// The named setting, which CONFIG SET can change.
    Mutable(&'static str),
    /// The named setting, which can change only with a restart.
    Immutable(&'static str),
    /// A fixed value, reported because clients and tools query it.
    Fixed(&'static str),
}

use Parameter::{Fixed, Immutable, Mutable};

static PARAMETERS: &[(&str, Parameter)] = &[
    ("maxmemory", Mutable("max-memory")),
    ("maxmemory-policy", Mutable("eviction")),
    ("maxmemory-clients", Mutable("client-memory-max")),
    ("client-memory-max", Mutable("client-memory-max")),
    ("client-output-buffer-limit", Mutable("client-output-buffer-limit")),
    ("maxclients", Mutable("maxclients")),
    ("timeout", Mutable("timeout")),
    ("requirepass", Mutable("requirepass")),
    ("acl-pubsub-default", Mutable("acl-pubsub-default")),
    ("acllog-max-len", Mutable("acllog-max-len")),
    ("min-replicas-to-write", Mutable("min-replicas-to-write")),
    ("min-slaves-to-write", Mutable("min-replicas-to-write")),
    ("latency-tracking", Mutable("latency-tracking")),
    ("proto-max-bulk-len", Mutable("value-len-max")),
    ("max-items", Mutable("max-items")),
    ("colocate-databases", Mutable("colocate-databases")),
    ("keep-databases", Mutable("keep-databases")),
    ("keep-memory-max", Mutable("keep-memory-max")),
    ("reserve-databases", Mutable("reserve-databases")),
    ("unclean-failover", Mutable("unclean-failover")),
    ("compression", Mutable("compression")),
    ("compression-level", Mutable("compression-level")),
    ("compression-threshold", Mutable("compression-threshold")),
    ("default-ttl", Mutable("default-ttl")),
    ("slowlog-log-slower-than", Mutable("slowlog-log-slower-than")),
    ("slowlog-max-len", Mutable("slowlog-max-len")),
    ("commandlog-execution-slower-than", Mutable("slowlog-log-slower-than")),
    ("commandlog-slow-execution-max-len", Mutable("slowlog-max-len")),
    ("commandlog-request-larger-than", Mutable("commandlog-request-larger-than")),
    ("commandlog-large-request-max-len", Mutable("commandlog-large-request-max-len")),
    ("commandlog-reply-larger-than", Mutable("commandlog-reply-larger-than")),
    ("commandlog-large-reply-max-len", Mutable("commandlog-large-reply-max-len")),
    ("latency-monitor-threshold", Mutable("latency-monitor-threshold")),
    ("busy-reply-threshold", Mutable("busy-reply-threshold")),
    ("lua-time-limit", Mutable("busy-reply-threshold")),
    ("stream-node-max-entries", Mutable("stream-node-max-entries")),
    ("search-timeout", Mutable("search-timeout")),
    ("bf-error-rate", Mutable("bf-error-rate")),
    ("bf-initial-size", Mutable("bf-initial-size")),
    ("bf-expansion-factor", Mutable("bf-expansion-factor")),
    ("loglevel", Mutable("log-level")),
    ("appendonly", Mutable("appendonly")),
    ("appendfsync", Mutable("appendfsync")),
    ("save", Mutable("save")),
    ("stop-writes-on-bgsave-error", Mutable("stop-writes-on-bgsave-error")),
    ("alert-hit-ratio", Mutable("alert-hit-ratio")),
    ("alert-p99-ms", Mutable("alert-p99-ms")),
    ("alert-memory", Mutable("alert-memory")),
    ("alert-node-down", Mutable("alert-node-down")),
    ("alert-rebalance", Mutable("alert-rebalance")),
    ("alert-queue-eviction", Mutable("alert-queue-eviction")),
    ("alert-round-trip-ms", Mutable("alert-round-trip-ms")),
    ("alert-disk-write-ms", Mutable("alert-disk-write-ms")),
    ("bind", Mutable("bind")),
    ("availability-zone", Immutable("zone")),
    ("port", Immutable("resp-port")),
    ("memcached-port", Immutable("memcached-port")),
    ("memcached-database", Immutable("memcached-database")),
    ("memcached-user", Immutable("memcached-user")),
    ("http-port", Immutable("http-port")),
    ("unixsocket", Immutable("unix-socket")),
    ("databases", Immutable("databases")),
    ("io-threads", Immutable("shards")),
    ("cluster-mode", Immutable("cluster-mode")),
    ("dir", Immutable("data-dir")),
    ("protected-mode", Immutable("insecure")),
    ("tls-port", Immutable("tls-port")),
    ("memcached-tls-port", Immutable("memcached-tls-port")),
    ("http-tls-port", Immutable("http-tls-port")),
    ("tls-cluster", Immutable("tls-cluster")),
    ("tls-cert-file", Mutable("tls-cert-file")),
    ("tls-key-file", Mutable("tls-key-file")),
    ("tls-ca-cert-file", Mutable("tls-ca-cert-file")),
    ("tls-auth-clients", Mutable("tls-auth-clients")),
    ("tls-auth-clients-user", Mutable("tls-auth-clients-user")),
    ("tls-protocols", Mutable("tls-protocols")),
    ("unixsocketperm", Immutable("unix-socket-mode")),
    ("tcp-keepalive", Immutable("tcp-keepalive")),
    ("cluster-enabled", Fixed("no")),
    ("daemonize", Fixed("no")),
    ("tcp-backlog", Fixed("511")),
    ("supervised", Fixed("no")),
    ("logfile", Fixed("")),
    ("dbfilename", Fixed("")),
    ("replicaof", Fixed("")),
    ("slaveof", Fixed("")),
    ("aclfile", Immutable("aclfile")),
    ("tracking-table-max-keys", Mutable("tracking-table-max-keys")),
    ("notify-keyspace-events", Mutable("notify-keyspace-events")),
    ("replica-read-only", Fixed("yes")),
    ("slave-read-only", Fixed("yes")),
    ("activedefrag", Fixed("no")),
    ("maxmemory-samples", Fixed("5")),
    ("hz", Fixed("10")),
];

/// Looks up a parameter by its Redis name.
pub fn find(name: &str) -> Option<&'static Parameter> {
    let found = PARAMETERS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map(|(_, parameter)| parameter)
}

/// The Redis names of all parameters that map to a setting.
pub fn settings() -> impl Iterator<Item = &'static str> {
    PARAMETERS.iter().filter(|(_, it)| !matches!(it, Fixed(_))).map(|(name, _)| *name)
}

/// Looks up a parameter by its Redis name or, failing that, by its flag.
fn row(name: &str) -> Option<(&'static str, Parameter)> {
    let known = PARAMETERS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    let by_flag = || {
        let flag = settings::find(&name.to_ascii_lowercase())?.0.name;
        let maps_to_setting = |(_, it): &&(&str, Parameter)| matches!(it, Mutable(name) | Immutable(name) if *name == flag);
        Some(PARAMETERS.iter().find(maps_to_setting).copied().unwrap_or((flag, Immutable(flag))))
    };
    known.copied().or_else(by_flag)
}

/// Every parameter whose lower-case name `matches`, with its value, in table order. The caller must
/// first resolve the memory limit in `config` to bytes, because Redis clients expect a number.
pub fn get(config: &Config, matches: &mut dyn FnMut(&str) -> bool) -> Vec<(&'static str, String)> {
    let matching = PARAMETERS.iter().filter(|(name, _)| matches(name));
    let mut found: Vec<_> =
        matching.map(|(name, parameter)| (*name, show(config, name, parameter))).collect();
    let inert = config.inert.iter().filter(|(name, _)| matches(name));
    found.extend(inert.map(|(name, value)| (name, value.to_owned())));
    found
}

/// Looks up a flag that is not also a Redis parameter name, and returns its value in the flag's
/// format. Secrets are never returned.
pub fn get_flag(config: &Config, name: &str) -> Option<(&'static str, String)> {
    if find(name).is_some() {
        return None;
    }
    let (setting, _) = settings::find(&name.to_ascii_lowercase())?;
    (!setting.kind.is_secret()).then(|| (setting.name, (setting.show)(config)))
}

/// Formats a parameter's value as Redis's CONFIG GET would, as far as that loses nothing.
fn show(config: &Config, name: &str, parameter: &Parameter) -> String {
    let setting = match parameter {
        Mutable(setting) | Immutable(setting) => settings::named(setting),
        Fixed(value) => return (*value).into(),
    };
    let text = (setting.show)(config);
    match name {
        "maxmemory-policy" if !config.spares_queues() => config.eviction.redis_name().into(),
        "loglevel" => redis_level(config.log_level).map_or(text, str::to_owned),
        "bind" => address::show_bind(&config.bind, " "),
        "protected-mode" => settings::show_bool(!config.insecure),
        _ if setting.value == "SIZE" && text == "auto" => "0".into(),
        _ if setting.value == "SIZE" => size::parse(&text).map_or(text, |bytes| bytes.to_string()),
        _ => text,
    }
}

/// What CONFIG GET reports under a parameter's name or a flag's; `None` for a secret that it hides.
fn reported(config: &Config, name: &str) -> Option<String> {
    match find(name) {
        Some(parameter) => Some(show(config, &name.to_ascii_lowercase(), parameter)),
        None => get_flag(config, name).map(|(_, value)| value),
    }
}

/// The name under which CONFIG SET changes a setting; `None` if that needs a restart.
pub fn mutable_name(setting: &str) -> Option<&'static str> {
    let found = PARAMETERS.iter().find(|(_, it)| matches!(it, Mutable(name) if *name == setting));
    found.map(|(name, _)| *name)
}

/// The setting that CONFIG SET changes under this name.
pub(crate) fn mutable_setting(parameter: &str) -> Option<&'static str> {
    match row(parameter)? {
        (_, Mutable(setting)) => Some(setting),
        _ => None,
    }
}

/// A setting's name and value in a redis.conf. Unlike CONFIG GET, it keeps the units of sizes.
pub(crate) fn directive(config: &Config, setting: &'static str) -> (&'static str, String) {
    let name = mutable_name(setting).unwrap_or(setting);
    match setting {
        "eviction" | "log-level" => (name, show(config, name, &Mutable(setting))),
        _ => (name, (settings::named(setting).show)(config)),
    }
}

/// Applies all pairs of one CONFIG SET atomically. The error is the text of the error reply.
pub fn set(config: &mut Config, pairs: &[(&str, &str)]) -> Result<(), String> {
    let failed = |name: &str, reason: &str| {
        format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")
    };
    let mut next = config.clone();
    for (index, (name, value)) in pairs.iter().enumerate() {
        if pairs[..index].iter().any(|(other, _)| other.eq_ignore_ascii_case(name)) {
            return Err(failed(name, "duplicate parameter"));
        }
        if let Some(result) = next.inert.set(name, value) {
            result.map_err(|reason| failed(name, &reason))?;
            continue;
        }
        let Some((known, parameter)) = row(name) else {
            return Err(format!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
            ));
        };
        let result = match (known, parameter) {
            // The node decides on a minimum: test suites set a tiny limit to provoke OOM errors.
            ("maxmemory", _) => {
                max_memory_without_minimum(value).map(|limit| next.max_memory = limit)
            }
            // `debug` is another level under each of the two names.
            ("loglevel", _)
                if name.eq_ignore_ascii_case("log-level")
                    && let Ok(level) = LogLevel::parse(value) =>
            {
                next.log_level = level;
                Ok(())
            }
            ("loglevel", _) => parse_level(value).map(|level| next.log_level = level),
            ("bind", _) => {
                address::parse_bind(&bind_list(value.split_whitespace())).map(|it| next.bind = it)
            }
            // Their values may look like integers without being ones.
            (
                "colocate-databases" | "keep-databases" | "keep-memory-max" | "reserve-databases",
                _,
            ) => (settings::named(known).set)(&mut next, value),
            (_, Mutable(setting)) => {
                let is_number = |text: &str| text.parse::<i64>().is_ok();
                let setting = settings::named(setting);
                let is_size = setting.value == "SIZE" && size::parse(value).is_ok();
                let is_type_error = is_number(&show(config, known, &parameter))
                    && !is_number(value)
                    && !is_size
                    && !value.ends_with('%');
                let set = (setting.set)(&mut next, value);
                set.map_err(|reason| if is_type_error { NO_INTEGER.into() } else { reason })
            }
            // Tools write back what CONFIG GET has reported.
            (_, Immutable(_)) if reported(config, name).is_some_and(|it| it == *value) => Ok(()),
            (_, Immutable(_)) => Err("can't set immutable config".into()),
            (_, Fixed(fixed)) if *value == fixed => Ok(()),
            (_, Fixed(fixed)) => Err(format!("immutable: the only supported value is '{fixed}'")),
        };
        result.map_err(|reason| failed(name, &reason))?;
    }
    // If `requirepass` was never set, the start-up check was satisfied by the ACL file.
    let has_password = next.requirepass.is_some() || config.requirepass.is_none();
    let exposed_by = if next.bind == config.bind { "requirepass" } else { "bind" };
    // A lower `maxmemory` is not refused: it lowers that limit too.
    let has_new_kept_limit = next.keep_memory != config.keep_memory;
    let violations = [
        (exposed_by, rules::exposed_without_password(&next.bind, has_password, next.insecure)),
        ("tls-cert-file", rules::missing_certificate(&next)),
        ("tls-auth-clients-user", rules::certificate_user_without_certificates(&next)),
        ("tls-auth-clients", ports::bypass_until_restart(config, &next).map(String::from)),
        ("compression-level", rules::invalid_compression_level(&next)),
        ("keep-databases", kept::invalid_databases(&next)),
        ("reserve-databases", crate::reserves::invalid_databases(&next)),
        ("colocate-databases", rules::missing_colocated_database(&next)),
        ("keep-memory-max", kept::limit_above_max_memory(&next).filter(|_| has_new_kept_limit)),
    ];
    if let Some((name, Some(reason))) = violations.iter().find(|(_, reason)| reason.is_some()) {
        return Err(failed(name, reason));
    }
    *config = next;
    Ok(())
}

/// An error of CONFIG SET for these pairs, for a user who knows the settings by their flags: without Redis's
/// prefix and parameter name, and with what the setting expects instead of Redis's text about integers.
pub fn plain_refusal(error: &str, pairs: &[(&str, &str)]) -> String {
    let Some((prefix, reason)) =
        error.split_once(" - ").filter(|(prefix, _)| prefix.starts_with("CONFIG SET failed"))
    else {
        return error.to_owned();
    };
    let Some(setting) = prefix.split('\'').nth(1).and_then(mutable_setting) else {
        return reason.to_owned();
    };
    let value = pairs.iter().find(|(name, _)| mutable_setting(name) == Some(setting));
    let expectation = value
        .filter(|_| reason == NO_INTEGER)
        .and_then(|(_, value)| (settings::named(setting).set)(&mut Config::default(), value).err());
    let reason = expectation.as_deref().unwrap_or(reason);
    if pairs.len() == 1 || reason.starts_with(setting) {
        return reason.to_owned();
    }
    format!("{setting}: {reason}")
}

/// The words of Redis's `bind` as a list for `--bind`. A `-` before an address means that it need not
/// exist, and `::*` is all of IPv6.
pub(crate) fn bind_list<'a>(words: impl Iterator<Item = &'a str>) -> String {
    let addresses = words.map(|word| match word.trim_start_matches('-') {
        "::*" => "::",
        address => address,
    });
    addresses.collect::<Vec<_>>().join(",")
}

/// Redis's exact error text.
pub(crate) const NO_INTEGER: &str = "argument couldn't be parsed into an integer";

const LEVELS: [(&str, LogLevel); 5] = [
    ("debug", LogLevel::Trace),
    ("verbose", LogLevel::Debug),
    ("notice", LogLevel::Info),
    ("warning", LogLevel::Warn),
    ("nothing", LogLevel::Off),
];

/// Parses a server log level by its Redis or Velodrome name.
pub fn parse_level(text: &str) -> Result<LogLevel, String> {
    let found = LEVELS.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    // Redis's names take precedence: its `debug` is our `trace`.
    found.map(|(_, level)| *level).or_else(|| LogLevel::parse(text).ok()).ok_or_else(|| {
        "argument(s) must be one of the following: debug, verbose, notice, warning, nothing".into()
    })
}

/// Redis's name for a level; it has none for `error`.
fn redis_level(level: LogLevel) -> Option<&'static str> {
    LEVELS.iter().find(|(_, known)| *known == level).map(|(name, _)| *name)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Values of every kind. Each setting is tested with those that it accepts.
    const SAMPLES: &str = "|0|7|007|1kb|64mb|25%|0.5|1500ms|auto|yes|no|error|debug|trace|lru|lfu|zstd|\
                           always|optional|CN|TLSv1.3|allchannels|KEA|60 1|3=10%|pubsub 1mb 0 0|\
                           ::1 127.0.0.1";

    /// The samples that CONFIG SET accepts for a setting, each with the resulting configuration.
    pub(crate) fn samples(base: &Config, setting: &str) -> Vec<(&'static str, Config)> {
        let apply = |sample| {
            let mut config = base.clone();
            set(&mut config, &[(setting, sample)]).ok().map(|()| (sample, config))
        };
        SAMPLES.split('|').filter_map(apply).collect()
    }

    fn value(config: &Config, name: &str) -> String {
        let found = get(config, &mut |known| known == name);
        assert_eq!(found.len(), 1, "{name}");
        found[0].1.clone()
    }

    #[test]
    fn parameters_that_clients_query_are_reported() {
        let config = Config::default();
        for (name, expected) in [
            ("save", ""),
            ("appendonly", "no"),
            ("databases", "16"),
            ("timeout", "0"),
            ("replica-read-only", "yes"),
            ("slave-read-only", "yes"),
            ("maxclients", "10000"),
            ("maxmemory-policy", "auto"),
            ("bind", "127.0.0.1"),
            ("port", "6379"),
            ("proto-max-bulk-len", "67108864"),
        ] {
            assert_eq!(value(&config, name), expected, "{name}");
        }
        let names: std::collections::BTreeSet<_> =
            PARAMETERS.iter().map(|(name, _)| name).collect();
        assert_eq!(names.len(), PARAMETERS.len(), "a name appears twice");
    }

    #[test]
    fn flag_names_work_as_parameters() {
        let mut config = Config::default();
        let pairs = [("max-memory", "100mb"), ("eviction", "lfu"), ("log-level", "warning")];
        assert_eq!(set(&mut config, &pairs), Ok(()));
        for (name, value) in
            [("max-memory", "100mb"), ("Eviction", "lfu"), ("zone", ""), ("resp-port", "6379")]
        {
            let (known, found) = get_flag(&config, name).unwrap();
            assert_eq!((known, &*found), (&*name.to_ascii_lowercase(), value));
        }
        assert!(set(&mut config, &[("peers", "a")]).unwrap_err().contains("immutable"));
        for name in ["cluster-secret", "maxmemory", "save", "nope"] {
            assert_eq!(get_flag(&config, name), None, "{name}");
        }
    }

    #[test]
    fn config_set_is_atomic() {
        let mut config = Config::default();
        let changes = set(&mut config, &[("MaxMemory", "100mb"), ("timeout", "30")]);
        assert_eq!(changes, Ok(()));
        for policy in velodrome_engine::Policy::ALL {
            let named = [("maxmemory-policy", policy.name())];
            assert_eq!(set(&mut config, &named), Ok(()));
            assert_eq!(value(&config, "maxmemory-policy"), policy.redis_name());
        }
        assert_eq!(value(&config, "maxmemory"), "104857600");
        assert_eq!(config.timeout_ms, 30_000);
        let before = config.clone();
        assert!(set(&mut config, &[("maxmemory", "200mb"), ("timeout", "soon")]).is_err());
        assert_eq!(config, before);
    }

    #[test]
    fn errors_name_the_parameter_and_its_valid_values() {
        let failed = |name: &str, reason: &str| {
            format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")
        };
        let check = |pairs: &[(&str, &str)], expected: String| {
            assert_eq!(set(&mut Config::default(), pairs), Err(expected));
        };
        let unknown = "ERR Unknown option or number of arguments for CONFIG SET - 'nope'";
        check(&[("nope", "1")], unknown.into());
        check(&[("port", "1")], failed("port", "can't set immutable config"));
        let size = "'lots' is not a size: expected bytes, or a number with kb, mb, gb, 25% or auto";
        check(&[("maxmemory", "lots")], failed("maxmemory", size));
        check(&[("timeout", "soon")], failed("timeout", NO_INTEGER));
        let range = "'0' is invalid: expected an integer from 1 to 1000000";
        check(&[("maxclients", "0")], failed("maxclients", range));
        let twice = [("timeout", "1"), ("TIMEOUT", "2")];
        check(&twice, failed("TIMEOUT", "duplicate parameter"));
        let codec = "'best' is invalid: expected one of none, lz4, zstd, gzip, dictionary";
        check(&[("compression", "best")], failed("compression", codec));
        let level = "compression-level: gzip has no level 12: expected 1 to 9 or auto";
        let pairs = [("compression", "gzip"), ("compression-level", "12")];
        check(&pairs, failed("compression-level", level));
        check(
            &[("activedefrag", "yes")],
            failed("activedefrag", "immutable: the only supported value is 'no'"),
        );
    }

    #[test]
    fn a_size_that_is_too_large_is_no_type_error() {
        let error = set(&mut Config::default(), &[("proto-max-bulk-len", "1gb")]).unwrap_err();
        assert!(error.contains("512mb"), "{error}");
    }

    #[test]
    fn plain_refusals_have_neither_the_prefix_nor_the_names_of_redis() {
        let refusal = |pairs: &[(&str, &str)]| {
            let error = set(&mut Config::default(), pairs).err()?;
            Some(plain_refusal(error.trim_start_matches("ERR "), pairs))
        };
        for name in settings::all().filter_map(|(_, it)| mutable_name(it.name)) {
            for text in ["soon", "1gb", "-1.5"].iter().filter_map(|it| refusal(&[(name, it)])) {
                assert!(
                    !text.contains("CONFIG SET") && !text.contains(NO_INTEGER),
                    "{name}: {text}"
                );
            }
        }
        let text = refusal(&[("timeout", "1"), ("maxmemory", "lots")]).unwrap();
        assert!(text.starts_with("max-memory: 'lots' is not a size"), "{text}");
        assert_eq!(plain_refusal("CONFIG SET failed - a - b", &[]), "a - b");
    }

    #[test]
    fn the_password_of_an_exposed_node_cannot_be_removed() {
        let bind = vec!["10.0.0.1".parse().unwrap()];
        let mut config = Config { bind, requirepass: Some("secret".into()), ..Config::default() };
        let error = set(&mut config, &[("requirepass", "")]).unwrap_err();
        assert!(error.contains("no password"), "{error}");
        assert_eq!(set(&mut config, &[("requirepass", "other")]), Ok(()));
    }

    #[test]
    fn every_setting_survives_get_and_set_under_each_of_its_names() {
        let mut base = Config { tls_port: 6380, ..Config::default() };
        let files = ["tls-cert-file", "tls-key-file", "tls-ca-cert-file"].map(|name| (name, "a"));
        set(&mut base, &files).unwrap();
        // The node resolves an automatic limit before it reports it.
        base.max_memory = crate::MemoryLimit::Bytes(1 << 30);
        for (_, setting) in settings::all() {
            let mut states = vec![base.clone()];
            if mutable_name(setting.name).is_some() {
                states.extend(samples(&base, setting.name).into_iter().map(|(_, config)| config));
                states.retain(|it| it.max_memory != crate::MemoryLimit::Auto);
                assert!(states.iter().any(|it| *it != base), "{} needs a sample", setting.name);
            }
            let is_its = |it: &Parameter| matches!(it, Mutable(name) | Immutable(name) if *name == setting.name);
            let names = PARAMETERS.iter().filter(|(_, it)| is_its(it)).map(|(name, _)| *name);
            for name in names.chain([setting.name]).filter(|name| *name != "cluster-secret") {
                for before in &states {
                    let value = reported(before, name).unwrap();
                    for mut config in states.clone() {
                        assert_eq!(set(&mut config, &[(name, &value)]), Ok(()), "{name} {value}");
                        assert_eq!(config, *before, "{name} {value}");
                    }
                }
            }
        }
    }

    #[test]
    fn every_listed_value_can_be_written_back() {
        let mut config = Config::default();
        let listed = get(&config, &mut |name| name != "maxmemory");
        for (name, value) in &listed {
            assert_eq!(set(&mut config, &[(name, value)]), Ok(()), "{name}");
        }
        assert_eq!(get(&config, &mut |name| name != "maxmemory"), listed);
        assert!(set(&mut config, &[("cluster-secret", "")]).is_err());
        assert!(
            set(&mut config, &[("maxmemory-clients", "101%")]).unwrap_err().contains("1% to 100%")
        );
    }
}
