//! Reads recorded traces: files with requests for keys.
//!
//! ```text
//! text            one key per line, optionally followed by a size; # comment
//! u32be, u64be    identifiers, big-endian
//! oracle-general  libCacheSim's records, little-endian:
//!                 │ time u32 │ identifier u64 │ size u32 │ number of the next request i64 │
//! ```

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use crate::limits::{TRACE_KEY_LEN_MAX, TRACE_REQUESTS_MAX};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Text,
    U32be,
    U64be,
    OracleGeneral,
}

/// A trace. Its keys are numbered in the order of their first requests.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Trace {
    pub keys: Vec<Box<[u8]>>,
    /// The number of the key in each request.
    pub requests: Vec<u32>,
    /// Length of each key's value at its first request. Empty unless the trace has all sizes.
    pub sizes: Vec<u32>,
}

impl Format {
    /// Guesses the format from a file's name.
    pub fn of(path: &Path) -> Format {
        let name = path.to_string_lossy().to_ascii_lowercase();
        if name.contains("oraclegeneral") { Format::OracleGeneral } else { Format::Text }
    }
}

impl Trace {
    /// Reads a file, which may be compressed with xz, zstd or gzip.
    ///
    /// # Errors
    /// If the file does not exist, is truncated, or has another format.
    pub fn read(path: &Path, format: Format) -> Result<Trace> {
        let read = || Trace::decode(&mut open(path)?, format);
        read().with_context(|| format!("cannot read the trace {}", path.display()))
    }

    fn decode(bytes: &mut dyn BufRead, format: Format) -> Result<Trace> {
        let (mut trace, mut numbers, mut line) = (Trace::default(), HashMap::new(), Vec::new());
        while !bytes.fill_buf()?.is_empty() {
            let request_number = trace.requests.len() + 1;
            let record = match format {
                Format::Text => {
                    line.clear();
                    bytes.read_until(b'\n', &mut line)?;
                    parse_line(&line)
                }
                Format::U32be => record(bytes).map(|it| (digits(u32::from_be_bytes(it)), None)),
                Format::U64be => record(bytes).map(|it| (digits(u64::from_be_bytes(it)), None)),
                Format::OracleGeneral => record::<24>(bytes).map(|it| {
                    let id = u64::from_le_bytes(it[4..12].try_into().expect("eight bytes"));
                    let size = u32::from_le_bytes(it[12..16].try_into().expect("four bytes"));
                    (digits(id), Some(size))
                }),
            };
            let (key, size) = record.with_context(|| {
                format!("request {request_number} is truncated or malformed; see --format")
            })?;
            if key.is_empty() {
                continue;
            }
            ensure!(
                request_number <= TRACE_REQUESTS_MAX,
                "more than {TRACE_REQUESTS_MAX} requests"
            );
            let number = *numbers.entry(key).or_insert_with_key(|key| {
                trace.keys.push(key.clone());
                trace.sizes.extend(size);
                trace.keys.len() as u32 - 1
            });
            trace.requests.push(number);
        }
        ensure!(!trace.requests.is_empty(), "it contains no requests");
        if trace.sizes.len() < trace.keys.len() {
            trace.sizes.clear();
        }
        Ok(trace)
    }
}

/// Opens a trace file, decompressing xz, zstd or gzip according to its magic bytes.
fn open(path: &Path) -> Result<Box<dyn BufRead>> {
    let mut file = BufReader::new(File::open(path)?);
    Ok(match file.fill_buf()? {
        [0xfd, b'7', b'z', b'X', b'Z', ..] => {
            Box::new(BufReader::new(lzma_rust2::XzReader::new(file, true)))
        }
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(BufReader::new(zstd::Decoder::with_buffer(file)?)),
        [0x1f, 0x8b, ..] => Box::new(BufReader::new(flate2::bufread::MultiGzDecoder::new(file))),
        _ => Box::new(file),
    })
}

fn record<const LEN: usize>(bytes: &mut dyn BufRead) -> Result<[u8; LEN]> {
    let mut record = [0; LEN];
    bytes.read_exact(&mut record)?;
    Ok(record)
}

fn digits(id: impl ToString) -> Box<[u8]> {
    id.to_string().into_bytes().into()
}

/// Parses a line. The key is empty if the line has none.
fn parse_line(line: &[u8]) -> Result<(Box<[u8]>, Option<u32>)> {
    let line = std::str::from_utf8(line)?.trim_end();
    let mut fields = line.split([' ', '\t', ',']);
    let key = fields.next().unwrap_or_default();
    ensure!(!key.contains(char::is_control), "it is not text");
    ensure!(key.len() <= TRACE_KEY_LEN_MAX, "a key has more than {TRACE_KEY_LEN_MAX} bytes");
    let size = fields.next().and_then(|size| size.parse().ok());
    Ok((if key.starts_with('#') { "" } else { key }.as_bytes().into(), size))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const KEYS: [u32; 6] = [5, 1 << 20, 5, 6, 5, 6];

    fn read(name: &str, bytes: &[u8], format: Format) -> Result<Trace, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        Trace::read(&path, format).map_err(|error| format!("{error:#}"))
    }

    fn u32be() -> Vec<u8> {
        KEYS.iter().flat_map(|key| key.to_be_bytes()).collect()
    }

    fn oracle() -> Vec<u8> {
        let record = |key: &u32| {
            let (id, size) = (u64::from(*key).to_le_bytes(), (*key + 100).to_le_bytes());
            [&[0; 4][..], &id, &size, &[0; 8]].concat()
        };
        KEYS.iter().flat_map(record).collect()
    }

    #[test]
    fn reads_every_format_with_and_without_compression() {
        let check = |name: &str, bytes: &[u8], format, size| {
            let trace = read(name, bytes, format).unwrap();
            assert_eq!(trace.requests, [0, 1, 0, 2, 0, 2], "{name}");
            assert_eq!((&trace.keys[1][..], trace.sizes.get(2)), (&b"1048576"[..], size), "{name}");
        };
        let text: String = KEYS.iter().map(|key| format!("{key} {}\n", key + 100)).collect();
        let eight: Vec<u8> = KEYS.iter().flat_map(|key| u64::from(*key).to_be_bytes()).collect();
        check("a", format!("# head\n\n{text}").as_bytes(), Format::Text, Some(&106));
        check("b", &u32be(), Format::U32be, None);
        check("c", &eight, Format::U64be, None);
        check("d.oracleGeneral", &oracle(), Format::of(Path::new("d.oracleGeneral")), Some(&106));

        let mut xz =
            lzma_rust2::XzWriter::new(Vec::new(), lzma_rust2::XzOptions::default()).unwrap();
        xz.write_all(&u32be()).unwrap();
        check("e", &xz.finish().unwrap(), Format::U32be, None);
        check("f", &zstd::encode_all(&oracle()[..], 1).unwrap(), Format::OracleGeneral, Some(&106));
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(text.as_bytes()).unwrap();
        check("g", &gzip.finish().unwrap(), Format::Text, Some(&106));
    }

    #[test]
    fn invalid_files_are_rejected_with_a_hint() {
        let check = |bytes: &[u8], format, expected: &str| {
            let error = read("x", bytes, format).unwrap_err();
            assert!(
                error.starts_with("cannot read the trace ") && error.contains(expected),
                "{error}"
            );
        };
        check(&u32be()[..22], Format::U32be, "request 6 is truncated or malformed");
        check(&u32be(), Format::Text, "see --format");
        check(b"# nothing\n", Format::Text, "contains no requests");
        check(&[b'x'; 251], Format::Text, "more than 250 bytes");
        assert!(Trace::read(Path::new("/nowhere/x"), Format::Text).is_err());
    }
}
