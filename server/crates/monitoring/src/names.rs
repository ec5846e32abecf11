//! Binary names as text.

use std::fmt::{Arguments, Write};

/// The name of a key or consumer group for display. Control characters and invalid UTF-8 become
/// `\xNN`, and so does a backslash before an `x`. Distinct names therefore stay distinct, as
/// Prometheus requires of labels.
pub fn printable(name: &[u8]) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let escape = |bytes: &[u8], text: &mut String| {
        bytes.iter().for_each(|byte| _ = write!(text, "\\x{byte:02x}"));
    };
    for chunk in name.utf8_chunks() {
        let valid = chunk.valid();
        for (at, letter) in valid.char_indices() {
            match letter.is_control() || valid[at..].starts_with("\\x") {
                true => escape(&valid.as_bytes()[at..at + letter.len_utf8()], &mut text),
                false => text.push(letter),
            }
        }
        escape(chunk.invalid(), &mut text);
    }
    text
}

/// Appends one line of a report such as INFO or CLIENT LIST, without its line break. `redis-cli` prints
/// reports as they are, so a line with a control character is made [`printable`].
pub fn write_report_line(report: &mut String, line: Arguments<'_>) {
    let start = report.len();
    // Writing to a string cannot fail.
    let _ = report.write_fmt(line);
    // The first test is vectorised.
    let is_unusual =
        report.as_bytes()[start..].iter().fold(false, |any, it| any | !matches!(it, b' '..=b'~'));
    if is_unusual && report[start..].contains(char::is_control) {
        let line = report.split_off(start);
        report.push_str(&printable(line.as_bytes()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinct_names_are_printable_and_stay_distinct() {
        for (name, text) in [
            ("App\\Jobs:größe".as_bytes(), r"App\Jobs:größe"),
            (b"a\xff", r"a\xff"),
            (b"a\xfe", r"a\xfe"),
            (br"a\xff", r"a\x5cxff"),
            (b"\0\r\n\x1b\x7f", r"\x00\x0d\x0a\x1b\x7f"),
        ] {
            assert_eq!(printable(name), text);
        }
    }
}
