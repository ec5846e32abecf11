//! Finds the files behind a path. Since Redis 7, an append-only file is a directory whose manifest lists its parts.

use std::path::{Path, PathBuf};
use std::{fs, io};

use velodrome_config::RedisFiles;
use velodrome_protocol::resp::inline_words;

use super::newest::DataFile;
use crate::connection::lossy_string;
use crate::data::backup::recognise::backup_at;
use crate::{Failure, usage_error};

/// The files to read for `path`, in order.
pub(super) fn files(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    let invalid = |text: String| usage_error(format!("{}: {text}", path.display()));
    if is_manifest(path) {
        let text = fs::read(path).map_err(|error| invalid(error.to_string()))?;
        let names = parse(&text).ok_or_else(|| invalid("not a valid manifest".into()))?;
        return Ok(names.into_iter().map(|name| path.with_file_name(name)).collect());
    }
    if !path.is_dir() {
        return Ok(vec![path.into()]);
    }
    let manifests = manifests_in(path).map_err(|error| invalid(error.to_string()))?;
    match (&manifests[..], DataFile::newest(path, &RedisFiles::default(), true)?) {
        ([manifest], _) => files(manifest),
        ([], Some(newest)) => files(&newest.path),
        ([], None) if let Some(backup) = backup_at(path) => {
            let shown = backup.display();
            eprintln!("{shown} is a backup. Its users and scripts need velodrome cluster restore.");
            Ok(vec![backup])
        }
        ([], None) => Err(invalid(
            "has no manifest, appendonlydir, appendonly.aof or dump.rdb: specify the file".into(),
        )),
        _ => Err(invalid("has several manifests: specify one of them".into())),
    }
}

/// Whether it is a directory with an append-only file in it, or one that cannot be searched for it.
pub(super) fn has_manifest(path: &Path) -> bool {
    path.is_dir() && !manifests_in(path).is_ok_and(|it| it.is_empty())
}

fn manifests_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(directory)?.flatten().map(|entry| entry.path());
    Ok(paths.filter(|it| is_manifest(it)).collect())
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "manifest")
}

/// The base file, then the incremental ones. A line is `file NAME seq NUMBER type b|i|h`, where `h` is obsolete.
fn parse(text: &[u8]) -> Option<Vec<String>> {
    let (mut base, mut incremental) = (Vec::new(), Vec::new());
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with(b"#")) {
        let words = inline_words(line)?;
        let value = |key: &[u8]| {
            words
                .as_chunks()
                .0
                .iter()
                .find(|[name, _]| *name == key)
                .map(|[_, it]| lossy_string(it))
        };
        match &*value(b"type")? {
            "b" => base.push(value(b"file")?),
            "i" => incremental.push(value(b"file")?),
            "h" => {}
            _ => return None,
        }
    }
    (base.len() <= 1 && base.len() + incremental.len() > 0).then(|| [base, incremental].concat())
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn base_comes_first_and_history_is_skipped() {
        let text = b"# note\r\nfile old seq 1 type h\nfile \"a b\" seq 2 type i startoffset 5\nfile base seq 2 type b\n";
        assert_eq!(parse(text), Some(vec!["base".into(), "a b".into()]));
        for invalid in ["", "file a", "file a type x", "file a type b\nfile b type b"] {
            assert_eq!(parse(invalid.as_bytes()), None, "{invalid}");
        }
    }
}
