//! Import source: the data files of Redis or Valkey.
//!
//! A lone RDB file is streamed. An append-only file is first replayed in memory, because its later commands
//! change the keys of its earlier ones.

mod commands;
mod manifest;
pub(crate) mod newest;
mod replay;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use velodrome_commands::file::MAGICS;

use self::commands::CommandReader;
use self::replay::Replay;
use super::import::Source;
use super::rdb::{COMPRESSED_MAGIC, Rdb};
use super::sink::Sink;
use super::survey::Survey;
use crate::{Failure, unreadable};

/// Opens an RDB file, an append-only file, a manifest, or a directory with these.
pub(super) fn open(path: &Path, pattern: Option<String>) -> Result<Box<dyn Source>, Failure> {
    let files = manifest::files(path)?;
    if let [file] = &files[..]
        && is_lone_snapshot(file)?
    {
        return Ok(Box::new(Rdb::open(file, pattern)?));
    }
    let replay = Replay::new(pattern)?;
    Ok(Box::new(AppendOnly { files: files.into(), stage: Stage::Start, replay }))
}

struct AppendOnly {
    /// The files that have not been opened.
    files: VecDeque<PathBuf>,
    stage: Stage,
    replay: Replay,
}

enum Stage {
    Start,
    Preamble(String, Box<Rdb<'static>>),
    Commands(CommandReader),
    Copying,
}

impl Source for AppendOnly {
    fn count(&self) -> u64 {
        self.replay.key_count()
    }

    fn is_preparing(&self) -> bool {
        !matches!(self.stage, Stage::Copying)
    }

    fn survey(&mut self, survey: &mut Survey) -> Result<(), Failure> {
        while self.replay.copy_page(survey)? {}
        self.replay.rewind();
        Ok(())
    }

    fn copy_page(&mut self, target: &mut dyn Sink) -> Result<bool, Failure> {
        let (replay, is_last) = (&mut self.replay, self.files.is_empty());
        let has_more = match &mut self.stage {
            Stage::Start => false,
            Stage::Preamble(_, rdb) => rdb.read_page(|record| replay.load(record))?,
            Stage::Commands(reader) => reader.read_page(is_last, |args| replay.run(args))?,
            Stage::Copying => return replay.copy_page(target),
        };
        if !has_more {
            replay.begin_file();
            self.stage = match std::mem::replace(&mut self.stage, Stage::Copying) {
                Stage::Preamble(name, rdb) => Stage::commands(name, rdb.into_rest()),
                _ => self.files.pop_front().map_or(Ok(Stage::Copying), |it| Stage::first(&it))?,
            };
        }
        Ok(true)
    }
}

impl Stage {
    fn first(path: &Path) -> Result<Self, Failure> {
        let (name, mut file) = (path.display().to_string(), BufReader::new(open_file(path)?));
        if matches!(file.fill_buf().map_err(unreadable(&name))?, [] | [b'*' | b'#', ..]) {
            return Ok(Self::commands(name, file));
        }
        Ok(Self::Preamble(name.clone(), Box::new(Rdb::from_reader(name, Box::new(file), None)?)))
    }

    fn commands(name: String, file: impl Read + 'static) -> Self {
        Self::Commands(CommandReader::new(name, Box::new(file)))
    }
}

/// Whether a file is an RDB snapshot without commands behind it. Unless its name and its last bytes say so, it is
/// read to find out.
fn is_lone_snapshot(path: &Path) -> Result<bool, Failure> {
    let (mut file, mut start, mut end) = (open_file(path)?, [0; 6], [0; 9]);
    let is_read = file
        .read_exact(&mut start)
        .and_then(|()| file.seek(SeekFrom::End(-9)))
        .and_then(|_| file.read_exact(&mut end));
    if start.starts_with(COMPRESSED_MAGIC) {
        return Ok(true);
    }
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
    File::open(path).map_err(unreadable(path.display()))
}
