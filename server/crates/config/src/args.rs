//! The command line. Flags, `--help` and `--version` are generated from the settings table.
//!
//! Flags may have a single dash (`-port 8080`, `-capacity=1000`), as in the Go caches that
//! Velodrome replaces. The command lines of Redis (`redis.conf --port 7000`) and memcached (`-p
//! 11211 -m 1024`) are accepted with their original meaning.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::error::{ConfigError, Origin, nearest};
use super::redis_conf::{self, Directive};
use super::setting::{Alias, Kind, Setting};
use super::{Config, memcached_flags, settings};

/// The parsed command line.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Arguments {
    /// `--help` or `--version`: print this and exit.
    pub print: Option<String>,
    /// `--check-config`.
    pub check_config: bool,
    /// `--config FILE`.
    pub file: Option<String>,
    /// Settings by canonical name, with their unparsed values.
    pub values: Vec<(&'static str, String)>,
    /// Options in Redis's syntax, which `values` override.
    pub directives: Vec<Directive>,
    /// memcached's flags that were accepted and ignored.
    pub ignored: Vec<String>,
    /// memcached's `-u`.
    pub user: Option<String>,
    /// `--port 0` or `-p 0` was given, which disables TCP in Redis and memcached.
    pub has_port_zero: bool,
    /// memcached's `-l` was given.
    pub has_memcached_address: bool,
    /// The peers were given as `--cache-nodes`.
    pub has_cache_nodes: bool,
    /// There is only `-v`, which is verbose in memcached but prints the version in Redis.
    pub is_only_verbose: bool,
}

/// The settings that `-h` shows.
const COMMON: [&str; 12] = [
    "bind",
    "resp-port",
    "memcached-port",
    "http-port",
    "requirepass",
    "max-memory",
    "eviction",
    "peers",
    "join",
    "cluster-secret-file",
    "data-dir",
    "appendonly",
];

/// Flags that are not in the settings table.
const GENERAL: [&str; 4] = ["config", "check-config", "help", "version"];

/// Parses the arguments; the first one is the program's name.
pub(crate) fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Arguments, ConfigError> {
    // Invalid UTF-8 becomes replacement characters, which then match no file or valid value.
    let mut args = args.into_iter().map(|arg| arg.to_string_lossy().into_owned());
    let program = args.next().unwrap_or_default();
    let mut args: Vec<String> = args.map(shorten_memcached_flag).collect();
    if args.first().is_some_and(|first| first == "help" || first == "version") {
        args[0].insert_str(0, "--");
    }
    let mut command = command(args.iter().any(|arg| arg == "-h"));
    let mut found = Arguments { is_only_verbose: args == ["-v"], ..Arguments::default() };
    let is_file = |word: &String| !word.starts_with('-') && word.contains(['.', '/']);
    if args.first().is_some_and(is_file) {
        let file = args.remove(0);
        if !file.ends_with(".toml") && !file.ends_with(".json") {
            // Redis's flag of this name is for its cluster bus, which no node has.
            args = extract_redis_options(args, |name, _| name != "cluster-port", &mut found);
        }
        found.file = Some(file);
    }
    // Without a redis.conf, treat an option as Redis's only if it cannot be one of our flags.
    let is_redis = |name: &str, words: usize| match name {
        "save" | "bind" => words > 1,
        _ => settings::find(name).is_none() && redis_conf::is_known(name),
    };
    args = extract_redis_options(args, is_redis, &mut found);
    let memcached = memcached_flags::extract(args, |arg| normalise_dashes(arg.to_owned()) != arg);
    let memcached = memcached.map_err(ConfigError::one)?;
    found.has_port_zero |=
        memcached.values.iter().any(|(name, text)| *name == "memcached-port" && text == "0");
    found.has_memcached_address = memcached.values.iter().any(|(name, _)| *name == "bind");
    found.values.extend(memcached.values);
    (found.ignored, found.user) = (memcached.ignored, memcached.user);
    let args =
        std::iter::once(program).chain(memcached.remaining.into_iter().map(normalise_dashes));
    match command.try_get_matches_from_mut(args) {
        Ok(matches) if found.file.is_some() && matches.contains_id("config") => {
            Err(ConfigError::one("two configuration files given: expected one"))
        }
        Ok(matches) => Ok(arguments(&matches, found)),
        Err(error) => match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
                Ok(Arguments { print: Some(error.render().to_string()), ..Arguments::default() })
            }
            _ => Err(usage_error(&error)),
        },
    }
}

/// Shortens memcached's long flags, except for the names that we or Redis have too.
fn shorten_memcached_flag(arg: String) -> String {
    let name = arg.trim_start_matches('-');
    let is_ours = settings::find(name.split('=').next().unwrap_or_default()).is_some();
    if is_ours || redis_conf::is_known(name) { arg } else { memcached_flags::shortened(arg) }
}

/// Extracts Redis options, such as `--save 60 1 --loglevel warning`, and returns the remaining
/// arguments. `is_redis` decides by an option's name and its number of values. `--name=value` is
/// never Redis syntax, so it is left in place.
fn extract_redis_options(
    args: Vec<String>,
    is_redis: impl Fn(&str, usize) -> bool,
    found: &mut Arguments,
) -> Vec<String> {
    let mut remaining = Vec::new();
    let mut args = args.into_iter().peekable();
    while let Some(arg) = args.next() {
        // As in Redis, one argument may have both a name and its values.
        let mut words = arg.strip_prefix("--").and_then(redis_conf::words_of).unwrap_or_default();
        if words.first().is_none_or(|name| name.contains('=') || GENERAL.contains(&&**name)) {
            remaining.push(arg);
            continue;
        }
        let name = words.remove(0);
        let is_switch = settings::find(&name).is_some_and(|it| it.0.kind == Kind::Switch);
        let attached = words.len();
        // A password may begin with a dash, and so may an address or a number.
        let is_value = |word: &str, is_first: bool| match word.as_bytes() {
            [b'-', b'-', ..] => false,
            [b'-', letter, ..] if letter.is_ascii_alphabetic() => is_first && !is_switch,
            _ => true,
        };
        while let Some(word) = args.next_if(|next| is_value(next, words.is_empty())) {
            words.push(word);
        }
        if !is_redis(&name, words.len()) {
            remaining.push(arg);
            remaining.extend(words.into_iter().skip(attached));
            continue;
        }
        if words.is_empty() && is_switch {
            words.push("yes".into());
        }
        found.has_port_zero |= name == "port" && words == ["0"];
        found.directives.push(Directive { origin: Origin::Flag(name.clone()), name, words });
    }
    remaining
}

/// Adds clap's matches to the Redis and memcached options that were `found` earlier.
fn arguments(matches: &ArgMatches, mut found: Arguments) -> Arguments {
    for (_, setting) in flags() {
        for Alias { name, unit } in setting.names() {
            if let Some(texts) = matches.get_many::<String>(name) {
                let texts: Vec<_> = texts.map(|text| with_unit(text, unit)).collect();
                found.values.push((setting.name, texts.join(",")));
            }
        }
    }
    found.has_cache_nodes = matches.contains_id("cache-nodes");
    found.check_config = matches.get_flag("check-config");
    found.file = found.file.or_else(|| matches.get_one::<String>("config").cloned());
    found.has_port_zero |= matches.get_one::<String>("port").is_some_and(|port| port == "0");
    found
}

/// The settings that have a flag, with their headings.
fn flags() -> impl Iterator<Item = (&'static str, &'static Setting)> {
    settings::all().filter(|(_, setting)| setting.kind != Kind::SecretWithoutFlag)
}

/// Appends the unit that the setting's name implies, unless the text has its own.
pub(crate) fn with_unit(text: &str, unit: &str) -> String {
    let text = text.trim();
    let bare = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    if bare { format!("{text}{unit}") } else { text.to_string() }
}

/// Turns `-port` into `--port` if that is a flag; leaves everything else unchanged.
fn normalise_dashes(arg: String) -> String {
    let Some(rest) = arg.strip_prefix('-') else { return arg };
    let name = rest.split_once('=').map_or(rest, |(name, _)| name);
    let known = settings::find(name).is_some() || GENERAL.contains(&name);
    if known { format!("-{arg}") } else { arg }
}

fn command(is_help_short: bool) -> Command {
    let defaults = Config::default();
    let mut command = Command::new("velodrome")
        .version(crate::version::text())
        .about("Velodrome: a distributed, thread-per-core in-memory cache for Redis, memcached \
                and HTTP clients")
        .max_term_width(100)
        .override_usage(
            "velodrome [FLAGS]\n       velodrome local|cluster|keys|top|doctor|data|ready|api-key|tune --help",
        )
        .disable_help_flag(true)
        .disable_version_flag(true)
        .after_help(if is_help_short { EXAMPLES.to_owned() } else { [VARIABLES, EXAMPLES, MORE_EXAMPLES].concat() });
    for (heading, setting) in flags() {
        let is_hidden = is_help_short && !COMMON.contains(&setting.name);
        command = command.arg(flag(setting, heading, &defaults).hide(is_hidden));
        for alias in setting.aliases {
            let hidden = Arg::new(alias.name).long(alias.name).hide(true);
            command = command.arg(hidden.conflicts_with(setting.name).action(action(setting)));
        }
    }
    let general = |name: &'static str, action, help: &'static str| {
        Arg::new(name).long(name).action(action).help(help).help_heading("General")
    };
    let config = "Configuration file in TOML or JSON, with flag names as keys, such as max_memory = \
                  \"4gb\". A redis.conf is also accepted, here or as the first argument";
    let check = "Validate the configuration, print each value and its source, and exit";
    let help = "Print the common settings with -h, and all with --help";
    command
        .arg(general("config", ArgAction::Set, config).value_name("FILE"))
        .arg(general("check-config", ArgAction::SetTrue, check))
        .arg(general("help", ArgAction::Help, help).short('h'))
        .arg(general("version", ArgAction::Version, "Print the version").short('V'))
}

const VARIABLES: &str = "\
Flags override environment variables, which override the file. Every flag has a variable:
--max-memory is VELODROME_MAX_MEMORY. PORT, NODE_ID, MAX_SIZE, MAX_MEMORY_MB, DEFAULT_TTL,
CACHE_NODES, HEALTH_CHECK_INTERVAL and VIRTUAL_NODES are also accepted, except with a redis.conf or
a memcached.conf.

";

const EXAMPLES: &str = "\
Examples:
  velodrome                                      standalone node on 127.0.0.1:6379
  velodrome --bind 0.0.0.0 --config node.toml    accept remote clients; password set in the file
  velodrome /etc/redis/redis.conf                start from an existing Redis configuration
  velodrome local                                three-node test cluster on this host
  velodrome doctor                               diagnose a node and its host";

const MORE_EXAMPLES: &str = "
  velodrome --shards 4 --max-memory 4gb          four shards, 4 GiB of data
  velodrome -p 11211 -m 1024                     start with memcached's flags
  velodrome top                                  live per-shard activity
  velodrome keys --tree                          memory usage by key prefix
  velodrome cluster status                       cluster membership and node health
  velodrome tune check                           check kernel and host settings
  velodrome --bind 0.0.0.0 --config node.toml --cluster-secret-file secret --peers a,b,c
                                                 three-node cluster; run this on the hosts a, b, c";

fn action(setting: &Setting) -> ArgAction {
    if setting.kind == Kind::List { ArgAction::Append } else { ArgAction::Set }
}

fn flag(setting: &'static Setting, heading: &'static str, defaults: &Config) -> Arg {
    let default = (setting.show)(defaults);
    let help = match default.as_str() {
        "" | "no" => setting.help.to_string(),
        default => format!("{} [default: {default}]", setting.help),
    };
    let arg = Arg::new(setting.name).long(setting.name).help(help).help_heading(heading);
    let arg = arg.action(action(setting));
    if setting.kind == Kind::Switch {
        return arg.num_args(0..=1).default_missing_value("yes").value_name("yes|no");
    }
    // Lets `-1` be a value instead of a flag.
    arg.value_name(setting.value).allow_negative_numbers(true)
}

/// Turns a clap error into a one-line message, suggesting a similar flag for an unknown one.
fn usage_error(error: &clap::Error) -> ConfigError {
    let invalid_arg =
        error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    // What follows a space may be a password.
    let invalid_arg = invalid_arg.split(' ').next().unwrap_or_default();
    let bare = invalid_arg.trim_start_matches('-');
    let text = match error.kind() {
        ErrorKind::UnknownArgument if !invalid_arg.starts_with('-') => format!(
            "unexpected argument '{invalid_arg}': expected flags, or a subcommand (local, cluster, \
             keys, top, doctor, data, ready, api-key, tune) as the first argument; pass a \
             configuration file with --config FILE"
        ),
        ErrorKind::UnknownArgument => match nearest(bare, settings::all().map(|(_, s)| s.name)) {
            Some("cluster-secret") => {
                "the cluster secret has no flag, because command lines are visible to other \
                 users: set VELODROME_CLUSTER_SECRET or use --cluster-secret-file"
                    .into()
            }
            Some(name) => format!("unknown flag {invalid_arg}: did you mean --{name}?"),
            None => format!("unknown flag {invalid_arg}: see velodrome --help"),
        },
        _ => {
            let rendered = error.render().to_string();
            let first = rendered.lines().next().unwrap_or_default();
            first.trim_start_matches("error: ").to_string()
        }
    };
    ConfigError::one(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(args: &[&str]) -> Result<Arguments, ConfigError> {
        parse(std::iter::once("velodrome").chain(args.iter().copied()).map(OsString::from))
    }

    #[test]
    fn single_dash_flags_and_aliases() {
        let parsed = read(&["-port", "8081", "-capacity=1000", "--bind", "::1", "--bind", "*"]);
        let expected = [("bind", "::1,*"), ("http-port", "8081"), ("max-items", "1000")];
        assert_eq!(parsed.unwrap().values, expected.map(|(n, t)| (n, t.to_string())));
        let parsed = read(&["--max-memory-mb", "64", "--slowlog-log-slower-than", "-1"]).unwrap();
        assert!(parsed.values.contains(&("max-memory", "64mb".into())), "{parsed:?}");
        assert!(parsed.values.contains(&("slowlog-log-slower-than", "-1".into())), "{parsed:?}");
    }

    #[test]
    fn redis_and_memcached_arguments_are_accepted() {
        let check = |line: &str, directives: &[&str], values: &[(&'static str, &str)]| {
            let parsed = read(&line.split(' ').collect::<Vec<_>>()).unwrap();
            let shown = |it: &Directive| format!("{} {}", it.name, it.words.join(" "));
            assert_eq!(parsed.directives.iter().map(shown).collect::<Vec<_>>(), directives);
            let values: Vec<_> =
                values.iter().map(|(name, text)| (*name, text.to_string())).collect();
            assert_eq!(parsed.values, values, "{line}");
        };
        check(
            "redis.conf --port 7000 --save 60 1 --http-port=0 --cluster-port 7 --insecure -m 64",
            &["port 7000", "save 60 1", "insecure yes"],
            &[("max-memory", "64mb"), ("http-port", "0"), ("cluster-port", "7")],
        );
        check(
            "-p 11212 --memory-limit=64 --port 0",
            &[],
            &[("memcached-port", "11212"), ("max-memory", "64mb"), ("http-port", "0")],
        );
        check(
            "--save 60 1 --loglevel warning --appendonly no --protected-mode no --maxmemory 1gb",
            &["save 60 1", "loglevel warning", "protected-mode no"],
            &[("max-memory", "1gb"), ("appendonly", "no")],
        );
        let both = read(&["velodrome.toml", "--config", "b.toml"]).unwrap_err();
        assert!(both.to_string().contains("two configuration files"));
    }

    #[test]
    fn errors_are_one_line() {
        for (args, fragment) in [
            (&["--shard", "2"][..], "did you mean --shards?"),
            (&["--colour"][..], "see velodrome --help"),
            (&["--cluster-secret", "x"][..], "--cluster-secret-file"),
            (&["apply", "tune"][..], "as the first argument"),
            (&["--shards"][..], "--shards"),
            (&["--shards", "1", "--shards", "2"][..], "--shards"),
            (&["--port", "1", "--http-port", "2"][..], "cannot be used with"),
        ] {
            let problems = read(args).unwrap_err().problems;
            assert_eq!(problems.len(), 1);
            assert!(problems[0].contains(fragment), "{problems:?}");
            assert!(!problems[0].contains('\n'), "{problems:?}");
        }
    }

    #[test]
    fn short_help_has_only_the_common_settings() {
        let help = read(&["-h"]).unwrap().print.unwrap();
        let shown =
            flags().map(|(_, it)| it.name).filter(|it| help.contains(&format!("\n      --{it} ")));
        assert_eq!(shown.collect::<Vec<_>>(), COMMON);
        assert!(help.lines().count() <= 60, "{help}");
    }

    #[test]
    fn help_lists_every_setting_within_100_columns() {
        let help = read(&["--help"]).unwrap().print.unwrap();
        for line in help.lines() {
            assert!(line.chars().count() <= 100, "too wide: {line}");
        }
        assert!(help.contains("velodrome tune check"), "{help}");
        for (heading, setting) in settings::all() {
            assert!(help.contains(&format!("\n{heading}:\n")), "{heading}");
            assert!(help.contains(&format!("--{}", setting.name)), "{}", setting.name);
        }
        assert!(read(&["-V"]).unwrap().print.unwrap().starts_with("velodrome "));
    }
}
