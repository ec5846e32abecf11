//! Redis and Valkey commands that Velodrome does not implement. ACL rules may still name them, so
//! that existing users and ACL files can be imported unchanged.

/// Top-level commands, separated by spaces.
const COMMANDS: &str = "\
    clusterscan debug failover lolwut migrate pfdebug pfselftest psync replicaof sflush slaveof \
    trimslots vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim";

/// Subcommands by container. The container itself may be supported.
const SUBCOMMANDS: &[(&str, &str)] = &[
    ("client", "import-source"),
    (
        "cluster",
        "addslots addslotsrange bumpepoch cancelslotmigrations count-failure-reports delslots \
         delslotsrange flushslot flushslots getslotmigrations meet migrateslots migration \
         replicate reset saveconfig set-config-epoch setslot slot-stats syncslots",
    ),
    ("hotkeys", "get help reset start stop"),
    ("module", "load loadex unload"),
    ("script", "debug"),
    (
        "sentinel",
        "debug info-cache is-master-down-by-addr is-primary-down-by-addr simulate-failure",
    ),
];

/// Commands and ACL categories of the modules that come with Redis 8 and Valkey.
const MODULES: &[&str] = &["ft", "ts", "cf", "cms", "topk", "tdigest", "search"];
const MODULE_CATEGORIES: &[&str] = &["timeseries", "cuckoo", "cms", "topk", "tdigest"];

/// Whether Redis or Valkey has a command with this lower-case full name, such as `script|debug`.
#[must_use]
pub fn is_unsupported_command(full_name: &str) -> bool {
    let module = full_name.split_once('.').map(|(module, _)| module.trim_start_matches('_'));
    let (name, subcommand) = full_name.split_once('|').unwrap_or((full_name, ""));
    let has = |names: &str, name| names.split(' ').any(|known| known == name);
    module.is_some_and(|module| MODULES.contains(&module)) && super::find(name.as_bytes()).is_none()
        || subcommand.is_empty() && full_name == name && has(COMMANDS, name)
        || SUBCOMMANDS.iter().any(|(known, all)| *known == name && has(all, subcommand))
}

/// Whether this is an ACL category of a Redis or Valkey module.
#[must_use]
pub fn is_unsupported_category(name: &str) -> bool {
    MODULE_CATEGORIES.contains(&name)
}

/// The top-level command names, excluding subcommands and module commands.
pub fn unsupported_commands() -> impl Iterator<Item = &'static str> {
    COMMANDS.split(' ')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_names_match() {
        for name in ["vadd", "debug", "client|import-source", "ts.get", "ft.aggregate"] {
            assert!(is_unsupported_command(name), "{name}");
        }
        for name in [
            "",
            "vadded",
            "function|",
            "function|nope",
            "vadd|x",
            "load",
            "client",
            "nope.get",
            "ft.info",
        ] {
            assert!(!is_unsupported_command(name), "{name}");
        }
        assert!(is_unsupported_category("cuckoo") && !is_unsupported_category("list"));
    }
}
