//! `data import`: copies keys from a running Redis or memcached, or from their files, into a node.
//!
//! Keys are copied page by page. A position is checkpointed only after the node has acknowledged all
//! keys before it, so a resumed import misses no key, though it may copy some twice.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use clap::Args;
use serde::{Deserialize, Serialize};

use super::cutover::CutoverOptions;
use super::files;
use super::follow::follow;
use super::interruption::{Interruption, Reaction};
use super::memcached::Memcached;
use super::primaries::{Position, Primaries};
use super::progress::Progress;
use super::server::Url;
use super::sink::Sink;
use super::survey::{Survey, name_users};
use super::target::{Target, setting};
use super::topology::Topology;
use super::verify::Verifier;
use crate::connection::{Connection, NodeOptions};
use crate::{Failure, unreadable, usage_error};

const URL_VAR: &str = "VELODROME_IMPORT_URL";
const INTERRUPTED: &str = "interrupted: the source is unchanged, and the node has only some of its keys. Run this \
    command again to copy the rest";
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

const AFTER_HELP: &str = "\
Examples:
  velodrome data import redis://10.0.0.5
  VELODROME_IMPORT_URL=redis://:password@10.0.0.5 velodrome data import
  velodrome data import redis://10.0.0.5/0 --pattern 'session:*' --rate 20000
  velodrome data import redis://10.0.0.5 --resume import.json
  velodrome data import redis://10.0.0.5 --follow --cutover
  velodrome data import memcached://10.0.0.6:11211 --keep
  velodrome data import /var/lib/redis/dump.rdb
  velodrome data import /var/lib/redis/appendonlydir
  velodrome data import redis://10.0.0.5 --verify

TTLs are preserved. The source can stay in use, but writes to a key that has already been copied
are missed unless you pass --follow. Any address of a Redis Cluster imports all of it.

The exit code is 0 only if no key was skipped, rejected or evicted, and with --follow, if no key was
written on both sides.";

/// Import keys from a running Redis or memcached, or from an RDB or append-only file, into a node
#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(super) struct Import {
    /// redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], memcached://HOST[:PORT], or the path of a
    /// dump.rdb, an append-only file, or a directory with them; rediss:// needs --cacert. HOST may be a Sentinel; if it has several masters, end the URL with #NAME
    /// [default: the variable VELODROME_IMPORT_URL, which keeps a password off the command line]
    #[arg(value_name = "URL|FILE")]
    from: Option<String>,
    /// Import only keys that match this glob pattern, such as 'user:*'
    #[arg(long, value_name = "PATTERN")]
    pattern: Option<String>,
    /// Maximum keys per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Do not overwrite keys that already exist on the node
    #[arg(long)]
    keep: bool,
    /// Keep replicating writes from the source Redis until interrupted. Keys that another client has
    /// written on the node stay as they are
    #[arg(long, conflicts_with_all = ["pattern", "rate", "keep", "resume"])]
    follow: bool,
    #[command(flatten)]
    cutover: CutoverOptions,
    /// Checkpoint progress in this file, and resume from it if it exists. Redis only; a restart of the
    /// source invalidates the checkpoint, because it changes the SCAN order
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
    /// Write nothing: compare both sides key by key, and exit with 1 if they differ
    #[arg(long, conflicts_with_all = ["keep", "follow", "resume"])]
    verify: bool,
    #[command(flatten)]
    node: NodeOptions,
}

/// A server or file from which keys are imported.
pub(super) trait Source {
    /// Estimates the number of keys.
    fn count(&self) -> u64;

    /// Shows `survey` the keys, as far as that is possible without copying them. Called once, after the preparation.
    fn survey(&mut self, _survey: &mut Survey) -> Result<(), Failure> {
        Ok(())
    }

    /// Copies the next page of keys. Returns whether more remain.
    fn copy_page(&mut self, target: &mut dyn Sink) -> Result<bool, Failure>;

    /// Whether pages are still read without being copied, so that the count is not final.
    fn is_preparing(&self) -> bool {
        false
    }

    /// The position of the next page, if the source supports resuming.
    fn position(&self) -> Option<Position> {
        None
    }
}

/// The contents of the `--resume` file.
#[derive(Serialize, Deserialize)]
struct Checkpoint {
    /// The source address, without credentials.
    from: String,
    database: Option<u64>,
    pattern: Option<String>,
    position: Position,
    /// Keys before the position were skipped or rejected.
    #[serde(default)]
    has_lost_keys: bool,
}

/// Runs the import and returns its summary.
pub(super) fn execute(import: &Import) -> Result<String, Failure> {
    let from = import.from.clone().or_else(|| env::var(URL_VAR).ok().filter(|it| !it.is_empty()));
    let from = from.ok_or_else(|| {
        usage_error(format!("specify the source's URL or file, or set {URL_VAR}"))
    })?;
    let url = Url::parse(from.trim());
    if import.follow {
        return match &url {
            Some(url) if url.is_redis && url.database.is_none() => {
                follow(url, &import.node, &import.cutover)
            }
            _ => Err(usage_error(
                "--follow needs a running Redis and replicates all databases: use redis://HOST:PORT",
            )),
        };
    }
    let checkpoint = match (&url, &import.resume) {
        (Some(url), Some(path)) if url.is_redis => Checkpoint::read(path, import, url)?,
        (_, Some(_)) => {
            return Err(usage_error(
                "--resume needs a running Redis: use --keep instead to skip the keys that an \
             earlier import copied",
            ));
        }
        _ => None,
    };
    let has_lost_keys = checkpoint.as_ref().is_some_and(|it| it.has_lost_keys);
    let position = checkpoint.map(|it| it.position);
    let (is_resumed, mut topology) = (position.is_some(), None);
    let mut source: Box<dyn Source> = match &url {
        Some(url) if url.is_redis => {
            let found = topology.insert(Topology::find(url, &import.node.trust)?).clone();
            Box::new(Primaries::open(found, import.pattern.clone(), url.database, position)?)
        }
        Some(_) if import.pattern.is_some() => {
            return Err(usage_error(
                "--pattern is not supported for memcached, which can only list all keys",
            ));
        }
        Some(url) => Box::new(Memcached::open(&url.address)?),
        None if Path::new(&from).exists() => files::open(Path::new(&from), import.pattern.clone())?,
        // Do not echo the argument: it may contain a password.
        None => {
            return Err(usage_error(
                "the source is neither a supported URL nor a file: expected \
                 redis://HOST:PORT, memcached://HOST:PORT or the path of a dump.rdb. \
                 velodrome cluster restore loads a backup from S3 or standard input",
            ));
        }
    };
    let mut node = import.node.open()?;
    let only_database = match &url {
        Some(url) if !url.is_redis => Some(select_memcached_database(&mut node)?),
        url => url.as_ref().and_then(|it| it.database),
    };
    if import.verify {
        let mut verifier = Verifier::new(node, import.pattern.clone(), only_database);
        prepare(&mut *source, &mut verifier)?;
        return copy(import, url.as_ref(), &mut *source, &mut verifier, None, false);
    }
    let mut target = Target::new(node, import.keep)?;
    prepare(&mut *source, &mut target)?;
    if !is_resumed {
        topology.iter().try_for_each(|it| name_users(it, &mut target.connection))?;
        let mut survey = Survey::new(&mut target)?;
        source.survey(&mut survey)?;
        if let Err(Failure { text, .. }) = survey.finish(Duration::ZERO) {
            eprintln!("Warning: {text}The others are imported, and the exit code will be 1.");
        }
    }
    // A page is finished first, so that no key stays half written.
    let interruption = Interruption::catch(Reaction::Finish, INTERRUPTED)?;
    let summary =
        copy(import, url.as_ref(), &mut *source, &mut target, Some(&interruption), has_lost_keys)?;
    if has_lost_keys {
        let text = "Keys were skipped or rejected before the interruption: --verify names them";
        return Err((summary + text).into());
    }
    Ok(summary)
}

/// Selects the database that the node's memcached clients use, and returns it.
fn select_memcached_database(node: &mut Connection) -> Result<u64, Failure> {
    let database = setting(node, "memcached-database")?.ok_or(
        "this user may not run CONFIG GET, so the database of the node's memcached clients is unknown: grant it \
         +config|get",
    )?;
    if database != 0 {
        node.select(database)?;
    }
    Ok(database)
}

fn prepare(source: &mut dyn Source, target: &mut dyn Sink) -> Result<(), Failure> {
    while source.is_preparing() {
        source.copy_page(target)?;
    }
    Ok(())
}

fn copy(
    import: &Import,
    url: Option<&Url>,
    source: &mut dyn Source,
    target: &mut dyn Sink,
    interruption: Option<&Interruption>,
    has_lost_keys: bool,
) -> Result<String, Failure> {
    let is_interrupted = || interruption.is_some_and(Interruption::has_come);
    let mut progress = Progress::new(source.count());
    let mut has_more = true;
    while has_more {
        has_more = source.copy_page(target)?;
        target.flush()?;
        let handled = target.handled();
        if let Some(rate) = import.rate {
            let due = progress.started + Duration::from_secs_f64(handled as f64 / f64::from(rate));
            while let Some(left) = due.checked_duration_since(Instant::now())
                && !is_interrupted()
            {
                thread::sleep(left.min(SIGNAL_POLL_INTERVAL));
            }
        }
        let must_stop = has_more && is_interrupted();
        if (progress.report_if_due(handled) || must_stop)
            && let (Some(path), Some(url)) = (&import.resume, url)
            && let Some(position) = source.position()
        {
            let has_lost_keys = has_lost_keys || target.has_lost_keys();
            Checkpoint { has_lost_keys, ..Checkpoint::of(import, url, position) }.write(path)?;
        }
        if must_stop {
            return Err(INTERRUPTED.into());
        }
    }
    if let Some(path) = &import.resume {
        // A short import never writes a checkpoint.
        let _ = fs::remove_file(path);
    }
    target.finish(progress.started.elapsed())
}

impl Checkpoint {
    fn of(import: &Import, url: &Url, position: Position) -> Self {
        let (from, database) = (url.address.to_string(), url.database);
        Self { from, database, pattern: import.pattern.clone(), position, has_lost_keys: false }
    }

    /// Loads that of an interrupted import, if there is one.
    fn read(path: &Path, import: &Import, url: &Url) -> Result<Option<Self>, Failure> {
        let text = match fs::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(unreadable(path.display())(error)),
        };
        match serde_json::from_slice::<Self>(&text) {
            Ok(found)
                if found.from == url.address.to_string()
                    && (found.database, &found.pattern) == (url.database, &import.pattern) =>
            {
                Ok(Some(found))
            }
            _ => Err(usage_error(format!(
                "{} belongs to another import: delete it, or specify another file",
                path.display()
            ))),
        }
    }

    /// Replaces the file atomically.
    fn write(&self, path: &Path) -> Result<(), Failure> {
        let temp_path = path.with_extension("new");
        let written = fs::write(&temp_path, serde_json::to_vec(self)?);
        written
            .and_then(|()| fs::rename(&temp_path, path))
            .map_err(|error| format!("{}: {error}", path.display()).into())
    }
}
