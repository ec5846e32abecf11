//! Copies the keys of a running Redis or memcached, or of a file, into a node.
//!
//! Keys are copied page by page. The position of a page is noted only once the node has confirmed all keys
//! before it, so an import that was interrupted goes on without a gap. It may copy some keys twice.

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

use clap::Args;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use velodrome_config::Address;

use super::follow::follow;
use super::memcached::Memcached;
use super::rdb::Rdb;
use super::redis::{Position, Redis};
use super::target::Target;
use crate::connection::Node;
use crate::table::{duration, number};
use crate::{NOT_UNDERSTOOD, Stop};

/// Time between two reports on a terminal, and between two notes of the position.
const REPORT_PAUSE: Duration = Duration::from_millis(500);
/// Time between two reports in a log.
const LOG_PAUSE: Duration = Duration::from_secs(10);

const AFTER_HELP: &str = "\
Examples:
  velodrome data import redis://10.0.0.5
  velodrome data import redis://:password@10.0.0.5/0 --pattern 'session:*' --rate 20000
  velodrome data import redis://10.0.0.5 --resume import.json
  velodrome data import redis://10.0.0.5 --follow
  velodrome data import memcached://10.0.0.6:11211 --keep
  velodrome data import /var/lib/redis/dump.rdb

Keys keep their times to live. The other cache may stay in use meanwhile, but what it writes after
a key was copied is not copied again, unless you --follow it. Of a Redis cluster, import every primary.";

/// Copy the keys of a running Redis or memcached, or of a dump.rdb, into a node
#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub(super) struct Import {
    /// redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], memcached://HOST[:PORT], or the path of a
    /// dump.rdb; rediss:// needs --cacert
    #[arg(value_name = "URL|FILE")]
    from: String,
    /// Copy only keys that match, such as 'user:*'
    #[arg(long, value_name = "PATTERN")]
    pattern: Option<String>,
    /// Most keys per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Leave keys alone that the node has already
    #[arg(long)]
    keep: bool,
    /// Go on with every change that the other Redis makes, until you stop this. Point your applications at the
    /// node meanwhile
    #[arg(long, conflicts_with_all = ["pattern", "rate", "keep", "resume"])]
    follow: bool,
    /// Note in this file how far the import is, and go on from there if the file exists. Only for Redis,
    /// and only while that runs: after a restart it lists its keys in another order
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
    #[command(flatten)]
    node: Node,
}

/// A cache whose keys are copied.
pub(super) trait Source {
    /// About how many keys there are.
    fn count(&mut self) -> Result<u64, Stop>;

    /// Copies the next keys. Returns whether there are more.
    fn copy_page(&mut self, target: &mut Target) -> Result<bool, Stop>;

    /// Where the next page begins.
    fn position(&self) -> Option<&Position> {
        None
    }
}

/// The cache that a URL names.
#[derive(Debug, PartialEq)]
pub(super) struct Url {
    pub(super) is_redis: bool,
    pub(super) is_encrypted: bool,
    pub(super) user: String,
    pub(super) password: String,
    pub(super) address: Address,
    pub(super) database: Option<u64>,
}

/// What the file of `--resume` holds.
#[derive(Serialize, Deserialize)]
struct Note {
    /// The cache, without its password, and the database.
    from: String,
    database: Option<u64>,
    pattern: Option<String>,
    position: Position,
}

/// Copies all keys, and says how many there were.
pub(super) fn carry_out(import: &Import) -> Result<String, Stop> {
    let url = Url::parse(&import.from);
    if import.follow {
        return match &url {
            Some(url) if url.is_redis && url.database.is_none() => {
                let mut target = Target::new(import.node.open()?, false);
                follow(url, &import.node.trust, &mut target)
            }
            _ => Err(misused(
                "--follow needs a running Redis with all its databases: redis://HOST:PORT".into(),
            )),
        };
    }
    let note = match (&url, &import.resume) {
        (Some(url), Some(path)) if url.is_redis => Note::read(path, import, url)?,
        (_, Some(_)) => {
            return Err(misused("--resume needs a running Redis. With --keep, a second import leaves alone what the first has copied".into()));
        }
        _ => None,
    };
    let mut source: Box<dyn Source> = match &url {
        Some(url) if url.is_redis => {
            Box::new(Redis::open(url, &import.node.trust, import.pattern.clone(), note)?)
        }
        Some(_) if import.pattern.is_some() => {
            return Err(misused(
                "--pattern needs a Redis: memcached tells all keys at once".into(),
            ));
        }
        Some(url) => Box::new(Memcached::open(&url.address)?),
        None if Path::new(&import.from).is_file() => {
            Box::new(Rdb::open(Path::new(&import.from), import.pattern.clone())?)
        }
        // It may contain a password, so it is not repeated.
        None => {
            return Err(misused(
                "this is no URL of a cache and no file: expected redis://HOST:PORT, memcached://HOST:PORT or the path \
                 of a dump.rdb"
                    .into(),
            ));
        }
    };
    let mut target = Target::new(import.node.open()?, import.keep);
    let mut progress = Progress::new(source.count()?);
    let mut has_more = true;
    while has_more {
        has_more = source.copy_page(&mut target)?;
        target.settle()?;
        let handled = target.tally.handled();
        if progress.is_due(handled)
            && let (Some(path), Some(url)) = (&import.resume, &url)
            && let Some(position) = source.position()
        {
            Note::of(import, url, position).write(path)?;
        }
        if let Some(rate) = import.rate {
            let due = Duration::from_secs_f64(handled as f64 / f64::from(rate));
            thread::sleep(due.saturating_sub(progress.began.elapsed()));
        }
    }
    progress.clear();
    if let Some(path) = &import.resume {
        // There is none if the import was quick.
        let _ = fs::remove_file(path);
    }
    target.tally.report(progress.began.elapsed())
}

pub(super) fn misused(text: String) -> Stop {
    Stop { code: NOT_UNDERSTOOD, text }
}

impl Url {
    fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, host) = host.rsplit_once('@').unwrap_or(("", host));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let decoded = |text| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned());
        let database = if path.is_empty() { None } else { Some(path.parse().ok()?) };
        let (is_redis, is_encrypted) = match scheme {
            "redis" => (true, false),
            "rediss" => (true, true),
            "memcached" if login.is_empty() && path.is_empty() => (false, false),
            _ => return None,
        };
        Some(Self {
            is_redis,
            is_encrypted,
            user: decoded(user)?,
            password: decoded(password)?,
            address: Address::parse(host)?,
            database,
        })
    }
}

impl Note {
    fn of(import: &Import, url: &Url, position: &Position) -> Self {
        let (from, database) = (url.address.to_string(), url.database);
        Self { from, database, pattern: import.pattern.clone(), position: position.clone() }
    }

    /// The position of an import that was interrupted.
    fn read(path: &Path, import: &Import, url: &Url) -> Result<Option<Position>, Stop> {
        let text = match fs::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(misused(format!("{}: {error}", path.display()))),
        };
        let note: Option<Self> = serde_json::from_slice(&text).ok();
        let fits = |note: &Self| {
            note.from == url.address.to_string()
                && note.database == url.database
                && note.pattern == import.pattern
        };
        match note.filter(fits) {
            Some(note) => Ok(Some(note.position)),
            None => Err(misused(format!(
                "{} belongs to another import: delete it, or name another file",
                path.display()
            ))),
        }
    }

    /// Replaces the file as a whole, so that it is never half written.
    fn write(&self, path: &Path) -> Result<(), Stop> {
        let fresh = path.with_extension("new");
        let written = fs::write(&fresh, serde_json::to_vec(self)?);
        written
            .and_then(|()| fs::rename(&fresh, path))
            .map_err(|error| Stop { code: 1, text: format!("{}: {error}", path.display()) })
    }
}

/// Tells on standard error how far the import is.
struct Progress {
    began: Instant,
    reported: Instant,
    total: u64,
    on_terminal: bool,
}

impl Progress {
    fn new(total: u64) -> Self {
        let now = Instant::now();
        Self { began: now, reported: now, total, on_terminal: io::stderr().is_terminal() }
    }

    /// Reports if it is time to. Returns whether it was.
    fn is_due(&mut self, handled: u64) -> bool {
        let pause = if self.on_terminal { REPORT_PAUSE } else { LOG_PAUSE };
        if self.reported.elapsed() < pause {
            return false;
        }
        self.reported = Instant::now();
        let line = describe(handled, self.total, self.began.elapsed());
        let (before, after) = if self.on_terminal { ("\r\x1b[K", "") } else { ("", "\n") };
        let mut out = io::stderr().lock();
        // The import does not depend on who watches.
        let _ = write!(out, "{before}{line}{after}").and_then(|()| out.flush());
        true
    }

    fn clear(&self) {
        if self.on_terminal {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

fn describe(handled: u64, total: u64, took: Duration) -> String {
    let rate = handled as f64 / took.as_secs_f64().max(0.001);
    let total = total.max(handled);
    let left_ms = (total - handled) as f64 / rate.max(1.0) * 1000.0;
    format!(
        "{} of about {} keys ({} %), {} a second, {} left",
        number(handled),
        number(total),
        handled * 100 / total.max(1),
        number(rate as u64),
        duration(left_ms as u64)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_name_a_cache() {
        let url = Url::parse("redis://me:p%40ss@cache.example:7000/3").unwrap();
        assert_eq!((url.user.as_str(), url.password.as_str()), ("me", "p@ss"));
        assert_eq!(
            (url.address.to_string().as_str(), url.database),
            ("cache.example:7000", Some(3))
        );
        let url = Url::parse("redis://:secret@[::1]").unwrap();
        assert_eq!((url.user.as_str(), url.password.as_str(), url.database), ("", "secret", None));
        assert!(Url::parse("rediss://10.0.0.1").unwrap().is_encrypted);
        assert!(!Url::parse("memcached://10.0.0.1").unwrap().is_redis);
        for wrong in [
            "10.0.0.1:6379",
            "http://a",
            "redis://",
            "redis://a/b",
            "memcached://a/1",
            "redis://a:x",
        ] {
            assert_eq!(Url::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn progress_says_what_is_left() {
        let line = describe(250_000, 1_000_000, Duration::from_secs(5));
        assert_eq!(line, "250,000 of about 1,000,000 keys (25 %), 50,000 a second, 15 s left");
        assert!(describe(0, 0, Duration::ZERO).starts_with("0 of about 0 keys (0 %)"));
    }
}
