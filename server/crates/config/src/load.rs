//! Loads the configuration. Flags override the environment, which overrides the file, which
//! overrides the defaults.
//!
//! Every value is checked, even one that is overridden.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use super::args::{self, Arguments, with_unit};
use super::error::{ConfigError, Origin};
use super::redis_conf::{self, INCLUDES_MAX};
use super::rules::Requirement;
use super::setting::{Alias, Setting, env_name};
use super::settings::FILE_LEN_MAX;
use super::unknown::UnknownName;
use super::{Config, file, memcached_flags, ports, rules, sections, settings};

/// Set when a node re-executes itself to join a cluster: the peers to use, overriding its settings.
pub const INVITATION_VAR: &str = "VELODROME_INVITATION";
/// Set when a member re-executes itself: its name, which is new if another node has the former one.
pub const RENAMED_VAR: &str = "VELODROME_RENAMED";

/// The environment variable that names the configuration file.
const CONFIG_FILE_VAR: &str = "VELODROME_CONFIG";
/// Lets tests forbid shortcuts of the request path: `borrow`, `direct`, or both with a comma.
pub const FORBID_ROUTES_VAR: &str = "VELODROME_FORBID_ROUTES";
/// Lets tests make `--compression dictionary` compress every string when it is written.
pub(crate) const COMPRESS_ALL_VAR: &str = "VELODROME_COMPRESS_ALL";
/// `VELODROME_*` variables that are not settings. The last seven are used by tests.
const NON_SETTING_VARS: [&str; 13] = [
    CONFIG_FILE_VAR,
    INVITATION_VAR,
    RENAMED_VAR,
    "VELODROME_EXPORT_URL",
    "VELODROME_IMPORT_URL",
    "VELODROME_LOCAL_PARENT",
    FORBID_ROUTES_VAR,
    COMPRESS_ALL_VAR,
    "VELODROME_BINARY",
    "VELODROME_SEED",
    "VELODROME_SEEDS",
    "VELODROME_SKIPS",
    "VELODROME_KILLS",
];

/// The settings that list the nodes of a cluster.
const NODE_LISTS: [&str; 2] = ["peers", "join"];

/// The environment variables of a process.
pub(crate) type Environment = BTreeMap<String, String>;

/// Reads a whole file as text.
pub(crate) type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<String>;

/// The format of a configuration file.
pub(crate) enum Format {
    /// A memcached.conf with these flags.
    Memcached(Vec<String>),
    Redis,
    TomlOrJson,
}

impl Format {
    pub(crate) fn of(path: &str, text: &str) -> Format {
        // A file of comments alone still brings the defaults of its server.
        let is_blank = || {
            let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
            lines.all(|line| line.is_empty() || line.starts_with('#'))
        };
        let name = path.rsplit('/').next().unwrap_or_default();
        match memcached_flags::in_file(text) {
            _ if path.ends_with(".toml") || path.ends_with(".json") => Format::TomlOrJson,
            Some(flags) => Format::Memcached(flags),
            None if text.len() <= FILE_LEN_MAX && redis_conf::is_redis_conf(text) => Format::Redis,
            None if (name.contains("redis") || name.contains("valkey")) && is_blank() => {
                Format::Redis
            }
            None if name.contains("memcached") && is_blank() => Format::Memcached(Vec::new()),
            None => Format::TomlOrJson,
        }
    }
}

/// A server whose configuration file a node can start from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Server {
    Redis,
    Memcached,
}

/// What the command line asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start the node.
    Start,
    /// Print `Loaded::table` and exit with code 0.
    CheckConfig,
    /// Print this text (`--help`, `--version`) and exit with code 0.
    Print(String),
}

/// A configuration, the origins of its values, and what to do with it.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The effective configuration.
    pub config: Config,
    /// What to do with it.
    pub action: Action,
    /// Informational messages for the server log.
    pub notices: Vec<String>,
    /// Warnings for the server log about probable mistakes.
    pub warnings: Vec<String>,
    /// The path of the configuration file; empty if there is none.
    pub file: String,
    /// The user that a node started by root runs as, from memcached's `-u`.
    pub user: Option<String>,
    /// The server for which that file was written, if not this one.
    pub(crate) replaces: Option<Server>,
    /// By the name of the setting.
    pub(crate) origins: BTreeMap<&'static str, Origin>,
    /// The `NODE_LISTS` as they were written, because parsing reduces a remote URL to its host.
    node_lists: BTreeMap<&'static str, String>,
    /// Only while the sources are applied: any problem fails the load.
    pub(crate) problems: Vec<String>,
    /// What ignored lines require once all sources are applied.
    pub(crate) requirements: Vec<(Origin, Requirement)>,
}

impl Loaded {
    /// Where the value of a setting comes from. `name` is its flag without dashes.
    pub fn origin(&self, name: &str) -> Option<&Origin> {
        self.origins.get(name)
    }

    /// The output of `--check-config`: each setting with its value and origin, under its heading, and
    /// then the notices, which say what is ignored.
    pub fn table(&self) -> String {
        let rows = || settings::all().map(|(_, setting)| setting.shown(&self.config));
        let name_width = settings::all().map(|(_, setting)| setting.name.len()).max().unwrap_or(0);
        let value_width = rows().map(|value| value.chars().count().clamp(1, 32)).max().unwrap_or(0);
        let row = |setting: &Setting| {
            let (name, value) = (setting.name, setting.shown(&self.config));
            let value = if value.is_empty() { "-" } else { &value };
            format!("  {name:name_width$}  {value:value_width$}  {}\n", self.origins[name])
        };
        let sections = settings::HELP_SECTIONS.map(|(heading, settings)| {
            format!("{heading}\n{}", settings.iter().map(row).collect::<String>())
        });
        let notes: String = self.notices.iter().map(|notice| format!("  - {notice}\n")).collect();
        sections.join("\n") + if notes.is_empty() { "" } else { "\nNotes\n" } + &notes
    }
}

impl Config {
    /// Loads the configuration from this process's arguments, environment and files.
    ///
    /// # Errors
    /// See `load`.
    pub fn load_from_process() -> Result<Loaded, ConfigError> {
        Config::load(std::env::args_os(), environment(), &read_to_limit)
    }

    /// The configuration that a node started in this environment would have, from the variables and
    /// the file that they name. Invalid values are ignored.
    pub fn from_environment() -> Config {
        let mut loaded = Loaded::new(Action::Start);
        loaded.apply_file_and_environment(&environment(), None, &read_to_limit);
        ports::restrict_unnamed(&mut loaded, &Arguments::default());
        loaded.config
    }

    /// Loads the configuration. `args` begins with the program's name.
    ///
    /// # Errors
    /// Lists every unknown name and every invalid value, each with its source and what was expected.
    pub fn load(
        args: impl IntoIterator<Item = OsString>,
        env: BTreeMap<String, String>,
        read_file: ReadFile<'_>,
    ) -> Result<Loaded, ConfigError> {
        let arguments = args::parse(args)?;
        if let Some(text) = arguments.print {
            return Ok(Loaded::new(Action::Print(text)));
        }
        let action = if arguments.check_config { Action::CheckConfig } else { Action::Start };
        let mut loaded = Loaded::new(action);
        loaded.apply_file_and_environment(&env, arguments.file.clone(), read_file);
        loaded.judge_unknown_variables(&env);
        loaded.apply_flags(&arguments);
        ports::restrict_unnamed(&mut loaded, &arguments);
        if arguments.is_only_verbose {
            loaded
                .notices
                .push("-v starts a node, as in memcached: --version prints the version".into());
        }
        if let Some(nodes) = env.get(INVITATION_VAR) {
            let origin = Origin::Environment(INVITATION_VAR.into());
            loaded.apply(settings::named("peers"), nodes, origin);
            loaded.config.join.clear();
        }
        loaded.spread_foreign_cluster(arguments.has_cache_nodes);
        loaded.read_secret(read_file);
        if loaded.replaces == Some(Server::Redis) {
            redis_conf::apply_defaults(&mut loaded, read_file);
        }
        loaded.check();
        if loaded.problems.is_empty() {
            Ok(loaded)
        } else {
            Err(ConfigError { problems: loaded.problems })
        }
    }
}

/// Reads a text file up to one byte beyond the limit, so that an endless device is rejected like
/// any other file that is too long.
pub(crate) fn read_to_limit(path: &Path) -> io::Result<String> {
    let mut text = Vec::new();
    File::open(path)?.take(FILE_LEN_MAX as u64 + 1).read_to_end(&mut text)?;
    // Tolerate invalid UTF-8, which is harmless in comments.
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Rejects text that would be misread: with only CR as line ends, a first comment hides all the rest.
fn check_encoding(text: String) -> io::Result<String> {
    if text.starts_with("\u{fffd}\u{fffd}") && text.contains('\0') {
        return Err(io::Error::other("it is in UTF-16: save it as UTF-8"));
    }
    if text.lines().any(|line| line.trim().contains('\r')) {
        return Err(io::Error::other("its lines end with CR alone: save it with LF or CRLF"));
    }
    Ok(text)
}

/// This process's environment. Invalid UTF-8 becomes replacement characters, which a setting's
/// parser rejects where it matters.
pub(crate) fn environment() -> Environment {
    let text = |text: OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect()
}

/// Whether this is a service-link variable, which Kubernetes and Docker inject with the address of
/// each service.
fn is_service_link(name: &str, text: &str) -> bool {
    let is_address = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| text.starts_with(scheme));
    // As in `VELODROME_PORT_6379_TCP_ADDR`.
    let has_port_number =
        name.split("_PORT_").skip(1).any(|rest| rest.starts_with(|it: char| it.is_ascii_digit()));
    let markers = ["_SERVICE_HOST", "_SERVICE_PORT", "_ENV_"];
    is_address && name.contains("_PORT")
        || has_port_number
        || markers.iter().any(|marker| name.contains(marker))
}

impl Loaded {
    fn new(action: Action) -> Loaded {
        Loaded {
            config: Config::default(),
            action,
            notices: Vec::new(),
            warnings: Vec::new(),
            file: String::new(),
            user: None,
            replaces: None,
            origins: settings::all().map(|(_, setting)| (setting.name, Origin::Default)).collect(),
            node_lists: BTreeMap::new(),
            problems: Vec::new(),
            requirements: Vec::new(),
        }
    }

    /// Applies the file, then the environment. `file` overrides `VELODROME_CONFIG`.
    fn apply_file_and_environment(
        &mut self,
        env: &Environment,
        file: Option<String>,
        read_file: ReadFile<'_>,
    ) {
        // An empty variable counts as not set, because compose files often pass one.
        let env = |name: &str| env.get(name).filter(|text| !text.trim().is_empty()).cloned();
        if let Some(path) = file.or_else(|| env(CONFIG_FILE_VAR)) {
            self.apply_file(&path, read_file);
            self.file = path;
        }
        self.apply_foreign_variables(&env);
        self.apply_environment(&env);
    }

    /// Rejects or warns of each `VELODROME_*` variable that matches no setting.
    fn judge_unknown_variables(&mut self, env: &Environment) {
        let names = settings::all().flat_map(|(_, it)| it.names()).map(|it| env_name(it.name));
        let known: Vec<String> = names.chain(NON_SETTING_VARS.map(str::to_owned)).collect();
        for (name, text) in env {
            let Some(unprefixed) = name.strip_prefix("VELODROME_") else { continue };
            if known.contains(name) || text.trim().is_empty() || is_service_link(name, text) {
                continue;
            }
            let origin = Origin::Environment(name.clone());
            self.report_unknown(&UnknownName::of_variable(unprefixed), &origin);
        }
    }

    /// Records an unknown name as a problem or as a warning.
    pub(crate) fn report_unknown(&mut self, unknown: &UnknownName, origin: &Origin) {
        let message = origin.error_message(&unknown.message(origin));
        match unknown.stops_start(origin) {
            true => self.problems.push(message),
            false => self.warnings.push(message),
        }
    }

    /// Reports the settings from `source` that were accepted and ignored.
    fn report_ignored(&mut self, source: &str, mut names: Vec<String>) {
        names.sort();
        names.dedup();
        if !names.is_empty() {
            self.notices
                .push(format!("{source} has settings that are ignored: {}", names.join(", ")));
        }
    }

    /// Parses `text` into `setting` and records its origin. An invalid value goes to `problems`.
    pub(crate) fn apply(&mut self, setting: &Setting, text: &str, origin: Origin) {
        // A script passes an empty password where its variable is not set. Only a later line of a
        // redis.conf means it, as in Redis.
        let is_directive =
            self.replaces == Some(Server::Redis) && matches!(origin, Origin::File { .. });
        if setting.name == "requirepass"
            && text.is_empty()
            && !is_directive
            && self.config.requirepass.is_some()
        {
            let kept =
                format!("it is empty, so the password from {} stays", self.origins[setting.name]);
            return self.warnings.push(origin.error_message(&kept));
        }
        if NODE_LISTS.contains(&setting.name) {
            self.node_lists.insert(setting.name, text.into());
        }
        match (setting.set)(&mut self.config, text) {
            Ok(()) => _ = self.origins.insert(setting.name, origin),
            Err(reason) => self.problems.push(origin.error_message(&reason)),
        }
    }

    /// Makes `spread` the default if the nodes are listed as for another cache: by HTTP URL, or under
    /// that cache's name for the list. Its users expect a hash ring.
    fn spread_foreign_cluster(&mut self, has_cache_nodes: bool) {
        let has_foreign_name = |name: &str| match &self.origins[name] {
            Origin::Default | Origin::DefaultOf(_) => false,
            Origin::File { key, .. } => key != name,
            Origin::Environment(variable) => variable.ends_with("CACHE_NODES"),
            Origin::Flag(_) => has_cache_nodes,
        };
        let mut lists = self.node_lists.iter().filter(|(_, text)| !text.is_empty());
        let foreign = lists.find(|(name, text)| text.contains("://") || has_foreign_name(name));
        if let Some((name, _)) = foreign
            && self.origins["primaries"] == Origin::Default
        {
            let origin = self.origins[name].clone();
            self.apply(settings::named("primaries"), "spread", origin);
        }
    }

    /// Applies a configuration file: a redis.conf, a memcached.conf, or flat or nested TOML or JSON.
    fn apply_file(&mut self, path: &str, read_file: ReadFile<'_>) {
        let read_file: ReadFile<'_> = &|path| read_file(path).and_then(check_encoding);
        let text = match read_file(Path::new(path)) {
            Ok(text) => text,
            Err(error) => {
                return self.problems.push(format!("{path}: the file cannot be read: {error}"));
            }
        };
        match Format::of(path, &text) {
            Format::Memcached(flags) => return self.apply_memcached_conf(path, flags),
            Format::Redis => return self.apply_redis_conf(path, &text, read_file),
            Format::TomlOrJson => {}
        }
        let entries = match file::entries(path, &text) {
            Ok(entries) => entries,
            Err(problems) => {
                let located = |(line, text)| format!("{path} line {line}: {text}");
                return self.problems.extend(problems.into_iter().map(located));
            }
        };
        if entries.iter().any(|entry| entry.key.contains('.')) {
            let is_json = file::is_json(path, text.trim_start_matches('\u{feff}'));
            let ignored = sections::apply(self, path, entries, is_json);
            return self.report_ignored(path, ignored);
        }
        let mut lines = BTreeMap::new();
        for file::Entry { key, text, line, .. } in entries {
            let origin = Origin::File { path: path.into(), line, key: key.clone() };
            let reason = match settings::find(&key.replace('_', "-")) {
                None => file::unknown_key(&key),
                Some((setting, _)) if let Some(first) = lines.get(setting.name) => {
                    format!("{} is already set on line {first}", setting.file_key())
                }
                Some((setting, unit)) => {
                    lines.insert(setting.name, line);
                    self.apply(setting, &with_unit(&text, unit), origin);
                    continue;
                }
            };
            self.problems.push(origin.error_message(&reason));
        }
    }

    fn apply_memcached_conf(&mut self, path: &str, flags: Vec<String>) {
        self.replaces = Some(Server::Memcached);
        let extracted = match memcached_flags::extract(flags, |_| false) {
            Ok(extracted) => extracted,
            Err(reason) => return self.problems.push(format!("{path}: {reason}")),
        };
        if let Some(flag) = extracted.remaining.first() {
            self.problems.push(format!("{path}: unknown memcached flag {flag}"));
        }
        self.user = extracted.user;
        for (name, text) in &extracted.values {
            let origin = Origin::File { path: path.into(), line: 1, key: (*name).into() };
            self.apply(settings::named(name), text, origin);
        }
        self.report_ignored(path, extracted.ignored);
    }

    /// Applies a redis.conf. Redis's defaults apply where they retain more data than ours.
    fn apply_redis_conf(&mut self, path: &str, text: &str, read_file: ReadFile<'_>) {
        self.replaces = Some(Server::Redis);
        for (name, text) in [("eviction", "noeviction"), ("stop-writes-on-bgsave-error", "yes")] {
            self.apply(settings::named(name), text, Origin::DefaultOf(path.into()));
        }
        let directives = redis_conf::read(path, text, read_file, INCLUDES_MAX, &mut self.problems);
        let ignored = redis_conf::apply(self, &directives);
        self.report_ignored(path, ignored);
    }

    /// Applies the variables of other caches, which lack our prefix. Redis and memcached read none, so
    /// beside their files such a variable belongs to an application.
    fn apply_foreign_variables(&mut self, env: &dyn Fn(&str) -> Option<String>) {
        let mut ignored = Vec::new();
        for (_, setting) in settings::all() {
            for &Alias { name, unit } in setting.env {
                let Some(text) = env(name) else { continue };
                if self.replaces.is_some() {
                    ignored.push(name.to_owned());
                    continue;
                }
                self.notices.push(format!("environment {name} is read as --{}", setting.name));
                self.apply(setting, &with_unit(&text, unit), Origin::Environment(name.into()));
            }
        }
        self.report_ignored("the environment", ignored);
    }

    /// Applies the `VELODROME_*` variables. A setting's own name overrides its aliases.
    fn apply_environment(&mut self, env: &dyn Fn(&str) -> Option<String>) {
        for (_, setting) in settings::all() {
            for alias in setting.aliases {
                let name = env_name(alias.name);
                if let Some(text) = env(&name).filter(|text| !is_service_link(&name, text)) {
                    self.apply(setting, &with_unit(&text, alias.unit), Origin::Environment(name));
                }
            }
            let name = setting.env_name();
            let Some(text) = env(&name) else { continue };
            // Kubernetes sets such variables in every container if a service has a matching name.
            if setting.name.ends_with("-port") && is_service_link(&name, &text) {
                self.notices.push(format!("{name}={text} is a service link, not a port: ignored"));
                continue;
            }
            self.apply(setting, &text, Origin::Environment(name));
        }
    }

    /// Reads the cluster secret from `cluster-secret-file`, if that is set.
    fn read_secret(&mut self, read_file: ReadFile<'_>) {
        let Some(path) = self.config.cluster_secret_file.clone() else { return };
        let shown_path = path.display();
        if self.config.cluster_secret.is_some() {
            let both = "cluster-secret and cluster-secret-file are both set: expected one of them";
            return self.problems.push(both.into());
        }
        let secret = read_file(&path).map_err(|error| format!("cannot be read: {error}"));
        // Running members include the mark in their secret, so it cannot be dropped.
        if secret.as_ref().is_ok_and(|text| text.starts_with('\u{feff}')) {
            self.warnings.push(format!(
                "cluster-secret-file: {shown_path} begins with a byte-order mark, which is part of \
                 the secret: give every node this same file"
            ));
        }
        match secret.and_then(|text| settings::cluster_secret(&text)) {
            Ok(Some(secret)) => self.config.cluster_secret = Some(secret),
            Ok(None) => self.problems.push(format!("cluster-secret-file: {shown_path} is empty")),
            Err(reason) => {
                self.problems.push(format!("cluster-secret-file: {shown_path}: {reason}"))
            }
        }
    }

    fn apply_flags(&mut self, arguments: &Arguments) {
        let ignored = redis_conf::apply(self, &arguments.directives);
        let ignored =
            ignored.iter().map(|name| format!("--{name}")).chain(arguments.ignored.clone());
        self.report_ignored("the command line", ignored.collect());
        for (name, text) in &arguments.values {
            self.apply(settings::named(name), text, Origin::Flag(name.to_string()));
        }
        self.user = arguments.user.clone().or(self.user.take());
    }

    /// Checks the configuration as a whole.
    fn check(&mut self) {
        let config = &self.config;
        for (origin, requirement) in &self.requirements {
            self.problems.extend(requirement.violation(config).map(|it| origin.error_message(it)));
        }
        self.problems.extend(rules::violations(config));
        if config.tls.certificate.is_some() && !config.has_tls_port() && !config.tls_cluster {
            let warning = "tls-cert-file is not used, and nothing is encrypted: set tls-port";
            self.warnings.push(warning.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::MemoryLimit;
    use crate::setting::Kind;

    /// Loads from flags, variables and one file: `node.toml`, or JSON if its text begins with `{`.
    fn load(
        flags: &[&str],
        env: &[(&str, &str)],
        file: Option<&str>,
    ) -> Result<Loaded, ConfigError> {
        let mut args = vec!["velodrome"];
        args.extend(flags);
        if file.is_some() {
            args.extend(["--config", "node.conf"]);
        }
        let env = env.iter().map(|(name, text)| (name.to_string(), text.to_string())).collect();
        let read_file = |path: &Path| match file {
            Some(text) if path == Path::new("node.conf") => Ok(text.to_string()),
            _ if path.ends_with("more.conf") => Ok("maxclients 50\r\n".to_string()),
            _ if path == Path::new("secret") => Ok("0123456789abcdef\n".to_string()),
            _ => Err(io::Error::from(io::ErrorKind::NotFound)),
        };
        Config::load(args.into_iter().map(OsString::from), env, &read_file)
    }

    fn check_rejected(flags: &[&str], env: &[(&str, &str)], file: Option<&str>, expected: &[&str]) {
        let problems = load(flags, env, file).unwrap_err().problems;
        assert_eq!(problems.len(), expected.len(), "{problems:#?}");
        for (problem, fragment) in problems.iter().zip(expected) {
            assert!(problem.contains(fragment), "{fragment} is not in {problem}");
        }
    }

    #[test]
    fn precedence_is_flags_environment_file_defaults() {
        let file = "shards = 1\ndatabases = 4\nmaxclients = 50\n";
        let env = [("VELODROME_SHARDS", "2"), ("VELODROME_DATABASES", "5")];
        let loaded = load(&["--shards", "3"], &env, Some(file)).unwrap();
        let config = &loaded.config;
        assert_eq!((config.shards, config.databases, config.maxclients), (Some(3), 5, 50));
        assert_eq!(config.resp_port, 6379);
        assert_eq!(loaded.origin("shards"), Some(&Origin::Flag("shards".into())));
        assert_eq!(
            loaded.origin("databases").unwrap().to_string(),
            "environment VELODROME_DATABASES"
        );
        assert_eq!(loaded.origin("maxclients").unwrap().to_string(), "node.conf line 3");
        assert_eq!(loaded.origin("resp-port"), Some(&Origin::Default));
        assert_eq!(loaded.action, Action::Start);
    }

    #[test]
    fn every_setting_can_be_set_by_flag_environment_toml_and_json() {
        // Persistence needs a directory, and TLS needs certificates.
        let paths = [
            ("VELODROME_DATA_DIR", "/tmp/x"),
            ("VELODROME_TLS_CERT_FILE", "/tmp/x"),
            ("VELODROME_TLS_KEY_FILE", "/tmp/x"),
            ("VELODROME_TLS_CA_CERT_FILE", "/tmp/x"),
        ];
        for (_, setting) in settings::all() {
            let text = match setting.name {
                "bind" => "::1",
                "unix-socket" | "data-dir" => "/tmp/x",
                "tls-cert-file" | "tls-key-file" | "tls-ca-cert-file" => "/tmp/x",
                "tls-auth-clients" => "optional",
                "tls-auth-clients-user" => "CN",
                "tls-protocols" => "TLSv1.3",
                "tls-cluster" | "http-probes-only" => "yes",
                "insecure" | "port-per-core" | "appendonly" => "yes",
                "stop-writes-on-bgsave-error" => "yes",
                "appendfsync" => "always",
                "save" => "60 1",
                "client-output-buffer-limit" => "normal 1 2 3 slave 4 5 6 pubsub 7 8 9",
                "recover" => "truncate",
                "acl-pubsub-default" => "allchannels",
                "latency-tracking" => "no",
                "cluster-secret" => "fedcba9876543210",
                "cluster-secret-file" => "secret",
                "primaries" => "spread",
                "unclean-failover" => "yes",
                "consistency" => "all",
                "read-preference" => "nearest",
                "on-uncertain" => "error",
                "requirepass" => "secret",
                "eviction" => "lru",
                "compression" => "zstd",
                "cores" => "0-1",
                "driver" => "epoll",
                "node-id" | "memcached-user" => "a",
                "reserve-databases" => "3=10%",
                "peers" | "join" | "announce" | "moving-address" => "b:1",
                "cors-origins" => "https://a.example",
                "cluster-mode" => "off",
                "log-format" => "json",
                "log-level" => "debug",
                "max-memory" | "client-memory-max" => "8mb",
                "metrics-redis-names" | "metrics-key-names" | "alert-queue-eviction" => "no",
                "notify-keyspace-events" => "AKE",
                "alert-hit-ratio" | "alert-memory" => "0.5",
                "bf-error-rate" => "0.1",
                _ => "7",
            };
            let needs = ["sentinel-tls-port", "tls-auth-clients-user"].contains(&setting.name);
            let needs = needs.then_some(("VELODROME_TLS_PORT", "8"));
            let paths: Vec<_> = paths.into_iter().chain(needs).collect();
            let flag = format!("--{}", setting.name);
            let by_env = load(&[], &[&[(&*setting.env_name(), text)], &paths[..]].concat(), None)
                .unwrap()
                .config;
            let by_flag = match setting.kind {
                Kind::SecretWithoutFlag => by_env.clone(),
                _ => load(&[&flag, text], &paths, None).unwrap().config,
            };
            let toml = format!("{} = '{text}'", setting.file_key());
            let by_toml = load(&[], &paths, Some(&toml)).unwrap().config;
            let json = format!("{{\"{}\": \"{text}\"}}", setting.file_key());
            let by_json = load(&[], &paths, Some(&json)).unwrap().config;
            assert_eq!((setting.show)(&by_flag), text, "{}", setting.name);
            assert_eq!((&by_env, &by_toml, &by_json), (&by_flag, &by_flag, &by_flag), "{flag}");
        }
    }

    #[test]
    fn aliases_from_other_caches_are_accepted() {
        let env = [
            ("PORT", ":8081"),
            ("NODE_ID", "n1"),
            ("MAX_SIZE", "1000"),
            ("MAX_MEMORY_MB", "512"),
            ("DEFAULT_TTL", "60"),
            ("CACHE_NODES", "http://a:3001,http://b:3002"),
            ("HEALTH_CHECK_INTERVAL", "2500"),
            ("VIRTUAL_NODES", "200"),
        ];
        let config = load(&[], &env, None).unwrap().config;
        let file = "{\"node_id\": \"n1\", \"port\": \":8081\", \"max_items\": 1000,
        \"max_size_bytes\": 536870912, \"default_ttl\": 60, \"eviction_policy\": \"LRU\",
        \"peers\": [\"http://a:3001\", \"http://b:3002\"], \"virtual_nodes\": 200,
        \"health_check_interval\": 2500}";
        let from_file = load(&[], &[], Some(file)).unwrap();
        let expected = Config { is_eviction_named: true, ..config.clone() };
        assert_eq!((from_file.config, from_file.file.as_str()), (expected, "node.conf"));
        assert_eq!((config.http_port, config.max_items), (8081, Some(1000)));
        assert_eq!(config.max_memory, MemoryLimit::Bytes(512 << 20));
        assert_eq!((config.default_ttl_ms, config.virtual_nodes), (60_000, 200));
        assert_eq!((config.peers.len(), config.health_check_interval_ms), (2, 2500));
        let config = load(&["-port", "9090", "-capacity", "5"], &env, None).unwrap().config;
        assert_eq!((config.http_port, config.max_items), (9090, Some(5)));
        let both = [("PORT", "1"), ("VELODROME_HTTP_PORT", "2")];
        assert_eq!(load(&[], &both, None).unwrap().config.http_port, 2);
    }

    #[test]
    fn node_lists_of_other_caches_spread_the_primaries() {
        let check = |flags: &[&str], env: &[(&str, &str)], file, expected: &str| {
            let table = load(flags, env, file).unwrap().table();
            let row = table.lines().find_map(|line| line.strip_prefix("  primaries ")).unwrap();
            let shown = row.split_whitespace().collect::<Vec<_>>().join(" ");
            assert_eq!(shown, expected, "{flags:?} {env:?} {file:?}");
        };
        let (nodes, url) = ([("CACHE_NODES", "a,b")], "http://localhost:8081");
        check(&["--peers", url], &[], None, "spread flag --peers");
        check(&["--join=https://a:8080"], &[], None, "spread flag --join");
        check(&["--cache-nodes=a,b"], &[], None, "spread flag --peers");
        check(&[], &nodes, None, "spread environment CACHE_NODES");
        check(&[], &[(INVITATION_VAR, url)], None, "spread environment VELODROME_INVITATION");
        check(&[], &[], Some("peers = ['http://a:8080']"), "spread node.conf line 1");
        check(&[], &[], Some(r#"{"cluster": {"seeds": ["a"]}}"#), "spread node.conf line 1");

        check(&["--primaries=together"], &nodes, None, "together flag --primaries");
        check(&[], &nodes, Some("primaries = 'together'"), "together node.conf line 1");
        check(&["--peers=a:7946,b:7946"], &nodes, None, "together default");
        check(&[], &[("VELODROME_PEERS", "a,b"), ("PORT", "80")], None, "together default");
        check(&[], &[], Some("peers = ['a', 'b']"), "together default");
        check(&[], &[], Some(r#"{"cluster": {"seeds": []}}"#), "together default");
    }

    #[test]
    fn a_redis_conf_is_applied() {
        let file = "\u{feff}# Redis\r\nPORT 7000\r\nbind 127.0.0.1 -::1\r\nmaxmemory 100mb\r\nsave 900 1\r\n\
                    save 300 10\r\nrequirepass \"a b\"\r\ninclude more.conf\r\ndaemonize yes\r\n";
        let loaded = load(&[], &[], Some(file)).unwrap();
        let config = &loaded.config;
        assert_eq!((config.resp_port, config.http_port, config.maxclients), (7000, 8080, 50));
        assert_eq!((config.bind.len(), config.save.show().as_str()), (2, "900 1 300 10"));
        assert_eq!(config.requirepass.as_deref(), Some("a b"));
        assert_eq!(config.eviction, velodrome_engine::Policy::NoEviction);
        assert!(config.stop_writes_on_bgsave_error);
        assert_eq!(
            config.data_dir,
            Some(PathBuf::from(".")),
            "Redis stores its data in the working directory"
        );
        assert!(loaded.notices[0].contains("ignored: daemonize"), "{:?}", loaded.notices);
        assert!(loaded.warnings.is_empty(), "{:?}", loaded.warnings);
        let unbound = load(&[], &[], Some("requirepass a\n")).unwrap();
        assert!(unbound.warnings[0].contains("only on loopback"), "{:?}", unbound.warnings);
        let file =
            "port 7000\nreplicaof 10.0.0.1 6379\nrequirepass \"a\napendonly yes\ninclude gone\n";
        let expected = [
            "node.conf line 3: unbalanced quotes",
            "node.conf line 5: include: 'gone' cannot be read",
            "node.conf line 2: replicaof: a node cannot replicate",
            "node.conf line 4: apendonly: unknown setting, which may be meant to protect or persist",
        ];
        check_rejected(&[], &[], Some(file), &expected);
    }

    #[test]
    fn a_memcached_conf_is_applied() {
        let file = "# Debian\n-d\nlogfile /var/log/memcached.log\n-m 64 # MB\n-p 11311\n-u memcache\n\
                    -l 127.0.0.1\n-l ::1\n-P /var/run/memcached/memcached.pid\n";
        let config = load(&[], &[], Some(file)).unwrap().config;
        assert_eq!((config.memcached_port, config.bind.len()), (11311, 2));
        assert_eq!(config.max_memory, load(&["-m", "64"], &[], None).unwrap().config.max_memory);
    }

    #[test]
    fn the_redis_port_as_port_names_the_right_flag() {
        check_rejected(
            &["--port", "6379"],
            &[],
            None,
            &["the port for Redis clients is --resp-port"],
        );
    }

    #[test]
    fn port_zero_disables_the_other_default_ports() {
        let socket = Some("port 0\nunixsocket /run/s\n");
        let tls = [("VELODROME_TLS_CERT_FILE", "c"), ("VELODROME_TLS_KEY_FILE", "k")];
        for (flags, file, expected) in [
            ("", socket, [0, 0, 0]),
            ("", Some("port 0\ntls-port 6380\n"), [0, 0, 0]),
            ("", Some("http-port 81\nport 0\nunixsocket /run/s\n"), [0, 0, 81]),
            ("--memcached-port 11211", socket, [0, 11211, 0]),
            ("--resp-port 7000", socket, [7000, 11211, 8080]),
            ("./more.conf --port 0 --unixsocket /run/s", None, [0, 0, 0]),
            ("--port 0 --unixsocket /run/s", None, [0, 0, 0]),
            ("--port 0 --tls-port 6380", None, [0, 0, 0]),
            ("-p 0 --unix-socket /run/s", None, [0, 0, 0]),
            ("--port 0", None, [6379, 11211, 0]),
            ("--port 0 --resp-port 7000 --unix-socket /run/s", None, [7000, 11211, 0]),
            ("--resp-port 0", None, [0, 11211, 8080]),
            ("--resp-port 0 --unix-socket /run/s", None, [0, 11211, 8080]),
            ("", Some("port = 0\nunix_socket = '/run/s'\n"), [6379, 11211, 0]),
        ] {
            let words: Vec<&str> = flags.split_whitespace().collect();
            let config = load(&words, &tls, file).unwrap().config;
            let ports = [config.resp_port, config.memcached_port, config.http_port];
            assert_eq!(ports, expected, "{flags} {file:?}");
            assert_eq!(config.cluster_port() == 0, config.resp_port == 0, "{flags} {file:?}");
        }
        check_rejected(&[], &[], Some("port 0\n"), &["every port is 0"]);
        let warnings = load(&["--resp-port=0", "--unix-socket=s"], &[], None).unwrap().warnings;
        assert!(warnings[1].contains("http-port is open"), "{warnings:?}");
    }

    #[test]
    fn ports_that_were_not_named_do_not_bypass_protection() {
        let env = [
            ("VELODROME_BIND", "0.0.0.0"),
            ("VELODROME_INSECURE", "yes"),
            ("VELODROME_TLS_CERT_FILE", "c"),
            ("VELODROME_TLS_KEY_FILE", "k"),
        ];
        let (redis, memcached) = (Some("timeout 0\n"), Some("-m 64\n"));
        for (flags, file, expected) in [
            ("", None, "network network network"),
            ("", Some("timeout = 0"), "network network network"),
            ("", redis, "network loopback loopback"),
            ("--http-port 8080", redis, "network loopback network"),
            ("", Some("memcached-port 11211\n"), "network network loopback"),
            ("", memcached, "loopback network loopback"),
            ("--resp-port 6379", memcached, "network network loopback"),
            ("-l 10.0.0.1", None, "loopback network loopback"),
            ("MUTUAL", None, "network network network"),
            ("MUTUAL", redis, "network closed loopback-probes"),
            ("MUTUAL", memcached, "closed network loopback-probes"),
            ("MUTUAL --resp-port 0", None, "closed closed loopback-probes"),
            ("MUTUAL --resp-port 0 --http-port 80", None, "closed closed network-probes"),
            ("MUTUAL --resp-port 0 --memcached-port 1", None, "closed network loopback-probes"),
            ("MUTUAL --resp-port 0 --http-probes-only no", None, "closed closed loopback"),
            ("MUTUAL --resp-port 0 --tls-auth-clients no", None, "closed network network"),
        ] {
            let flags = flags.replace("MUTUAL", "--tls-port 6380 --tls-ca-cert-file ca");
            let words: Vec<&str> = flags.split_whitespace().collect();
            let config = load(&words, &env, file).unwrap().config;
            let reach = |port| match port {
                0 => "closed",
                _ if config.addresses_of(port).iter().all(|ip| ip.is_loopback()) => "loopback",
                _ => "network",
            };
            let found = [config.resp_port, config.memcached_port, config.http_port].map(reach);
            let probes = if config.http_port_serves_only_probes() { "-probes" } else { "" };
            assert_eq!(found.join(" ") + probes, expected, "{flags} {file:?}");
            assert_eq!(reach(config.cluster_port()), found[0], "{flags} {file:?}");
        }
        let per_core =
            ["--tls-port=1", "--tls-ca-cert-file=ca", "--resp-port=0", "--port-per-core"];
        check_rejected(&per_core, &env, None, &["would bypass client certificates"]);
        let origin = load(&[], &env, redis).unwrap().origin("resp-port").map(Origin::to_string);
        assert_eq!(origin.as_deref(), Some("default for node.conf"), "it does not move aside");
    }

    #[test]
    fn nested_files_of_other_caches_are_accepted() {
        let file = r#"{
            "server": {"port": 8081, "readTimeout": "30s"},
            "cache": {"max_items": 1000, "maxMemoryMB": 64, "evictionPolicy": "LFU", "defaultTTL": "1h0m0s",
                "compression": {"algorithm": "zstd", "enabled": true}},
            "cluster": {"nodeId": "n1", "peers": ["http://localhost:8082"], "replicationFactor": 2},
            "persistence": {"enabled": false, "dataDir": "/data"},
            "security": {"apiKeys": [{"key": "k", "role": "admin"}], "rateLimit": 100}
        }"#;
        let loaded = load(&[], &[], Some(file)).unwrap();
        let config = &loaded.config;
        assert_eq!((config.http_port, config.max_items), (8081, Some(1000)));
        assert_eq!(config.max_memory, MemoryLimit::Bytes(64 << 20));
        assert_eq!((config.eviction.name(), config.default_ttl_ms), ("lfu", 3_600_000));
        assert_eq!(config.compression.name(), "zstd");
        assert_eq!((config.node_id.as_deref(), config.replicas), (Some("n1"), 2));
        assert_eq!(
            (config.appendonly, &config.data_dir, config.http_rate_max),
            (false, &None, 100)
        );
        assert_eq!(config.requirepass.as_deref(), Some("k"));
        assert!(loaded.table().ends_with("ignored: persistence.dataDir, server.readTimeout\n"));
    }

    #[test]
    fn sections_hide_no_misspelt_key_and_no_protection() {
        for (file, expected) in [
            ("requirpass = 'a'\n[logging]\nlevel = 'info'", "line 1: requirpass: unknown key: did"),
            ("[server]\ncolour = 'red'", "line 2: server.colour: unknown key"),
            ("[persistance]\nenabled = true\ndir = '/d'", "did you mean persistence?"),
            ("[aut]\nenabled = true", "aut.enabled: unknown key"),
            ("[tls]\nenabled = true", "tls.enabled: this asks for TLS"),
            (r#"{"apendonly": true, "a": {"b": 1}}"#, "did you mean appendonly?"),
            (r#"{"auth": {"pasword": "a"}}"#, "did you mean password?"),
            (r#"{"cache": {"maxMemroy": "1gb"}}"#, "did you mean max_memory?"),
            (r#"{"auth": {"enabled": true}}"#, "auth.enabled: this asks for authentication"),
            (r#"{"auth": {"enabled": true, "password": ""}}"#, "this asks for authentication"),
            (r#"{"server": {"requireAuth": "yes"}}"#, "this asks for authentication"),
            (r#"{"security": {"apiKeys": ["a", "b"]}}"#, "this asks for authentication"),
            (r#"{"auth": {"apiKeys": [{"key": "k", "role": "read"}]}}"#, "asks for authentication"),
            (r#"{"auth": {"users": [{"name": "a"}]}}"#, "this asks for authentication"),
            (r#"{"tls": {"enabled": true}}"#, "tls.enabled: this asks for TLS"),
            (r#"{"server": {"enableTLS": true}}"#, "this asks for TLS"),
            (r#"{"tls": {"certFile": "c", "keyFile": "k"}}"#, "tls.certFile: this asks for TLS"),
            (
                r#"{"tls": {"port": 1, "cert": "c", "key": "k", "clientAuth": true}}"#,
                "certificates",
            ),
            (r#"{"security": {"allowedIPs": ["10.0.0.1"]}}"#, "use a firewall"),
            (r#"{"persistence": {"encryption": {"enabled": true}}}"#, "encrypted file system"),
        ] {
            check_rejected(&[], &[], Some(file), &[expected]);
        }
        for (file, password) in [
            ("require_pass = 'a'\n[logging]\nlevel = 'info'", Some("a")),
            ("[persistence]\nenabled = false\nrequirepass = 'a'", Some("a")),
            ("[auth]\nenabled = true\npassword = 'a'", Some("a")),
            (r#"{"auth": {"enabled": true, "token": "a"}}"#, Some("a")),
            (r#"{"auth": {"password": "a"}, "backend": {"password": ""}}"#, Some("a")),
            (r#"{"auth": {"enabled": false, "password": "a", "apiKeys": ["a", "b"]}}"#, None),
            (
                r#"{"security": {"enableAuth": false, "apiKey": "a", "cors": {"enabled": true}}}"#,
                None,
            ),
            (r#"{"tls": {"enabled": false, "certFile": "c", "clientAuth": true}}"#, None),
            (r#"{"name": "a", "cache": {"maxMemoryGB": 1, "mode": "b", "minMemory": 1}}"#, None),
            ("[cluster]\nenabled = true\nnodeId = 'a'\n[metrics]\nenabled = false", None),
            (r#"{"consul": {"token": "a"}, "metrics": {"enabled": true}}"#, None),
        ] {
            let config = load(&[], &[], Some(file)).unwrap().config;
            assert_eq!(config.requirepass.as_deref(), password, "{file}");
        }
        let asks = Some(r#"{"auth": {"enabled": true}}"#);
        assert!(load(&[], &[("VELODROME_REQUIREPASS", "a")], asks).is_ok());
    }

    #[test]
    fn a_redis_conf_persists_as_redis_would() {
        let usual = redis_conf::SAVE_DEFAULT;
        let in_variable = [("VELODROME_DATA_DIR", "/d")];
        for (file, flags, env, save, directory) in [
            ("dir /d", "", &[][..], usual, Some("/d")),
            ("hz 10", "--dir /d", &[], usual, Some("/d")),
            ("hz 10", "", &in_variable, usual, Some("/d")),
            ("hz 10", "", &[], usual, Some(".")),
            ("# Only comments", "", &[], usual, Some(".")),
            ("save 900 1", "--save 60 1 --save 30 9", &[], "900 1 60 1 30 9", Some(".")),
            ("save 900 1", "--save", &[], "", None),
            ("save 900 1\nsave ''", "", &[], "", None),
            ("save ''", "--save 60 1", &[], "60 1", Some(".")),
            ("save ''", "--appendonly yes", &[], "", Some(".")),
            ("save ''", "--dbfilename left.rdb", &[], "", Some(".")),
        ] {
            let args = format!("velodrome redis.conf {flags}");
            let env = env.iter().map(|(name, text)| (name.to_string(), text.to_string())).collect();
            let read_file = |path: &Path| match path.to_str() {
                Some("redis.conf" | "./left.rdb") => Ok(file.to_owned()),
                _ => Err(io::ErrorKind::NotFound.into()),
            };
            let loaded = Config::load(args.split_whitespace().map(OsString::from), env, &read_file);
            let config = loaded.unwrap().config;
            let found = (config.save.show(), config.data_dir);
            assert_eq!(found, (save.into(), directory.map(PathBuf::from)), "{file} {flags}");
        }
    }

    #[test]
    fn flags_after_a_redis_conf_are_honoured_or_rejected() {
        let flags =
            ["./more.conf", "--requirepass a", "--keep-databases", "1", "--keep-databases", "2"];
        let loaded = load(&[&flags[..], &["--supervised", "systemd"]].concat(), &[], None).unwrap();
        assert_eq!(loaded.config.requirepass.as_deref(), Some("a"));
        assert_eq!(crate::kept::show_databases(loaded.config.keep_databases), "1,2");
        assert_eq!(
            loaded.notices,
            ["the command line has settings that are ignored: --supervised"]
        );
        for (flags, expected) in [
            ("--replicaof a 1", "--replicaof: a node cannot replicate"),
            ("--colour red", "--colour: unknown setting"),
            ("--requirepass --hz 10", "--requirepass: expected a value"),
            ("--tls-replication yes --peers a,b", "--tls-replication: traffic between nodes"),
        ] {
            let words: Vec<_> = ["./more.conf"].into_iter().chain(flags.split(' ')).collect();
            check_rejected(&words, &[], None, &[expected]);
        }
    }

    #[test]
    fn variables_without_the_prefix_are_named_and_apply_only_to_our_own_files() {
        let env = [("DEFAULT_TTL", "60"), ("MAX_SIZE", "10")];
        for file in ["timeout 0", "-m 64"] {
            let Loaded { config, notices, .. } = load(&[], &env, Some(file)).unwrap();
            assert_eq!((config.default_ttl_ms, config.max_items), (0, None));
            assert_eq!(
                notices,
                ["the environment has settings that are ignored: DEFAULT_TTL, MAX_SIZE"]
            );
        }
        let Loaded { config, notices, .. } = load(&[], &env, Some("timeout = 0")).unwrap();
        assert_eq!((config.default_ttl_ms, config.max_items), (60_000, Some(10)));
        assert_eq!(notices[1], "environment DEFAULT_TTL is read as --default-ttl");
    }

    #[test]
    fn an_empty_flag_removes_no_password() {
        for file in ["requirepass a", "requirepass = 'a'"] {
            let loaded = load(&["--requirepass", ""], &[], Some(file)).unwrap();
            assert_eq!(loaded.config.requirepass.as_deref(), Some("a"));
        }
        let reset = Some("requirepass a\nrequirepass ''");
        assert_eq!(load(&[], &[], reset).unwrap().config.requirepass, None);
    }

    #[test]
    fn unknown_names_stop_the_start_only_if_they_may_protect_or_persist() {
        let env = [("VELODROME_MAX_MEMROY", "1gb"), ("VELODROME_PASSWORD", "")];
        let expected = [
            "node.conf line 1: maxmemroy: unknown setting, ignored: did you mean maxmemory?",
            "node.conf line 2: backupdirname: unknown setting, ignored: see velodrome --help",
            "environment VELODROME_MAX_MEMROY: unknown setting, ignored: did you mean VELODROME_MAX_MEMORY?",
        ];
        let file = Some("maxmemroy 1gb\nbackupdirname backupdir\n");
        assert_eq!(load(&[], &env, file).unwrap().warnings, expected);
        for password in ["secret", "tcp://secret"] {
            let env = [("VELODROME_REQUIRE_PASS", password)];
            check_rejected(&[], &env, None, &["did you mean VELODROME_REQUIREPASS?"]);
        }
        check_rejected(&[], &[("VELODROME_PASSWORD", "a")], None, &["VELODROME_REQUIREPASS?"]);
        check_rejected(&[], &[("VELODROME_CONF", "a.toml")], None, &["VELODROME_CONFIG?"]);
        check_rejected(&[], &[], Some("require-pass a"), &["did you mean requirepass?"]);
        check_rejected(&[], &[], Some("preload-file rdb:/a"), &["velodrome data import"]);
    }

    #[test]
    fn service_links_of_any_service_are_ignored() {
        for service in ["", "_TLS", "_AUTH", "_CLUSTER", "_HTTP_TLS", "_SECRETS"] {
            let links = [
                ("SERVICE_HOST", "10.0.0.1"),
                ("SERVICE_PORT", "6379"),
                ("SERVICE_PORT_TLS", "6380"),
                ("PORT", "tcp://10.0.0.1:6379"),
                ("PORT_6379_TCP", "tcp://10.0.0.1:6379"),
                ("PORT_6379_TCP_PROTO", "tcp"),
                ("PORT_7946_UDP_ADDR", "10.0.0.1"),
                ("ENV_VELODROME_REQUIREPASS", "of the linked container"),
            ];
            for (suffix, text) in links {
                let name = format!("VELODROME{service}_{suffix}");
                let Loaded { config, warnings, .. } = load(&[], &[(&name, text)], None).unwrap();
                assert_eq!((config, warnings), (Config::default(), Vec::new()), "{name}");
            }
        }
        let udp = [("VELODROME_PEER_PORT", "udp://10.0.0.1:7946")];
        assert_eq!(load(&[], &udp, None).unwrap().config, Config::default());
        assert_eq!(load(&[], &[("VELODROME_PORT", "8081")], None).unwrap().config.http_port, 8081);
    }

    #[test]
    fn every_problem_names_its_source() {
        check_rejected(&["--shards", "0"], &[], None, &["--shards: '0' is invalid"]);
        check_rejected(&[], &[("PORT", "x")], None, &["environment PORT: 'x' is not a port"]);
        let file = "shard = 1\n\nmax_memory = 'lots'\nresp_port = 70000\nmaxmemory = '1gb'\n";
        let expected = [
            "node.conf line 1: shard: unknown key: did you mean shards?",
            "node.conf line 3: max_memory: 'lots' is not a size",
            "node.conf line 4: resp_port: '70000' is not a port",
            "node.conf line 5: maxmemory: max_memory is already set on line 3",
        ];
        check_rejected(&[], &[], Some(file), &expected);
        check_rejected(&[], &[], Some("shards = \n"), &["node.conf line 1: invalid TOML"]);
        check_rejected(&[], &[], Some("# Redis\rrequirepass a\r"), &["end with CR alone"]);
        let utf_16 = String::from_utf8_lossy(b"\xff\xfeh\0z\0 \x001\0");
        check_rejected(&[], &[], Some(&utf_16), &["it is in UTF-16"]);
        check_rejected(&[], &[], Some("requirepass caf\u{fffd}"), &["not valid UTF-8"]);
        let missing = [("VELODROME_CONFIG", "missing.toml")];
        check_rejected(&[], &missing, None, &["missing.toml: the file cannot be read"]);
        check_rejected(&["--bind", "0.0.0.0"], &[], None, &["there is no password"]);
        check_rejected(&["--resp-port", "8080"], &[], None, &["resp-port and http-port"]);
        check_rejected(&["--eviction", "best"], &[], None, &["'best' is not a policy"]);
        let secret = [("VELODROME_CLUSTER_SECRET", "short")];
        check_rejected(&[], &secret, None, &["VELODROME_CLUSTER_SECRET: the secret must be 16"]);
        let missing = ["--cluster-secret-file", "missing"];
        check_rejected(&missing, &[], None, &["missing: cannot be read"]);
    }

    #[test]
    fn empty_variables_and_service_links_are_not_settings() {
        let env = [("PORT", ""), ("VELODROME_RESP_PORT", "tcp://10.0.0.7:6379")];
        let loaded = load(&[], &env, None).unwrap();
        assert_eq!(loaded.config, Config::default());
        assert!(loaded.notices[0].contains("is a service link"), "{:?}", loaded.notices);
    }

    #[test]
    fn files_are_read_up_to_a_limit() {
        let text = read_to_limit(Path::new("/dev/zero")).unwrap();
        assert_eq!(text.len(), FILE_LEN_MAX + 1);
        let problems = file::entries("zero", &text).unwrap_err();
        assert!(problems[0].1.contains("longer than"), "{problems:?}");
        assert!(read_to_limit(Path::new("/nonexistent/velodrome.toml")).is_err());
    }

    #[test]
    fn lines_of_kept_databases_add_up() {
        for (last, expected) in [("2", "1,2"), ("\"\"", ""), ("none", "")] {
            let text = format!("keep-databases 1\nkeep-databases {last}\n");
            let kept = load(&[], &[], Some(&text)).unwrap().config.keep_databases;
            assert_eq!(crate::kept::show_databases(kept), expected);
        }
    }

    #[test]
    fn a_lone_v_starts_the_node_and_names_the_flag_for_the_version() {
        for (flags, is_named) in [(&["-v"][..], true), (&["-v", "-m", "64"], false)] {
            let loaded = load(flags, &[], None).unwrap();
            assert!(matches!(loaded.action, Action::Start));
            assert_eq!(loaded.notices.iter().any(|it| it.contains("--version")), is_named);
        }
    }

    #[test]
    fn help_and_check_config_do_not_start_the_node() {
        assert_eq!(load(&["--check-config"], &[], None).unwrap().action, Action::CheckConfig);
        let help = load(&["--help"], &[("VELODROME_SHARDS", "none")], None).unwrap();
        assert!(matches!(help.action, Action::Print(text) if text.contains("--max-memory")));
        let password = load(&["--requirepass", "hunter2"], &[], None).unwrap();
        assert!(!password.table().contains("hunter2"));
    }

    #[test]
    fn check_config_lists_every_setting_and_hides_secrets() {
        let config = Config { requirepass: Some("hunter2".into()), ..Config::default() };
        let mut loaded = Loaded { config, ..Loaded::new(Action::CheckConfig) };
        loaded.origins.insert("bind", Origin::Environment("VELODROME_BIND".into()));
        let table = loaded.table();
        assert!(!table.contains("hunter2"), "{table}");
        assert!(table.contains("(set, not shown)"), "{table}");
        assert!(table.contains("environment VELODROME_BIND"), "{table}");
        for (_, setting) in settings::all() {
            let lines =
                table.lines().filter(|line| line.split_whitespace().next() == Some(setting.name));
            assert_eq!(lines.count(), 1, "{}", setting.name);
        }
    }
}
