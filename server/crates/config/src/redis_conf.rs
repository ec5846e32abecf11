//! Redis configuration directives, from a redis.conf or from the arguments that follow its path.
//!
//! `velodrome /etc/redis/redis.conf` applies every directive that has an equivalent. The others are
//! judged by `redis_directives`: one without effect is listed in the server log, and one that cannot be
//! honoured is a start-up error. `unknown` has the rule for the rest.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use velodrome_protocol::resp::inline_words;

use super::error::Origin;
use super::load::{Loaded, ReadFile};
use super::redis_directives::{self, Translation};
use super::redis_names::{self, Parameter};
use super::setting::{Kind, Setting};
use super::unknown::UnknownName;
use super::{RedisFiles, settings};

/// One line of a redis.conf, or one option in its syntax on the command line.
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

/// Whether `text` looks like a redis.conf: its first directive is `name value`, without `=`.
pub(crate) fn is_redis_conf(text: &str) -> bool {
    let is_setting = |line: &&str| !line.is_empty() && !line.starts_with('#');
    let first = text.trim_start_matches('\u{feff}').lines().map(str::trim).find(is_setting);
    let (name, value) = first.and_then(|line| line.split_once([' ', '\t'])).unwrap_or_default();
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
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
        let Some((name, words)) = words.split_first() else { continue };
        let origin = Origin::File { path: path.into(), line: index + 1, key: name.clone() };
        if name != "include" {
            found.push(Directive { name: name.clone(), words: words.to_vec(), origin });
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

/// Applies the directives of a file, or of the command line. Returns the names of those that have
/// no effect.
pub(crate) fn apply(loaded: &mut Loaded, directives: &[Directive]) -> Vec<String> {
    let last_password = directives.iter().rfind(|it| it.name == "requirepass");
    let password = last_password.map(|it| it.words.join(" ")).unwrap_or_default();
    let mut ignored = Vec::new();
    for directive in directives.iter().filter(|it| !repeats_password(it, &password)) {
        let Directive { name, words, origin } = directive;
        if let Some(file) = loaded.config.redis_files.by_directive(name) {
            *file = words.concat();
            continue;
        }
        match translate(name, words) {
            Translation::Sets(name, text) => {
                let setting = settings::named(name);
                let text = added_up(loaded, setting, text, origin);
                loaded.apply(setting, &text, origin.clone());
            }
            Translation::Ignored(requirement) => {
                loaded.requirements.extend(requirement.map(|it| (origin.clone(), it)));
                ignored.push(name.clone());
                // An invalid value does no harm, and reads back as the default.
                _ = loaded.config.inert.set(name, &words.join(" "));
            }
            Translation::Rejected(reason) => loaded.problems.push(origin.error_message(&reason)),
            Translation::Unknown => loaded.report_unknown(&UnknownName::of_directive(name), origin),
        }
    }
    ignored
}

/// A value with those before it, where they add up. As in Redis, `--save` adds to the file's rules.
fn added_up(loaded: &Loaded, setting: &Setting, text: String, origin: &Origin) -> String {
    let Setting { name, kind, .. } = *setting;
    let adds = match (&loaded.origins[name], origin) {
        (Origin::File { .. }, Origin::File { .. }) => ACCUMULATING.contains(&name),
        (Origin::File { .. }, Origin::Flag(_)) => name == "save",
        (Origin::Flag(_), Origin::Flag(_)) => {
            name == "save" || kind == Kind::List && name != "bind"
        }
        _ => false,
    };
    let earlier = (setting.show)(&loaded.config);
    match &*text.to_ascii_lowercase() {
        "" | "none" if ACCUMULATING.contains(&name) => String::new(),
        _ if !adds || earlier.is_empty() => text,
        _ => format!("{earlier}{}{text}", if kind == Kind::List { ',' } else { ' ' }),
    }
}

/// Gives a node Redis's defaults, once all sources are applied: its limit on values, snapshots unless
/// `save` is set, and the working directory unless another is named.
pub(crate) fn apply_defaults(loaded: &mut Loaded, read_file: ReadFile<'_>) {
    let origin = Origin::DefaultOf(loaded.file.clone());
    for (name, value) in [("save", SAVE_DEFAULT), ("value-len-max", "512mb")] {
        if loaded.origins[name] == Origin::Default {
            loaded.apply(settings::named(name), value, origin.clone());
        }
    }
    let config = &loaded.config;
    // Redis's protected mode admits other hosts under the same conditions.
    let admits_others =
        config.requirepass.is_some() || config.acl_file.is_some() || config.insecure;
    if admits_others && loaded.origins["bind"] == Origin::Default {
        let warning = "bind is not set, so unlike Redis the node listens only on loopback: add \
                       `bind *` to serve other hosts";
        loaded.warnings.push(warning.into());
    }
    // Redis loads its snapshot even with `save ""`. Without one, a cache needs no writable directory.
    let exists = |path: &PathBuf| {
        read_file(path).err().is_none_or(|error| error.kind() == ErrorKind::IsADirectory)
    };
    let has_redis_data = || {
        let files = config.redis_files.candidates(Path::new("."), false);
        !config.is_clustered() && files.iter().any(exists)
    };
    let is_persisted = config.appendonly || !config.save.0.is_empty();
    if config.data_dir.is_none() && (is_persisted || has_redis_data()) {
        loaded.apply(settings::named("data-dir"), ".", origin);
    }
}

/// Whether this is the line that Redis's CONFIG REWRITE adds for an unrestricted default user, and it
/// says no more than `requirepass` does.
fn repeats_password(Directive { name, words, .. }: &Directive, password: &str) -> bool {
    let way_in = match password {
        "" => "nopass".to_owned(),
        _ => format!("#{}", hex::encode(Sha256::digest(password))),
    };
    let rules = words.iter().filter(|it| !["sanitize-payload", "alldbs"].contains(&it.as_str()));
    name == "user" && rules.eq(["default", "on", &way_in, "~*", "&*", "+@all"])
}

/// Whether `name` is a Redis directive that this crate recognises.
pub(crate) fn is_known(name: &str) -> bool {
    redis_names::find(name).is_some()
        || redis_directives::names().any(|it| it == name)
        || RedisFiles::DIRECTIVES.contains(&name)
}

/// Maps a redis.conf directive to a Velodrome setting, or ignores or rejects it.
pub(crate) fn translate(name: &str, words: &[String]) -> Translation {
    if let Some(verdict) = redis_directives::verdict(name, words) {
        return verdict;
    }
    let text = words.join(" ");
    match name {
        // A template leaves such a line where its variable is not set.
        _ if words.is_empty() && name != "save" && is_known(name) => {
            Translation::Rejected("expected a value".into())
        }
        "bind" => {
            Translation::Sets("bind", redis_names::bind_list(words.iter().map(String::as_str)))
        }
        "protected-mode" => match settings::parse_bool(&text) {
            Ok(is_on) => Translation::Sets("insecure", settings::show_bool(!is_on)),
            Err(reason) => Translation::Rejected(reason),
        },
        "loglevel" => match redis_names::parse_level(&text) {
            Ok(level) => Translation::Sets("log-level", level.name().into()),
            Err(reason) => Translation::Rejected(reason),
        },
        // Valkey's other formats.
        "log-format" if ["legacy", "logfmt"].contains(&&*text) => Translation::Ignored(None),
        _ => match redis_names::find(name) {
            Some(Parameter::Mutable(setting) | Parameter::Immutable(setting)) => {
                Translation::Sets(setting, text)
            }
            Some(Parameter::Fixed(_)) => Translation::Ignored(None),
            None => match settings::find(name) {
                Some((setting, unit)) => {
                    Translation::Sets(setting.name, super::args::with_unit(&text, unit))
                }
                None => Translation::Unknown,
            },
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::Requirement;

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
        check("daemonize yes", Translation::Ignored(None));
        check("replicaof no one", Translation::Ignored(None));
        check("cluster-enabled no", Translation::Ignored(None));
        check("maxmemroy 1gb", Translation::Unknown);
        check("availability-zone a", sets("zone", "a"));
        check("acl-pubsub-default allchannels", sets("acl-pubsub-default", "allchannels"));
        check("min-slaves-to-write 1", sets("min-replicas-to-write", "1"));
        check("log-format legacy", Translation::Ignored(None));
        check("tls-replication yes", Translation::Ignored(Some(Requirement::ClusterTls)));
        for line in [
            "replicaof 10.0.0.1 6379",
            "rename-command FLUSHALL x",
            "cluster-enabled yes",
            "shutdown-on-sigterm save",
            "tls-ciphers HIGH",
            "tls-key-file-pass 0",
            "protected-mode maybe",
            "requirepass",
            "sentinel",
            "preload-file rdb:/a",
        ] {
            let name = line.split(' ').next().unwrap();
            let words: Vec<_> = line.split(' ').skip(1).map(str::to_owned).collect();
            assert!(matches!(translate(name, &words), Translation::Rejected(_)), "{line}");
        }
    }

    #[test]
    fn the_default_user_may_only_repeat_requirepass() {
        let hash = "#5e884898da28047151d0e56f8dc6292773603d0d6aabbdd62a11ef721d1542d8";
        for (line, password, expected) in [
            ("user default on nopass sanitize-payload ~* &* +@all", "", true),
            ("user default on nopass ~* &* +@all", "password", false),
            ("user default on sanitize-payload HASH ~* &* alldbs +@all", "password", true),
            ("user default on HASH ~* &* +@all", "an earlier password", false),
            ("user default on HASH ~* &* +@all", "", false),
            ("user default on nopass ~* &* +@all -flushall", "", false),
            ("user default on ~* &* +@all", "", false),
            ("user ann on nopass ~* &* +@all", "", false),
        ] {
            let line = line.replace("HASH", hash);
            let directives =
                read("redis.conf", &line, &|_| Ok(String::new()), INCLUDES_MAX, &mut Vec::new());
            assert_eq!(repeats_password(&directives[0], password), expected, "{line}");
        }
    }

    #[test]
    fn no_directive_is_listed_twice_or_hides_a_setting() {
        let names: Vec<_> = redis_directives::names().collect();
        for (index, name) in names.iter().enumerate() {
            assert!(!names[..index].contains(name), "{name}");
            assert_eq!(settings::find(name).is_some(), *name == "cluster-port", "{name}");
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
