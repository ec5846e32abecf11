//! `data import`: copies keys from a running Redis or memcached, or from their files, into a node.
//!
//! Keys are copied page by page. A position is checkpointed only after the node has acknowledged all
//! keys before it, so a resumed import misses no key, though it may copy some twice.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, thread};

use clap::Args;
use serde::{Deserialize, Serialize};

use super::cutover::CutoverOptions;
use super::files;
use super::follow::follow;
use super::memcached::Memcached;
use super::progress::Progress;
use super::redis::{Position, Redis};
use super::server::Url;
use super::sink::Sink;
use super::target::Target;
use super::verify::Verifier;
use crate::connection::NodeOptions;
use crate::{Failure, unreadable, usage_error};

const URL_VAR: &str = "VELODROME_IMPORT_URL";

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
are missed unless you pass --follow. For a Redis Cluster, import from every primary.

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

    /// Copies the next page of keys. Returns whether more remain.
    fn copy_page(&mut self, target: &mut dyn Sink) -> Result<bool, Failure>;

    /// Whether pages are still read without being copied, so that the count is not final.
    fn is_preparing(&self) -> bool {
        false
    }

    /// The position of the next page, if the source supports resuming.
    fn position(&self) -> Option<&Position> {
        None
    }
}

/// The contents of the `--resume` file.
#[derive(PartialEq, Serialize, Deserialize)]
struct Checkpoint {
    /// The source address, without credentials.
    from: String,
    database: Option<u64>,
    pattern: Option<String>,
    position: Position,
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
    let mut source: Box<dyn Source> = match &url {
        Some(url) if url.is_redis => {
            Box::new(Redis::open(url, &import.node.trust, import.pattern.clone(), checkpoint)?)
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
    let only_database =
        url.as_ref().and_then(|url| if url.is_redis { url.database } else { Some(0) });
    let mut target: Box<dyn Sink> = match import.verify {
        true => Box::new(Verifier::new(import.node.open()?, import.pattern.clone(), only_database)),
        false => Box::new(Target::new(import.node.open()?, import.keep)?),
    };
    while source.is_preparing() {
        source.copy_page(&mut *target)?;
    }
    let mut progress = Progress::new(source.count());
    let mut has_more = true;
    while has_more {
        has_more = source.copy_page(&mut *target)?;
        target.flush()?;
        let handled = target.handled();
        if progress.report_if_due(handled)
            && let (Some(path), Some(url)) = (&import.resume, &url)
            && let Some(position) = source.position()
        {
            Checkpoint::of(import, url, position).write(path)?;
        }
        if let Some(rate) = import.rate {
            let due = Duration::from_secs_f64(handled as f64 / f64::from(rate));
            thread::sleep(due.saturating_sub(progress.started.elapsed()));
        }
    }
    if let Some(path) = &import.resume {
        // A short import never writes a checkpoint.
        let _ = fs::remove_file(path);
    }
    target.finish(progress.started.elapsed())
}

impl Checkpoint {
    fn of(import: &Import, url: &Url, position: &Position) -> Self {
        let (from, database) = (url.address.to_string(), url.database);
        Self { from, database, pattern: import.pattern.clone(), position: position.clone() }
    }

    /// Loads the position of an interrupted import, if there is one.
    fn read(path: &Path, import: &Import, url: &Url) -> Result<Option<Position>, Failure> {
        let text = match fs::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(unreadable(path.display())(error)),
        };
        match serde_json::from_slice::<Self>(&text) {
            Ok(found) if found == Self::of(import, url, &found.position) => {
                Ok(Some(found.position))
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
