//! Whether a restart would bring back the users that are in force.
//!
//! A configuration file holds no users but for `requirepass`. CONFIG REWRITE must not report success
//! while a revoked password would work again.

use std::collections::BTreeSet;

use velodrome_config::{Config, Loaded, Origin};

use crate::user::DEFAULT;
use crate::users::{LatestUsers, Users};

/// Further users that differ are only counted.
const NAMES_SHOWN_MAX: usize = 5;

impl Users {
    /// Checks that a node which runs with `config` has these users again after a start from `next`.
    ///
    /// # Errors
    /// Names the users that would differ, and says how to save them.
    pub fn require_saved(&self, config: &Config, next: &Loaded) -> Result<(), String> {
        // The Raft log has them.
        if config.is_clustered() && config.data_dir.is_some() {
            return Ok(());
        }
        let saved = LatestUsers::of(&next.config)?.get().to_cluster().rules;
        let current = self.to_cluster().rules;
        let names = current.keys().chain(saved.keys()).map(String::as_str);
        let unsaved: BTreeSet<&str> =
            names.filter(|name| current.get(*name) != saved.get(*name)).collect();
        if unsaved.is_empty() {
            return Ok(());
        }
        let mut shown = Vec::from_iter(unsaved.iter().copied().take(NAMES_SHOWN_MAX)).join(", ");
        if unsaved.len() > NAMES_SHOWN_MAX {
            shown += &format!(" and {} more", unsaved.len() - NAMES_SHOWN_MAX);
        }
        let advice = self.how_to_save(config, next, unsaved.contains(DEFAULT));
        Err(format!("a restart would change the users ({shown}): {advice}"))
    }

    fn how_to_save(&self, config: &Config, next: &Loaded, includes_default: bool) -> String {
        let for_password = match next.origin("requirepass") {
            Some(origin @ (Origin::Flag(_) | Origin::Environment(_))) => {
                format!("change or remove the {origin}")
            }
            _ if config.is_clustered() => format!("change requirepass in {}", next.file),
            _ => "run CONFIG SET requirepass".to_owned(),
        };
        let for_any = "write the output of ACL LIST to a file, and set aclfile to it";
        // An ACL file cannot remove a password that `requirepass` gives.
        let is_reopened = self.anonymous_user().is_some() && next.config.requirepass.is_some();
        let advice = match config.acl_file {
            Some(_) if is_reopened => for_password,
            Some(_) => "run ACL SAVE".to_owned(),
            None if includes_default => {
                format!("{for_any}; for only the password of {DEFAULT}, {for_password}")
            }
            None => for_any.to_owned(),
        };
        match config.is_clustered() {
            true => format!("{advice}. Do so on every node, or give the nodes a data-dir"),
            false => advice,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_keeps_its_users_only_in_a_data_directory() {
        let check = |flags: &str| {
            let args = format!("velodrome --requirepass=old --peers=a,b {flags}");
            let args = args.split_whitespace().map(Into::into);
            let next = Config::load(args, Default::default(), &|_| Ok(String::new())).unwrap();
            Users::with_password(Some("new")).require_saved(&next.config, &next)
        };
        assert_eq!(check("--data-dir=/d"), Ok(()));
        let error = check("").unwrap_err();
        assert!(error.contains("(default)") && error.contains("on every node"), "{error}");
    }
}
