//! The rule for an unknown `VELODROME_*` variable, and for an unknown directive of a redis.conf.
//!
//! Both have innocent sources: other programs share the environment, and each release of Redis adds
//! directives. So such a name stops the start only if ignoring it could leave the node open or its
//! data unsaved. Any other draws a warning.

use super::error::Origin;
use super::key_words::kebab_case;
use super::setting::env_name;
use super::{RedisFiles, redis_directives, redis_names, settings};

/// The settings and directives that protect or persist, beside those of the families below.
const GUARDED: [&str; 19] = [
    "config",
    "consistency",
    "data-dir",
    "dbfilename",
    "http-probes-only",
    "http-rate-max",
    "include",
    "insecure",
    "memcached-user",
    "min-replicas-to-write",
    "preload-file",
    "protected-mode",
    "recover",
    "rename-command",
    "reserve-databases",
    "stop-writes-on-bgsave-error",
    "unclean-failover",
    "unix-socket-mode",
    "user",
];

/// The families that protect or persist, by how their names begin, without separators.
const FAMILY_PREFIXES: &str = "acl aof append bind configfile configpath datadir datapath keepd mtls \
                               persist protect rdb require save snapshot ssl tls unixsocketperm";

/// The same by a word anywhere in the name. These are too short to be looked for within words.
const FAMILY_WORDS: &str = "acl auth cert https pass ssl tls";

/// The same by any part of the name, without separators.
const FAMILY_PARTS: &str = "allowlist appendonly authenticat certificate denylist encrypt fsync \
                            passw requirepass secret whitelist";

/// What a name that matches no setting means for the start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnknownName {
    /// The known name that was probably meant.
    suggestion: Option<&'static str>,
    /// Whether it resembles a setting that protects or persists, or belongs to such a family.
    is_guarded: bool,
}

impl UnknownName {
    /// Judges a variable without its prefix.
    pub(crate) fn of_variable(name: &str) -> Self {
        Self::of(name, &Vec::from_iter(own_names().chain(["config"])))
    }

    /// Judges a directive.
    pub(crate) fn of_directive(name: &str) -> Self {
        let names = redis_names::settings().chain(own_names()).chain(redis_directives::names());
        Self::of(name, &Vec::from_iter(names.chain(RedisFiles::DIRECTIVES)))
    }

    /// `usable` has the names that would work in its place.
    fn of(name: &str, usable: &[&'static str]) -> Self {
        // `requirepass=x` and `dir:` are attempts at `requirepass` and `dir`.
        let is_in_name = |it: char| it.is_ascii_alphanumeric() || "-_.".contains(it);
        let name = name.split(|it| !is_in_name(it)).find(|it| !it.is_empty()).unwrap_or_default();
        let name = kebab_case(name).replace('.', "-");
        let usable = usable.iter().copied();
        let resembled = closest(&name, usable.clone().chain(GUARDED).chain(RedisFiles::DIRECTIVES));
        // `bin` is one letter from `bind`, but is the usual word for the path of a program.
        let is_lookalike = resembled.is_some_and(is_guarded) && name != "bin";
        Self {
            suggestion: closest(&name, usable).or(name.contains("passw").then_some("requirepass")),
            is_guarded: is_lookalike || is_in_family(&name),
        }
    }

    /// Whether the node must not start. A flag is never there by chance.
    pub(crate) fn stops_start(&self, origin: &Origin) -> bool {
        self.is_guarded || matches!(origin, Origin::Flag(_))
    }

    /// The message for the operator.
    pub(crate) fn message(&self, origin: &Origin) -> String {
        let hint = match (self.suggestion, origin) {
            (Some(name), Origin::Environment(_)) => format!("did you mean {}?", env_name(name)),
            (Some(name), _) => format!("did you mean {name}?"),
            (None, _) if self.is_guarded => "remove it, or see velodrome --help".into(),
            (None, _) => "see velodrome --help".into(),
        };
        if self.is_guarded {
            format!("unknown setting, which may be meant to protect or persist: {hint}")
        } else if self.stops_start(origin) {
            format!("unknown setting: {hint}")
        } else {
            format!("unknown setting, ignored: {hint}")
        }
    }
}

fn own_names() -> impl Iterator<Item = &'static str> {
    settings::all().flat_map(|(_, setting)| setting.names()).map(|alias| alias.name)
}

/// The known name from which `name` differs by the fewest slips, if by few enough. Separators do not
/// count, and a guarded name wins a tie.
fn closest(name: &str, known: impl Iterator<Item = &'static str>) -> Option<&'static str> {
    let typed = name.replace('-', "");
    let slips = |candidate: &'static str| {
        let joined = candidate.replace(['-', '_'], "");
        let slips_max = if joined.len() < 6 { 1 } else { 2 };
        // The distance costs O(n * m), and a line may be very long.
        if joined.len().abs_diff(typed.len()) > slips_max {
            return None;
        }
        let slips = strsim::osa_distance(&joined, &typed);
        (slips <= slips_max).then_some((slips, candidate))
    };
    let found = known.filter_map(slips).min_by_key(|(slips, name)| (*slips, !is_guarded(name)));
    found.map(|(_, name)| name)
}

/// Whether a known name protects or persists.
fn is_guarded(name: &str) -> bool {
    let own_name = settings::find(name).map_or(name, |(setting, _)| setting.name);
    GUARDED.contains(&own_name) || is_in_family(own_name)
}

fn is_in_family(name: &str) -> bool {
    let joined = name.replace('-', "");
    FAMILY_PREFIXES.split_whitespace().any(|prefix| joined.starts_with(prefix))
        || FAMILY_WORDS.split_whitespace().any(|word| name.split('-').any(|it| it == word))
        || FAMILY_PARTS.split_whitespace().any(|part| joined.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a name stops the start as a variable, and as a directive.
    fn stops(name: &str) -> [bool; 2] {
        let variable = name.to_ascii_uppercase().replace('-', "_");
        [UnknownName::of_variable(&variable), UnknownName::of_directive(name)]
            .map(|it| it.is_guarded)
    }

    /// The name with one letter dropped, doubled, replaced or swapped, or with a separator added.
    fn slips(name: &str) -> impl Iterator<Item = String> {
        (1..name.len()).flat_map(move |at| {
            let (start, letter, end) = (&name[..at - 1], &name[at - 1..at], &name[at..]);
            [
                format!("{start}{end}"),
                format!("{start}{letter}{letter}{end}"),
                format!("{start}q{end}"),
                format!("{start}{}{letter}{}", &end[..1], &end[1..]),
                format!("{start}{letter}-{end}"),
            ]
        })
    }

    #[test]
    fn a_slip_in_a_setting_that_protects_or_persists_stops_the_start() {
        let by_section = settings::all().filter(|it| ["TLS", "Persistence"].contains(&it.0));
        let others = "requirepass aclfile acl-pubsub-default bind protected-mode unixsocketperm dir \
                      cluster-secret cluster-secret-file keep-databases sentinel-tls-port appendfilename";
        let names = by_section.map(|(_, setting)| setting.name).chain(others.split_whitespace());
        for name in names.chain(GUARDED.into_iter().filter(|it| *it != "config")) {
            // A third of them has every kind of slip, and every position.
            for slip in slips(name).step_by(3) {
                assert_eq!(stops(&slip), [true; 2], "{slip}");
            }
        }
    }

    #[test]
    fn a_family_that_protects_or_persists_stops_the_start() {
        let names = "password redis-password requirepass-file auth-token tls ssl-cert enable-tls acl \
                     tls-groups append-log aof persistence data-directory config-file ip-allow-list \
                     requirepass=secret dir: \u{feff}save --appendonly";
        for name in names.split_whitespace() {
            assert_eq!(stops(name), [true; 2], "{name}");
        }
    }

    #[test]
    fn any_other_name_is_ignored() {
        let of_newer_servers = "backupdirname backup-sealed-ttl hash-rdb-load-min-template-entries \
                                off-cpu-tracking repl-compression config-rewrite-source-aware \
                                maxclients-reserved search.timeout";
        let of_other_programs = "version image home url bin opts access-log oracle ttls";
        for name in
            [of_newer_servers, of_other_programs].into_iter().flat_map(str::split_whitespace)
        {
            assert_eq!(stops(name), [false; 2], "{name}");
        }
        for name in
            ["max-memory", "resp-port", "http-port", "memcached-port", "shards", "databases"]
        {
            for slip in slips(name) {
                assert_eq!(stops(&slip), [false; 2], "{slip}");
            }
        }
    }
}
