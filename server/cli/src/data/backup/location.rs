//! Where a backup is: in a directory, in a bucket, or on a standard stream.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IsTerminal, Read, Seek};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::{env, fmt};

use velodrome_process::failure::UNUSABLE;

use super::BACKUP_FILE;
use super::aws::S3Options;
use super::s3::Bucket;
use super::series::{Member, Series};
use crate::data::destination::{Destination, PartialFile, partial_path};
use crate::data::directory::has_data;
use crate::data::rdb::Rdb;
use crate::{Failure, unusable, usage_error};

/// The argument that stands for standard output or input.
pub(in crate::data) const STANDARD_STREAM: &str = "-";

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

    /// The backup here, the newest of the series here, or the file that the location itself names.
    pub(in crate::data) fn find(&self, s3: &S3Options) -> Result<Stored, Failure> {
        let Some(folder) = self.folder(s3)? else { return copy_input() };
        folder.find().map_err(unusable(&folder))?.ok_or_else(|| {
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
        })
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
        if let Some(name) = self.series()?.newest() {
            return self.join(&name).backup();
        }
        match self {
            Self::Directory(path) => Ok(path.is_file().then(|| Stored::File(path.clone()))),
            Self::S3(_, prefix) if prefix.is_empty() => Ok(None),
            Self::S3(bucket, prefix) => object(bucket, prefix.trim_end_matches('/').into()),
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
                    let entry = entry?;
                    let is_complete = entry.path().join(BACKUP_FILE).is_file();
                    members
                        .extend(Member::parse(&entry.file_name().to_string_lossy(), is_complete));
                }
            }
            // The year keeps other objects out of the listing.
            Self::S3(bucket, prefix) => bucket.list(&format!("{prefix}2"), |key, _| {
                let name = key.strip_prefix(prefix.as_str()).and_then(|it| it.split_once('/'));
                let name = name.filter(|(_, file)| *file == BACKUP_FILE);
                members.extend(name.and_then(|(name, _)| Member::parse(name, true)));
            })?,
        }
        Ok(Series::new(members))
    }

    /// Begins the backup in this folder, of keys that take this much memory.
    pub(super) fn create(&self, memory_bytes: Option<u64>) -> io::Result<Box<dyn Destination>> {
        Ok(match self {
            Self::Directory(path) => {
                fs::create_dir_all(path)?;
                Box::new(PartialFile::create(&path.join(BACKUP_FILE))?)
            }
            Self::S3(bucket, prefix) => {
                Box::new(bucket.clone().upload(format!("{prefix}{BACKUP_FILE}"), memory_bytes)?)
            }
        })
    }

    /// Deletes the backup in this folder, and the folder if it has nothing else.
    pub(super) fn delete(&self) -> io::Result<()> {
        match self {
            Self::Directory(path) => {
                let file = path.join(BACKUP_FILE);
                if_present(fs::remove_file(partial_path(&file)))?;
                if_present(fs::remove_file(file))?;
                self.delete_if_empty();
                Ok(())
            }
            Self::S3(bucket, prefix) => bucket.delete(&format!("{prefix}{BACKUP_FILE}")),
        }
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
