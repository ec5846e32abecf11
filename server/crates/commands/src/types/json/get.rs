//! `JSON.GET` and `JSON.MGET`, which reply with JSON text.

use std::collections::HashSet;

use velodrome_protocol::resp::{Args, Encoder};

use super::canonical::NOT_UTF8;
use super::meter::Meter;
use super::node::take_token;
use super::path::Path;
use super::{NO_PATH, check_format, wrong_arity};
use crate::Failure;
use crate::json_text::quote;
use crate::limits::JSON_PATH_BYTES_MAX;
use crate::types::{Outcome, Request};

/// Parsing a byte of a path.
const PATH_BYTE_NS: usize = 20;

/// The white space of a reply.
#[derive(Default)]
struct Style<'a> {
    indent: &'a [u8],
    newline: &'a [u8],
    space: &'a [u8],
}

/// The text of a reply, while it is put together from the parts of a document.
struct Text<'a> {
    document: &'a [u8],
    bytes: Vec<u8>,
}

/// The root without white space, if these are the arguments of `JSON.GET`.
pub(super) fn whole_document(args: Args<'_>) -> Option<Outcome> {
    match args.try_get(0).filter(|_| args.len() == 1) {
        Some(b"$") => Some(Outcome::Send("[", "]")),
        Some(b".") => Some(Outcome::Send("", "")),
        _ => args.is_empty().then_some(Outcome::Send("", "")),
    }
}

/// Whether the arguments of `JSON.GET` ask for white space.
pub(super) fn has_style(args: Args<'_>) -> bool {
    args.iter().any(|arg| {
        ["INDENT", "NEWLINE", "SPACE"].iter().any(|it| arg.eq_ignore_ascii_case(it.as_bytes()))
    })
}

pub(super) async fn get(
    request: &Request<'_>,
    out: &mut Encoder<'_>,
    meter: &mut Meter,
) -> Result<(), Failure> {
    let (style, paths) = options(request)?;
    let Some(document) = request.value else {
        out.null();
        return Ok(());
    };
    let is_legacy = paths.iter().all(|path| Path::is_legacy(path));
    let mut text = Text { document, bytes: Vec::new() };
    if let [path] = paths[..] {
        text.push_matches(path, is_legacy, meter).await?.ok_or(NO_PATH)?;
    } else {
        let mut seen = HashSet::new();
        for path in paths.into_iter().filter(|path| seen.insert(*path)) {
            str::from_utf8(path).map_err(|_| NOT_UTF8)?;
            text.bytes.push(if text.bytes.is_empty() { b'{' } else { b',' });
            quote(path, &mut text.bytes);
            text.bytes.push(b':');
            text.push_matches(path, is_legacy, meter).await?.ok_or(NO_PATH)?;
        }
        text.bytes.push(b'}');
    }
    if [style.indent, style.newline, style.space].iter().any(|it| !it.is_empty()) {
        text = text.styled(&style, meter).await?;
    }
    write_bulk(&text.bytes, out, meter).await;
    Ok(())
}

/// The part of `JSON.MGET` for one key.
pub(super) async fn mget(
    request: &Request<'_>,
    out: &mut Encoder<'_>,
    meter: &mut Meter,
) -> Result<(), Failure> {
    out.array(1);
    let path = request.args.get(0);
    if let Some(document) = request.value {
        let mut text = Text { document, bytes: Vec::new() };
        if text.push_matches(path, Path::is_legacy(path), meter).await?.is_some() {
            write_bulk(&text.bytes, out, meter).await;
            return Ok(());
        }
    }
    out.null();
    Ok(())
}

pub(super) async fn write_bulk(bytes: &[u8], out: &mut Encoder<'_>, meter: &mut Meter) {
    out.bulk_header(bytes.len());
    meter.copy(bytes, out.bytes()).await;
    out.bulk_end();
}

/// The style, and at least one path. Options and paths come in any order.
fn options<'a>(request: &Request<'a>) -> Result<(Style<'a>, Vec<&'a [u8]>), Failure> {
    let (mut style, mut paths, mut args) = (Style::default(), Vec::new(), request.args.iter());
    while let Some(arg) = args.next() {
        let is = |word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
        let mut value = || args.next().ok_or_else(|| wrong_arity(request));
        match arg {
            _ if is("INDENT") => style.indent = value()?,
            _ if is("NEWLINE") => style.newline = value()?,
            _ if is("SPACE") => style.space = value()?,
            _ if is("FORMAT") => check_format(value()?)?,
            // Old clients send it. It has no effect.
            _ if is("NOESCAPE") => {}
            path => paths.push(path),
        }
    }
    if paths.is_empty() {
        paths.push(b".");
    }
    Ok((style, paths))
}

impl Text<'_> {
    /// Appends the array of a path's matches, or the first match of a legacy path; `None` if that
    /// has none.
    async fn push_matches(
        &mut self,
        path: &[u8],
        is_legacy: bool,
        meter: &mut Meter,
    ) -> Result<Option<()>, Failure> {
        meter.advance(path.len().min(JSON_PATH_BYTES_MAX) * PATH_BYTE_NS).await?;
        let mut matches = Path::parse(path)?.select(self.document, meter).await?;
        if is_legacy {
            matches.truncate(1);
        }
        self.bytes.extend((!is_legacy).then_some(b'['));
        for (index, node) in matches.iter().enumerate() {
            self.bytes.extend((index > 0).then_some(b','));
            let bytes = if node.depth() == 0 { self.document } else { node.bytes(meter).await? };
            self.push(bytes, meter).await?;
        }
        self.bytes.extend((!is_legacy).then_some(b']'));
        Ok((!is_legacy || !matches.is_empty()).then_some(()))
    }

    async fn styled(&self, style: &Style<'_>, meter: &mut Meter) -> Result<Self, Failure> {
        let mut styled = Self { document: self.document, bytes: Vec::new() };
        let (mut rest, mut previous, mut depth) = (&self.bytes[..], b':', 0);
        while let Some(token) = take_token(&mut rest, meter).await? {
            let (has_opened, closes) = (b"[{".contains(&previous), b"]}".contains(&token[0]));
            depth += usize::from(has_opened);
            depth -= usize::from(closes);
            if previous == b',' || has_opened != closes {
                styled.push(style.newline, meter).await?;
                for _ in 0..if style.indent.is_empty() { 0 } else { depth } {
                    styled.push(style.indent, meter).await?;
                }
            }
            styled.push(token, meter).await?;
            if token == b":" {
                styled.push(style.space, meter).await?;
            }
            previous = token[0];
        }
        Ok(styled)
    }

    /// Any document can be read in full. What exceeds its length must fit the budget.
    async fn push(&mut self, bytes: &[u8], meter: &mut Meter) -> Result<(), Failure> {
        meter.budget.check((self.bytes.len() + bytes.len()).saturating_sub(self.document.len()))?;
        meter.copy(bytes, &mut self.bytes).await;
        Ok(())
    }
}
