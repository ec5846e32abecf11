//! The cluster-wide settings of a backup. A restore applies those for which its target has no value.

use std::thread;
use std::time::Instant;

use velodrome_config::cluster_wide::{compared, sharing};
use velodrome_config::{Config, redis_names, settings};
use velodrome_control::settings::{SECRET, SettingsReport};
use velodrome_control::status::Status;
use velodrome_monitoring::names::printable;
use velodrome_ring::settings::{COLOCATE_DATABASES, Values};

use super::cluster::report;
use crate::Failure;
use crate::connection::{Connection, RequestError};
use crate::data::failover::{FAILOVER_MAX, RETRY_DELAY, retrying};
use crate::data::hold::REPLICAS;

/// The settings of a running node or cluster.
pub(super) struct Settings(SettingsReport);

/// What a restore does with the settings of its backup.
#[derive(Default)]
pub(super) struct SettingChanges {
    before_keys: Values,
    /// A lower `value-len-max` and `min-replicas-to-write` could reject the restore's own requests.
    after_keys: Values,
    pub(super) description: String,
}

impl Settings {
    /// `None` if the node refuses.
    pub(super) fn read(connection: &mut Connection) -> Result<Option<Self>, RequestError> {
        Ok(retrying(|| report(connection, "SETTINGS"))?.map(Self))
    }

    /// The cluster-wide settings that have a value, from CONFIG SET or from a node's flags.
    pub(super) fn chosen(&self) -> Values {
        let defaults = compared(&Config::default());
        let own = self.0.nodes.values().flatten();
        let own = own
            .filter(|(name, value)| sharing(name).is_some() && defaults.get(*name) != Some(value));
        let shared = self.0.cluster.iter().filter(|_| self.is_clustered());
        own.chain(shared).map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// The configuration with which a node receives the keys.
    pub(super) fn config_of(&self, node: &str, changes: &SettingChanges) -> Option<Config> {
        let mut config = Config::default();
        for (name, value) in self.0.nodes.get(node)?.iter().chain(&changes.before_keys) {
            // Another release may have other settings and values.
            if let Some((setting, _)) = settings::find(name) {
                let _ = (setting.set)(&mut config, value);
            }
        }
        Some(config)
    }

    fn is_clustered(&self) -> bool {
        self.0.nodes.values().any(|values| values.contains_key(SECRET))
    }
}

impl SettingChanges {
    pub(super) fn find(backup: &Values, target: &Settings, may_apply: bool) -> Self {
        let (mut changes, current) = (Self::default(), target.chosen());
        let defaults = compared(&Config::default());
        for (name, value) in backup {
            let outcome = match current.get(name) {
                Some(own) if own == value => continue,
                Some(own) => format!("differs from the target's '{own}', which stays"),
                None if !may_apply => "is not applied, because of --keys-only".into(),
                None => match changes.add(name, value, target) {
                    Ok(()) if target.is_clustered() => "applies".into(),
                    Ok(()) => "applies until the node restarts: add it to its configuration".into(),
                    Err(reason) => format!("is not applied: {reason}"),
                },
            };
            changes.note(&format!("Setting {name}: the backup's '{value}' {outcome}."));
        }
        for (name, own) in current.iter().filter(|(name, _)| !backup.contains_key(*name)) {
            if defaults.get(name).is_some_and(|default| default != own) {
                changes.note(&format!("Setting {name}: the backup's default differs from the target's '{own}', which stays."));
            }
        }
        changes
    }

    pub(super) fn apply_before_keys(&self, connection: &mut Connection) -> Result<(), Failure> {
        apply(&self.before_keys, connection)?;
        // A request for a database that is still moving could time out.
        let started = Instant::now();
        while self.before_keys.contains_key(COLOCATE_DATABASES)
            && report::<Status>(connection, "STATUS")?.is_some_and(|it| !it.closed.is_empty())
        {
            if started.elapsed() > FAILOVER_MAX {
                return Err(
                    "keys are still moving for colocate-databases: repeat this later".into()
                );
            }
            thread::sleep(RETRY_DELAY);
        }
        Ok(())
    }

    pub(super) fn apply_after_keys(&self, connection: &mut Connection) -> Result<(), Failure> {
        apply(&self.after_keys, connection)
    }

    /// Fails where CONFIG SET would, so that a dry run shows it.
    fn add(&mut self, name: &str, value: &str, target: &Settings) -> Result<(), String> {
        // A file must not be able to set a password or a path.
        if sharing(name).is_none() {
            return Err("the target has no such cluster-wide setting".into());
        } else if name == COLOCATE_DATABASES && !target.is_clustered() {
            return Err(format!("restart a standalone node with --{name} {value}"));
        } else if name == REPLICAS
            && value.parse::<usize>().is_ok_and(|it| it >= target.0.nodes.len())
        {
            return Err("the target has too few nodes, and would refuse every write".into());
        }
        let mut is_late = name == REPLICAS;
        for mut config in target.0.nodes.keys().filter_map(|node| target.config_of(node, self)) {
            let value_len_max = config.value_len_max;
            redis_names::set(&mut config, &[(name, value)])?;
            is_late |= config.value_len_max < value_len_max;
        }
        let values = if is_late { &mut self.after_keys } else { &mut self.before_keys };
        values.insert(name.into(), value.into());
        Ok(())
    }

    fn note(&mut self, line: &str) {
        self.description += &(printable(line.as_bytes()) + "\n");
    }
}

fn apply(values: &Values, connection: &mut Connection) -> Result<(), Failure> {
    for (name, value) in values {
        retrying(|| connection.call(&["CONFIG", "SET", name, value])).map_err(|error| {
            let Failure { code, text } = error.into();
            let cure = "Set it yourself, or pass --keys-only";
            Failure::new(
                code,
                format!("cannot restore {name}: {}. {cure}", printable(text.as_bytes())),
            )
        })?;
    }
    Ok(())
}
