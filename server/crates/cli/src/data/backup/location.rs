//! Where a backup is: in a directory, in a bucket, or on a standard stream.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, IsTerminal, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::{env, fmt};

use velodrome_commands::file::{Checksum, HEADER_LEN, RdbRecord, RecordParser};
use velodrome_process::failure::UNUSABLE;

use super::BACKUP_FILE;
use super::endpoint::S3Options;
use super::s3::Bucket;
use super::series::{Member, SHRINKAGE_MAX, Series};
use crate::data::destination::{Destination, PartialFile, TAKEN, partial_path};
use crate::data::directory::has_data;
use crate::data::rdb::Rdb;
use crate::{Failure, unusable, usage_error};

/// The argument that stands for standard output or input.
pub(in crate::data) const STANDARD_STREAM: &str = "-";
/// Beside the backup of a run that has failed. It has the reason.
const FAILED_FILE: &str = "failed.txt";
/// How far a backup is read to find its first key.
const HEAD_BYTES_MAX: u64 = 1 << 20;
const READ_BYTES: u64 = 1 << 20;

/// A location as the operator has typed it.
pub(in crate::data) enum Location {
    Stream,
    Path(PathBuf),
    S3 { bucket: String, prefix: String },
}

/// A directory or a prefix, which may have a backup or a series.
pub(super) enum Folder {
    Directory(PathBuf),
    /// The prefix is empty or ends with a slash.
    S3(Rc<Bucket>, String),
}

/// A backup's file, which can be read repeatedly.
pub(in crate::data) enum Stored {
    File(PathBuf),
    Object {
        bucket: Rc<Bucket>,
        key: String,
        len: u64,
    },
    /// A temporary copy of standard input.
    Input(File),
}

impl Location {
    pub(in crate::data) fn parse(argument: &Path) -> Result<Self, Failure> {
        if argument.as_os_str() == STANDARD_STREAM {
            return Ok(Self::Stream);
        }
        let Some(scheme) = scheme_of(argument) else {
            if !argument.exists() {
                require_local(argument)?;
            }
            return Ok(Self::Path(argument.into()));
        };
        // The rest is not echoed, because it may contain a password.
        if !scheme.eq_ignore_ascii_case("s3") {
            return Err(usage_error(format!(
                "{scheme}: is not a supported location: specify a directory, s3://BUCKET/PREFIX (with \
                 --s3-endpoint for storage other than Amazon's), or - to pipe through another program"
            )));
        }
        let rest = argument.to_str().and_then(|text| text[scheme.len()..].strip_prefix("://"));
        let rest = rest.unwrap_or_default();
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        let segments: Vec<&str> = path.split('/').filter(|it| !it.is_empty()).collect();
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        if !bucket.starts_with(char::is_alphanumeric)
            || !bucket.bytes().all(is_name)
            || segments.iter().any(|it| matches!(*it, "." | ".."))
        {
            return Err(usage_error(
                "expected s3://BUCKET/PREFIX. The server goes in --s3-endpoint, and the credentials in \
                 AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ));
        }
        let prefix = segments.iter().flat_map(|segment| [*segment, "/"]).collect();
        Ok(Self::S3 { bucket: bucket.into(), prefix })
    }

    /// `None` for a standard stream.
    pub(super) fn folder(&self, s3: &S3Options) -> Result<Option<Folder>, Failure> {
        Ok(match self {
            Self::Stream => None,
            Self::Path(path) => Some(Folder::Directory(path.clone())),
            Self::S3 { bucket, prefix } => {
                Some(Folder::S3(Rc::new(Bucket::new(bucket, s3)?), prefix.clone()))
            }
        })
    }

    /// The backup here, the newest good one of the series here, or the file that the location itself names.
    pub(in crate::data) fn find(&self, s3: &S3Options) -> Result<Stored, Failure> {
        let (backup, doubt) = self.choose(s3)?;
        if let Some(doubt) = doubt {
            eprintln!("Note that {doubt}.");
        }
        Ok(backup)
    }

    /// Does not guess whether the keys of a series were lost, or were removed on purpose.
    pub(super) fn find_to_restore(&self, s3: &S3Options) -> Result<Stored, Failure> {
        match self.choose(s3)? {
            (backup, None) => Ok(backup),
            (_, Some(doubt)) => Err(format!("{doubt}: specify the one to restore").into()),
        }
    }

    /// The backup, and why another may be meant.
    fn choose(&self, s3: &S3Options) -> Result<(Stored, Option<String>), Failure> {
        let Some(folder) = self.folder(s3)? else { return Ok((copy_input()?, None)) };
        let backup = folder.find().map_err(unusable(&folder))?.ok_or_else(|| {
            let cure = match self {
                Self::Path(path) if has_data(path) => {
                    "it is a node's data directory, so start a node on a copy of it"
                }
                Self::Path(path) if partial_path(&path.join(BACKUP_FILE)).exists() => {
                    "that backup was interrupted, or is still being written"
                }
                _ => "specify a location that cluster backup wrote",
            };
            Failure::new(UNUSABLE, format!("{folder} has no {BACKUP_FILE}: {cure}"))
        })?;
        Ok((backup, folder.review_series().map_err(unusable(&folder))?))
    }
}

/// The part before the colon, if a path is meant as a URL or as `HOST:/PATH`.
pub(in crate::data) fn scheme_of(path: &Path) -> Option<&str> {
    let (scheme, rest) = path.to_str()?.split_once(':')?;
    let is_remote = rest.starts_with('/') || scheme.eq_ignore_ascii_case("s3");
    (is_remote && !scheme.is_empty() && !scheme.contains('/')).then_some(scheme)
}

/// Rejects what other tools take for a remote location: `REMOTE:BUCKET`, an ARN, or a URL without its colon.
pub(in crate::data) fn require_local(path: &Path) -> Result<(), Failure> {
    let text = path.to_string_lossy().to_ascii_lowercase();
    let (first, rest) = text.split_once('/').unwrap_or((&text, ""));
    let is_time = |(hours, minutes): (&str, &str)| {
        hours.ends_with(|it: char| it.is_ascii_digit())
            && minutes.bytes().take_while(u8::is_ascii_digit).count() == 2
    };
    let is_scheme = matches!(first.trim_end_matches(';'), "s3" | "s3a" | "gs" | "http" | "https");
    if first.split_once(':').is_some_and(|it| !is_time(it)) || is_scheme && rest.starts_with('/') {
        return Err(usage_error(
            "this looks like a remote location: a backup in S3 is at s3://BUCKET/PREFIX, and a local \
             path with such a name must start with ./",
        ));
    }
    Ok(())
}

fn copy_input() -> Result<Stored, Failure> {
    if io::stdin().is_terminal() {
        return Err(usage_error("standard input is a terminal: pipe the backup into this command"));
    }
    let copy = tempfile::tempfile()
        .and_then(|mut file| io::copy(&mut io::stdin().lock(), &mut file).map(|_| file));
    copy.map(Stored::Input).map_err(|error| {
        let directory = env::temp_dir();
        let text = format!(
            "cannot copy standard input to {}: {error}. Set TMPDIR to a directory with enough space",
            directory.display()
        );
        Failure::new(UNUSABLE, text)
    })
}

impl Folder {
    pub(super) fn join(&self, name: &str) -> Self {
        match self {
            Self::Directory(path) => Self::Directory(path.join(name)),
            Self::S3(bucket, prefix) => Self::S3(bucket.clone(), format!("{prefix}{name}/")),
        }
    }

    /// As [`Location::find`].
    pub(super) fn find(&self) -> io::Result<Option<Stored>> {
        if let Some(backup) = self.backup()? {
            return Ok(Some(backup));
        }
        if let Some(member) = self.series()?.current() {
            return self.join(&member.name).backup();
        }
        match self {
            Self::Directory(path) => Ok(path.is_file().then(|| Stored::File(path.clone()))),
            Self::S3(_, prefix) if prefix.is_empty() => Ok(None),
            Self::S3(bucket, prefix) => object(bucket, prefix.trim_end_matches('/').into()),
        }
    }

    /// Prints the backups of a series that may be meant instead of its newest good one. If that one is empty,
    /// it returns the message instead.
    fn review_series(&self) -> io::Result<Option<String>> {
        if self.backup()?.is_some() {
            return Ok(None);
        }
        let series = self.series()?;
        if let Some(failed) = series.passed_over() {
            let failed = self.join(&failed.name);
            eprintln!("{failed} is newer, but is passed over: its {FAILED_FILE} says why.");
        }
        let sizes = |member: &Member| self.key_bytes(member);
        let Some((current, full)) = series.current().zip(series.before_loss(&sizes)) else {
            return Ok(None);
        };
        let (newest, full) = (self.join(&current.name), self.join(&full.name));
        if sizes(current) == Some(0) {
            return Ok(Some(format!(
                "the newest backup, {newest}, has no keys, and the last one with keys is {full}"
            )));
        }
        eprintln!("{full} has over {SHRINKAGE_MAX} times the data of the newest backup, {newest}.");
        Ok(None)
    }

    /// How many bytes of a member's backup are keys, unlike its users, scripts and settings. `None` if it is unreadable.
    pub(super) fn key_bytes(&self, member: &Member) -> Option<u64> {
        let (len, mut head) = (member.len.min(HEAD_BYTES_MAX), Vec::new());
        let start = match self.join(&member.name) {
            Self::Directory(path) => Stored::File(path.join(BACKUP_FILE)),
            Self::S3(bucket, prefix) => Stored::Object { bucket, key: prefix + BACKUP_FILE, len },
        };
        start.bytes().and_then(|it| it.take(len).read_to_end(&mut head)).ok()?;
        let (mut parser, mut at) = (RecordParser::new(&head), HEADER_LEN);
        loop {
            match parser.parse(head.get(at..)?) {
                Some((RdbRecord::End, _)) => return Some(0),
                Some((RdbRecord::Key { .. }, _)) | None => return Some(member.len - at as u64),
                Some((_, len)) => at += len,
            }
        }
    }

    /// The backup directly in this folder.
    pub(super) fn backup(&self) -> io::Result<Option<Stored>> {
        match self {
            Self::Directory(path) => {
                let path = path.join(BACKUP_FILE);
                Ok(if_present(fs::metadata(&path))?.map(|_| Stored::File(path)))
            }
            Self::S3(bucket, prefix) => object(bucket, format!("{prefix}{BACKUP_FILE}")),
        }
    }

    pub(super) fn series(&self) -> io::Result<Series> {
        let mut members = Vec::new();
        match self {
            Self::Directory(path) => {
                for entry in if_present(fs::read_dir(path))?.into_iter().flatten() {
                    let (name, path) = entry.map(|it| (it.file_name(), it.path()))?;
                    let backup =
                        fs::metadata(path.join(BACKUP_FILE)).ok().filter(|it| it.is_file());
                    let (len, has_failed) =
                        (backup.map(|it| it.len()), path.join(FAILED_FILE).exists());
                    members.extend(Member::parse(&name.to_string_lossy(), len, has_failed));
                }
            }
            Self::S3(bucket, prefix) => {
                let mut found = HashMap::<String, (Option<u64>, bool)>::new();
                // The year keeps other objects out of the listing.
                bucket.list(&format!("{prefix}2"), |key, len| {
                    match key.strip_prefix(prefix.as_str()).and_then(|it| it.split_once('/')) {
                        Some((name, BACKUP_FILE)) => {
                            found.entry(name.into()).or_default().0 = Some(len)
                        }
                        Some((name, FAILED_FILE)) => found.entry(name.into()).or_default().1 = true,
                        _ => {}
                    }
                })?;
                let parse =
                    |(name, (len, has_failed)): (String, _)| Member::parse(&name, len, has_failed);
                members.extend(found.into_iter().filter_map(parse));
            }
        }
        Ok(Series::new(members))
    }

    /// Records that the backup in this folder must not count as a good one.
    pub(super) fn mark_failed(&self, reason: &str) -> io::Result<()> {
        let mut file = self.create(FAILED_FILE, Some(0))?;
        writeln!(file, "{reason}")?;
        file.commit()
    }

    /// Begins a file in this folder, for keys that take this much memory. It never replaces one.
    pub(super) fn create(
        &self,
        name: &str,
        memory_bytes: Option<u64>,
    ) -> io::Result<Box<dyn Destination>> {
        Ok(match self {
            Self::Directory(path) => {
                fs::create_dir_all(path)?;
                let file = PartialFile::create(&path.join(name))?;
                // Only now, under the lock of the partial file.
                if path.join(name).exists() {
                    return Err(io::Error::other(TAKEN));
                }
                Box::new(file)
            }
            Self::S3(bucket, prefix) => {
                Box::new(bucket.clone().upload(format!("{prefix}{name}"), memory_bytes)?)
            }
        })
    }

    /// Whether another command is writing the backup in this folder. An upload to S3 is in no listing.
    pub(super) fn is_in_progress(&self) -> bool {
        matches!(self, Self::Directory(path) if PartialFile::is_in_progress(&path.join(BACKUP_FILE)))
    }

    /// Deletes the backup in this folder, and the folder if it has nothing else.
    pub(super) fn delete(&self) -> io::Result<()> {
        // In this order, an interruption cannot make a failed backup a good one.
        for name in [BACKUP_FILE, FAILED_FILE] {
            match self {
                Self::Directory(path) => {
                    if_present(fs::remove_file(partial_path(&path.join(name))))?;
                    if_present(fs::remove_file(path.join(name)))?;
                }
                Self::S3(bucket, prefix) => {
                    // Deleting a missing object would fail on some stores, and leave a delete marker on others.
                    let key = format!("{prefix}{name}");
                    bucket.len_of(&key)?.map_or(Ok(()), |_| bucket.delete(&key))?;
                }
            }
        }
        self.delete_if_empty();
        Ok(())
    }

    pub(super) fn delete_if_empty(&self) {
        if let Self::Directory(path) = self {
            let _ = fs::remove_dir(path);
        }
    }
}

fn object(bucket: &Rc<Bucket>, key: String) -> io::Result<Option<Stored>> {
    Ok(bucket.len_of(&key)?.map(|len| Stored::Object { bucket: bucket.clone(), key, len }))
}

/// Turns the error for a missing file into `None`.
fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(out),
            Self::S3(bucket, prefix) => {
                out.write_str(format!("{bucket}/{prefix}").trim_end_matches('/'))
            }
        }
    }
}

impl Stored {
    pub(super) fn open(&self) -> Result<Rdb<'_>, Failure> {
        Rdb::from_reader(self.to_string(), self.bytes().map_err(unusable(self))?, None)
    }

    /// Whether it ends with its checksum. Unlike a parser's error, this tells damage from a failure to read.
    pub(super) fn is_intact(&self) -> io::Result<bool> {
        let (mut bytes, mut checksum, mut end) = (self.bytes()?, Checksum::default(), Vec::new());
        while bytes.by_ref().take(READ_BYTES).read_to_end(&mut end)? > 0 {
            let len = end.len().saturating_sub(size_of::<u64>());
            checksum.update(end.drain(..len).as_slice());
        }
        // Zeros stand for no checksum, but a backup has one.
        Ok(end.try_into().is_ok_and(|stored| stored != [0; 8] && checksum.matches(stored)))
    }

    pub(super) fn bytes(&self) -> io::Result<Box<dyn Read + '_>> {
        Ok(match self {
            Self::File(path) => Box::new(File::open(path)?),
            Self::Object { bucket, key, len } => Box::new(bucket.download(key, *len)),
            Self::Input(file) => {
                let mut file: &File = file;
                file.rewind()?;
                Box::new(file)
            }
        })
    }
}

impl fmt::Display for Stored {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(out),
            Self::Object { bucket, key, .. } => write!(out, "{bucket}/{key}"),
            Self::Input(_) => out.write_str("standard input"),
        }
    }
}
