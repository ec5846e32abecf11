//! Import source: the data files of Redis or Valkey.
//!
//! A lone RDB file is streamed. An append-only file is first replayed in memory, because its later commands
//! change the keys of its earlier ones.

mod commands;
mod manifest;
mod replay;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use velodrome_data::file::MAGICS;

use self::commands::CommandReader;
use self::replay::Replay;
use super::import::Source;
use super::rdb::Rdb;
use super::sink::Sink;
use crate::{Failure, usage_error};

/// Opens an RDB file, an append-only file, a manifest, or a directory with these.
pub(super) fn open(path: &Path, pattern: Option<String>) -> Result<Box<dyn Source>, Failure> {
    let files = manifest::files(path)?;
    if let [file] = &files[..]
        && is_lone_snapshot(file)?
    {
        return Ok(Box::new(Rdb::open(file, pattern)?));
    }
    Ok(Box::new(AppendOnly {
        files: files.into(),
        stage: Stage::NextFile,
        replay: Replay::new(pattern)?,
    }))
}

struct AppendOnly {
    /// The files that have not been opened.
    files: VecDeque<PathBuf>,
    stage: Stage,
    replay: Replay,
}

enum Stage {
    NextFile,
    Preamble(String, Box<Rdb<'static>>),
    Commands(CommandReader),
    Copying,
}

impl Source for AppendOnly {
    fn count(&mut self) -> Result<u64, Failure> {
        Ok(self.replay.key_count())
    }

    fn is_preparing(&self) -> bool {
        !matches!(self.stage, Stage::Copying)
    }

    fn copy_page(&mut self, target: &mut dyn Sink) -> Result<bool, Failure> {
        self.stage = match std::mem::replace(&mut self.stage, Stage::Copying) {
            Stage::NextFile => match self.files.pop_front() {
                Some(path) => {
                    self.replay.begin_file();
                    first_stage(&path)?
                }
                None => Stage::Copying,
            },
            Stage::Preamble(name, mut rdb) => {
                match rdb.read_page(|record| self.replay.load(record, target))? {
                    true => Stage::Preamble(name, rdb),
                    false => {
                        self.replay.begin_file();
                        Stage::Commands(CommandReader::new(name, Box::new(rdb.into_rest())))
                    }
                }
            }
            Stage::Commands(mut reader) => match reader
                .read_page(self.files.is_empty(), |args| self.replay.run(args, target))?
            {
                true => Stage::Commands(reader),
                false => Stage::NextFile,
            },
            Stage::Copying => return self.replay.copy_page(target),
        };
        Ok(true)
    }
}

fn first_stage(path: &Path) -> Result<Stage, Failure> {
    let (name, mut file) = (path.display().to_string(), BufReader::new(open_file(path)?));
    let start = file.fill_buf().map_err(|error| usage_error(format!("{name}: {error}")))?;
    Ok(match start.first() {
        None | Some(b'*' | b'#') => Stage::Commands(CommandReader::new(name, Box::new(file))),
        _ => Stage::Preamble(name.clone(), Box::new(Rdb::from_reader(name, Box::new(file), None)?)),
    })
}

/// Whether a file is an RDB snapshot without commands behind it. Unless its name and its last bytes say so, it is
/// read to find out.
fn is_lone_snapshot(path: &Path) -> Result<bool, Failure> {
    let (mut file, mut start, mut end) = (open_file(path)?, [0; 6], [0; 9]);
    let is_read = file
        .read_exact(&mut start)
        .and_then(|()| file.seek(SeekFrom::End(-9)))
        .and_then(|_| file.read_exact(&mut end));
    if is_read.is_err() || !MAGICS.iter().any(|magic| start.starts_with(magic)) {
        return Ok(false);
    }
    if path.extension().is_some_and(|it| it == "rdb") && end[0] == 0xff && !end.ends_with(b"\r\n") {
        return Ok(true);
    }
    let mut rdb = Rdb::open(path, None)?;
    loop {
        match rdb.read_page(|_| Ok(())) {
            Ok(true) => {}
            Ok(false) => {
                return Ok(!matches!(rdb.into_rest().read(&mut start[..1]), Ok(1))
                    || !b"*#".contains(&start[0]));
            }
            // The import reports that, after it has saved the keys before the damage.
            Err(_) => return Ok(true),
        }
    }
}

fn open_file(path: &Path) -> Result<File, Failure> {
    File::open(path).map_err(|error| usage_error(format!("{}: {error}", path.display())))
}
