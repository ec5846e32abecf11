//! Escapes control characters in the server log, where a client's text could otherwise forge a
//! record or command the reader's terminal.

use std::{fmt, io};

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// Formats the message and the fields of a text record.
pub(super) struct TextFields;

impl<'a> FormatFields<'a> for TextFields {
    fn format_fields<R: RecordFields>(&self, mut out: Writer<'a>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        text.chars().try_for_each(|letter| match is_control(letter) {
            true => write!(out, "{}", letter.escape_default()),
            false => out.write_char(letter),
        })
    }
}

/// Writes JSON records, each in one call. It escapes the control characters that JSON allows.
pub(super) struct JsonRecords<W>(pub(super) W);

impl<W: io::Write> io::Write for JsonRecords<W> {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        let mut text = String::with_capacity(record.len());
        for letter in String::from_utf8_lossy(record).chars() {
            match is_control(letter) && letter != '\n' {
                true => text += &format!("\\u{:04x}", u32::from(letter)),
                false => text.push(letter),
            }
        }
        self.0.write_all(text.as_bytes()).map(|()| record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Includes Unicode's line and paragraph separators, at which some readers begin a new line.
fn is_control(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}' | '\u{2029}')
}
