//! Redis configuration directives, from a redis.conf or from the arguments that follow its path.
//!
//! `velodrome /etc/redis/redis.conf` applies every directive that has an equivalent. Directives
//! with no effect are listed in the server log. An unsupported directive that clients or operators
//! would rely on is a start-up error.

use std::path::Path;

use velodrome_protocol::resp::inline_words;

use super::error::{Origin, nearest};
use super::load::ReadFile;
use super::redis_names::{self, Parameter};
use super::settings;

/// How a Redis directive is translated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Translation {
    /// Sets the named setting to this value.
    Sets(&'static str, String),
    /// Accepted, but has no effect.
    Ignored,
    /// Cannot be honoured, for this reason.
    Rejected(String),
}

/// One line of a redis.conf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Directive {
    pub name: String,
    pub words: Vec<String>,
    pub origin: Origin,
}

/// The settings whose lines add up. An empty one clears the earlier ones.
pub(crate) const ACCUMULATING: [&str; 2] = ["save", "keep-databases"];

/// Redis's default snapshot schedule.
pub(crate) const SAVE_DEFAULT: &str = "3600 1 300 100 60 10000";
/// Maximum depth of `include` directives.
pub(crate) const INCLUDES_MAX: usize = 8;

/// Unsupported directives and their alternatives. `no`, `0` and an empty value are always accepted.
const UNSUPPORTED: &[(&str, &str)] = &[
    ("replicaof", REPLICAOF_HINT),
    ("slaveof", REPLICAOF_HINT),
    (
        "cluster-enabled",
        "clustering is configured with a peer list: remove this line and set VELODROME_PEERS",
    ),
    ("rename-command", "commands cannot be renamed: restrict them with ACL rules in an aclfile"),
    (
        "loadmodule",
        "modules cannot be loaded, but `MODULE LIST` shows those that are built in: remove this line",
    ),
    ("user", "ACL users belong in a separate file: move these lines there and set aclfile"),
    ("min-replicas-to-write", MIN_REPLICAS_HINT),
    ("min-slaves-to-write", MIN_REPLICAS_HINT),
    (
        "tls-ca-cert-dir",
        "CA directories are not supported: concatenate the files and set tls-ca-cert-file",
    ),
    ("tls-key-file-pass", "encrypted keys are not supported: decrypt with `openssl pkey`"),
    ("tls-client-key-file-pass", "encrypted keys are not supported: decrypt with `openssl pkey`"),
    (
        "sentinel",
        "a cluster fails over without Sentinels: for their clients, set sentinel-port and sentinel-master",
    ),
];
const REPLICAOF_HINT: &str = "a node cannot replicate from a Redis server: import its keys with \
                       `velodrome data import`, and set VELODROME_PEERS for replication between \
                       nodes";
const MIN_REPLICAS_HINT: &str =
    "set the number of write acknowledgements with VELODROME_CONSISTENCY";

/// Whether `text` looks like a redis.conf: its first directive is `name value`, without `=`.
pub(crate) fn is_redis_conf(text: &str) -> bool {
    let is_setting = |line: &&str| !line.is_empty() && !line.starts_with('#');
    let first = text.trim_start_matches('\u{feff}').lines().map(str::trim).find(is_setting);
    let (name, value) = first.and_then(|line| line.split_once([' ', '\t'])).unwrap_or_default();
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    is_name && !name.is_empty() && !value.trim_start().starts_with('=')
}

/// Parses the directives of a file and, down to `includes_left` levels, of its includes. Appends
/// errors to `problems`.
pub(crate) fn read(
    path: &str,
    text: &str,
    read_file: ReadFile<'_>,
    includes_left: usize,
    problems: &mut Vec<String>,
) -> Vec<Directive> {
    let mut found = Vec::new();
    for (index, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
        let Some(words) = words_of(line) else {
            problems.push(format!("{path} line {}: unbalanced quotes", index + 1));
            continue;
        };
        let mut words = words.into_iter();
        let Some(name) = words.next() else { continue };
        let words: Vec<String> = words.collect();
        let origin = Origin::File { path: path.into(), line: index + 1, key: name.clone() };
        if name != "include" {
            found.push(Directive { name, words, origin });
            continue;
        }
        for included in expand(&words.join(" ")) {
            let relative_path = Path::new(path).parent().unwrap_or(Path::new("")).join(&included);
            // If `included` is absolute, both paths are the same.
            let text = read_file(Path::new(&included)).or_else(|_| read_file(&relative_path));
            match text {
                Ok(_) if includes_left == 0 => {
                    problems.push(origin.error_message("too many includes; check for a cycle"))
                }
                // A cycle with several files in each step would take exponential time.
                Ok(_) if problems.last().is_some_and(|it| it.contains("too many includes")) => {}
                Ok(text) => {
                    found.extend(read(&included, &text, read_file, includes_left - 1, problems))
                }
                Err(error) => problems
                    .push(origin.error_message(&format!("'{included}' cannot be read: {error}"))),
            }
        }
    }
    found
}

/// The words of a line, the first in lower case; none for a comment. `None` if a quote is not closed.
pub(crate) fn words_of(line: &str) -> Option<Vec<String>> {
    let line = line.trim();
    if line.is_empty() || line.starts_with('#') {
        return Some(Vec::new());
    }
    let words = inline_words(line.as_bytes())?;
    let mut words: Vec<_> =
        words.iter().map(|it| String::from_utf8_lossy(it).into_owned()).collect();
    words.iter_mut().take(1).for_each(|name| name.make_ascii_lowercase());
    Some(words)
}

/// The files that an `include` names, in alphabetical order. As in Redis, wildcards may match nothing.
fn expand(pattern: &str) -> Vec<String> {
    match glob::glob(pattern) {
        Ok(paths) if pattern.contains(['*', '?', '[']) => {
            paths.flatten().map(|path| path.display().to_string()).collect()
        }
        _ => vec![pattern.to_owned()],
    }
}

/// Recognises the line that CONFIG REWRITE adds for an unrestricted default user. Returns whether it has a password.
pub(crate) fn unrestricted_default_user(directive: &Directive) -> Option<bool> {
    let (name, rules) = directive.words.split_first().filter(|_| directive.name == "user")?;
    let is_irrelevant = |rule: &&str| {
        rule.starts_with('#') || ["nopass", "sanitize-payload", "alldbs"].contains(rule)
    };
    let permissions: Vec<&str> =
        rules.iter().map(String::as_str).filter(|rule| !is_irrelevant(rule)).collect();
    let passwords = rules.iter().filter(|rule| rule.starts_with('#')).count();
    let has_one_way_in = passwords + usize::from(rules.iter().any(|rule| rule == "nopass")) == 1;
    (name == "default" && permissions == ["on", "~*", "&*", "+@all"] && has_one_way_in)
        .then_some(passwords == 1)
}

/// Whether `name` is a Redis directive that this crate recognises.
pub(crate) fn is_known(name: &str) -> bool {
    redis_names::find(name).is_some()
        || UNSUPPORTED.iter().any(|(unsupported, _)| *unsupported == name)
}

/// Maps a redis.conf directive to a Velodrome setting, or ignores or rejects it.
pub(crate) fn translate(name: &str, words: &[String]) -> Translation {
    let text = words.join(" ");
    let is_off = ["", "0", "no", "no one"].contains(&&*text.to_ascii_lowercase());
    if let Some((_, reason)) = UNSUPPORTED.iter().find(|(unsupported, _)| *unsupported == name) {
        return if is_off { Translation::Ignored } else { Translation::Rejected((*reason).into()) };
    }
    match name {
        // A `-` before an address means that it need not exist, and `::*` is all of IPv6.
        "bind" => {
            let addresses = words.iter().map(|word| match word.trim_start_matches('-') {
                "::*" => "::",
                address => address,
            });
            Translation::Sets("bind", addresses.collect::<Vec<_>>().join(","))
        }
        "protected-mode" => Translation::Sets("insecure", if is_off { "yes" } else { "no" }.into()),
        "loglevel" => match redis_names::parse_level(&text) {
            Ok(level) => Translation::Sets("log-level", level.name().into()),
            Err(reason) => Translation::Rejected(reason),
        },
        // `io-threads` corresponds to `shards`, but the shard count is better derived from the
        // host. The others only resemble our settings by name.
        "io-threads" | "cluster-port" | "pidfile" | "rdbcompression" => Translation::Ignored,
        _ => match redis_names::find(name) {
            Some(Parameter::Mutable(setting) | Parameter::Immutable(setting)) => {
                Translation::Sets(setting, text)
            }
            Some(Parameter::Fixed(_)) => Translation::Ignored,
            None => translate_unknown(name, text),
        },
    }
}

/// Translates an unrecognised name: one of our own settings, a typo of a Redis directive, or a
/// Redis directive that has no effect here.
fn translate_unknown(name: &str, text: String) -> Translation {
    if let Some((setting, unit)) = settings::find(name) {
        return Translation::Sets(setting.name, super::args::with_unit(&text, unit));
    }
    match nearest(name, redis_names::settings()) {
        Some(suggestion) => {
            Translation::Rejected(format!("unknown setting: did you mean {suggestion}?"))
        }
        None => Translation::Ignored,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, expected: Translation) {
        let mut words = line.split(' ').map(str::to_owned);
        let name = words.next().unwrap();
        assert_eq!(translate(&name, &words.collect::<Vec<_>>()), expected, "{line}");
    }

    #[test]
    fn redis_directives_map_to_settings() {
        let sets = |name, text: &str| Translation::Sets(name, text.into());
        check("port 7000", sets("resp-port", "7000"));
        check("bind 127.0.0.1 -::1", sets("bind", "127.0.0.1,::1"));
        check("bind * -::*", sets("bind", "*,::"));
        check("protected-mode no", sets("insecure", "yes"));
        check("maxmemory 100mb", sets("max-memory", "100mb"));
        check("loglevel notice", sets("log-level", "info"));
        check("lua-time-limit 5000", sets("busy-reply-threshold", "5000"));
        check("busy-reply-threshold 5000", sets("busy-reply-threshold", "5000"));
        check("stream-node-max-entries 100", sets("stream-node-max-entries", "100"));
        check(
            "client-output-buffer-limit pubsub 0 0 0",
            sets("client-output-buffer-limit", "pubsub 0 0 0"),
        );
        check("http-port 0", sets("http-port", "0"));
        check("daemonize yes", Translation::Ignored);
        check("replicaof no one", Translation::Ignored);
        check("cluster-enabled no", Translation::Ignored);
        check(
            "maxmemroy 1gb",
            Translation::Rejected("unknown setting: did you mean maxmemory?".into()),
        );
        for line in ["replicaof 10.0.0.1 6379", "rename-command FLUSHALL x", "cluster-enabled yes"]
        {
            let name = line.split(' ').next().unwrap();
            let words: Vec<_> = line.split(' ').skip(1).map(str::to_owned).collect();
            assert!(matches!(translate(name, &words), Translation::Rejected(_)), "{line}");
        }
    }

    #[test]
    fn only_an_unrestricted_default_user_is_recognised() {
        for (line, expected) in [
            ("user default on nopass sanitize-payload ~* &* +@all", Some(false)),
            ("user default on sanitize-payload #5e88 ~* &* +@all", Some(true)),
            ("user default on nopass ~* &* +@all -flushall", None),
            ("user default on ~* &* +@all", None),
            ("user ann on nopass ~* &* +@all", None),
        ] {
            let directives =
                read("redis.conf", line, &|_| Ok(String::new()), INCLUDES_MAX, &mut Vec::new());
            assert_eq!(unrestricted_default_user(&directives[0]), expected, "{line}");
        }
    }

    #[test]
    fn real_redis_directives_are_not_reported_as_typos() {
        let names = "tcp-backlog pidfile always-show-logo set-proc-title proc-title-template \
            rdbcompression rdbchecksum rdb-del-sync-files \
            replica-serve-stale-data repl-diskless-sync repl-diskless-sync-delay repl-diskless-load \
            repl-disable-tcp-nodelay replica-priority acllog-max-len lazyfree-lazy-eviction \
            lazyfree-lazy-expire lazyfree-lazy-server-del replica-lazy-flush oom-score-adj \
            oom-score-adj-values disable-thp appendfilename appenddirname no-appendfsync-on-rewrite \
            auto-aof-rewrite-percentage auto-aof-rewrite-min-size aof-load-truncated \
            aof-use-rdb-preamble aof-timestamp-enabled hash-max-listpack-entries \
            hash-max-ziplist-value list-max-listpack-size list-compress-depth set-max-intset-entries \
            zset-max-listpack-entries hll-sparse-max-bytes stream-node-max-bytes activerehashing \
            dynamic-hz jemalloc-bg-thread active-expire-effort \
            active-defrag-threshold-lower lfu-decay-time \
            lfu-log-factor masterauth masteruser maxmemory-eviction-tenacity repl-backlog-size \
            repl-timeout syslog-enabled syslog-ident socket-mark-id shutdown-timeout latency-tracking \
            cluster-node-timeout cluster-config-file cluster-announce-ip tls-ciphers tls-replication \
            tls-session-caching client-query-buffer-limit server_cpulist crash-log-enabled \
            enable-debug-command propagation-error-behavior ignore-warnings locale-collate";
        for name in names.split_whitespace() {
            assert_eq!(translate(name, &["1".into()]), Translation::Ignored, "{name}");
        }
    }

    #[test]
    fn redis_conf_is_distinguished_from_toml_and_json() {
        for text in ["\u{feff}# Redis\r\n\r\nport 6379\r\n", "save \"\"", "bind\t::1"] {
            assert!(is_redis_conf(text), "{text}");
        }
        for text in ["", "# x", "port = 1", "port=1", "[server]\nport = 1", "{\"port\": 1}"] {
            assert!(!is_redis_conf(text), "{text}");
        }
    }
}
