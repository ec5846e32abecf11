//! `cluster restore`: verifies a backup, loads it, and names what that changes besides the keys.

use std::path::PathBuf;

use clap::Args;
use velodrome_commands::file::RdbRecord;
use velodrome_monitoring::names::printable;

use super::capacity::{Capacity, Forecast};
use super::contents::Contents;
use super::endpoint::S3Options;
use super::location::{Location, Stored};
use super::settings::{SettingChanges, Settings};
use super::users::UserChanges;
use crate::Failure;
use crate::connection::{Connection, NodeOptions};
use crate::data::keyspace::{key_counts, libraries, library_name};
use crate::data::progress::Progress;
use crate::data::sink::{RecordLoader, Sink};
use crate::data::target::Target;
use crate::table::number;

#[derive(Args)]
pub(crate) struct Restore {
    /// A directory, s3://BUCKET/PREFIX, or - for standard input; of a series, the newest good backup is restored
    location: PathBuf,
    /// Accept a target that has keys, and overwrite those that are in the backup
    #[arg(long)]
    merge: bool,
    /// Leave settings, users, functions and scripts as they are
    #[arg(long)]
    keys_only: bool,
    /// Verify the backup, estimate whether it fits and show what would change, but write nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    s3: S3Options,
}

impl Restore {
    pub(crate) fn run(&self, node: &NodeOptions) -> Result<String, Failure> {
        let backup = Location::parse(&self.location)?.find_to_restore(&self.s3)?;
        let mut connection = node.open()?;
        let present: u64 = key_counts(&mut connection)?.iter().map(|(_, keys)| keys).sum();
        let mut obstacle = (present > 0 && !self.merge).then(|| {
            format!(
                "the target has {} keys: delete them with FLUSHALL, or pass --merge to overwrite only those in the backup",
                number(present)
            )
        });
        if let Some(obstacle) = obstacle.as_ref().filter(|_| !self.dry_run) {
            return Err(obstacle.as_str().into());
        }
        let contents = Contents::verify(&backup)?;
        let mut text = format!("{backup} has {contents}.\n");
        let (settings, forecast) = self.plan(&contents, &mut connection)?;
        text += &settings.description;
        match forecast {
            Forecast::Fails(reason) if self.dry_run => {
                obstacle = Some(obstacle.map(|it| it + ". Also, ").unwrap_or_default() + &reason);
            }
            Forecast::Uncertain(reason) if self.dry_run => {
                text += &format!("The data may not fit: {reason}.\n")
            }
            // An estimate must not stand in the way of a recovery.
            Forecast::Fails(reason) => eprintln!("This will probably fail, because {reason}."),
            Forecast::Fits | Forecast::Uncertain(_) => {}
        }
        if !self.dry_run {
            settings.apply_before_keys(&mut connection)?;
        }
        let mut target = Target::new(connection, false)?;
        if !self.keys_only {
            text += &replaced_libraries(&mut target.connection, &contents)?;
        }
        if !self.dry_run {
            // Also with --keys-only: the flush that a restore undoes has dropped them.
            contents.indexes.iter().try_for_each(|index| target.index(index))?;
            let loaded = self.load_keys(&backup, contents.keys, &mut target);
            text += &loaded.inspect_err(|_| eprint!("{}", settings.description))?;
        }
        if self.keys_only {
            text += "Users, functions and scripts stay as they are.\n";
        } else {
            text += &self.load_users_and_scripts(&contents, &mut target.connection, &node.user)?;
        }
        if let Some(obstacle) = obstacle {
            return Err(format!("{text}The restore would fail, because {obstacle}.").into());
        }
        if self.dry_run {
            text += "This was a dry run: nothing was written.\n";
        } else {
            settings.apply_after_keys(&mut target.connection)?;
        }
        Ok(text)
    }

    fn plan(
        &self,
        contents: &Contents,
        connection: &mut Connection,
    ) -> Result<(SettingChanges, Forecast), Failure> {
        let unknown = Forecast::Uncertain("the target does not report its limits".into());
        let Some(target) = Settings::read(connection)? else {
            eprintln!("The node refuses CLUSTER SETTINGS, so its settings stay as they are.");
            return Ok((SettingChanges::default(), unknown));
        };
        let changes = match &contents.settings {
            Some(backup) => SettingChanges::find(backup, &target, !self.keys_only),
            None => SettingChanges::default(),
        };
        let config_of = |node: &str| target.config_of(node, &changes);
        let forecast =
            Capacity::read(connection)?.and_then(|it| it.forecast(&contents.footprint, config_of));
        Ok((changes, forecast.unwrap_or(unknown)))
    }

    /// Loads the keys, and the functions unless only keys are wanted.
    fn load_keys(
        &self,
        backup: &Stored,
        keys: u64,
        target: &mut Target,
    ) -> Result<String, Failure> {
        let (mut rdb, mut loader) = (backup.open()?, RecordLoader::default());
        let mut progress = Progress::new(keys);
        while rdb.read_page(|record| match record {
            RdbRecord::Function(_) if self.keys_only => Ok(()),
            record => loader.load(record, &mut *target),
        })? {
            target.flush()?;
            if progress.report_if_due(target.handled()) {
                target.check_evictions()?;
            }
        }
        target.finish(progress.started.elapsed())
    }

    fn load_users_and_scripts(
        &self,
        contents: &Contents,
        connection: &mut Connection,
        own_user: &str,
    ) -> Result<String, Failure> {
        let users = UserChanges::find(connection, &contents.users, own_user)?;
        if self.dry_run {
            return Ok(format!("Users that would change: {}", users.describe()));
        }
        for script in &contents.scripts {
            connection.call_with(&[&b"SCRIPT"[..], b"LOAD", script], |_| Some(()))?;
        }
        users.apply(connection)?;
        let scripts = contents.scripts.len();
        Ok(format!("Scripts restored: {scripts}.\nUsers restored: {}", users.describe()))
    }
}

/// A line about the function libraries that have other code in the backup, if there are any.
fn replaced_libraries(connection: &mut Connection, contents: &Contents) -> Result<String, Failure> {
    if contents.libraries.is_empty() {
        return Ok(String::new());
    }
    let is_replaced = |current: &&Vec<u8>| {
        let differs = |old: &Vec<u8>| library_name(old) == library_name(current) && old != *current;
        contents.libraries.iter().any(differs)
    };
    let current = libraries(connection)?;
    let names: Vec<String> =
        current.iter().filter(is_replaced).map(|it| printable(library_name(it))).collect();
    if names.is_empty() {
        return Ok(String::new());
    }
    Ok(format!("The backup's code replaces these function libraries: {}.\n", names.join(", ")))
}
