//! Human-readable formatting of tables, sizes, counts and durations.

use std::io::{self, IsTerminal};

/// Maximum characters of untrusted text in a table cell.
const CELL_LEN_MAX: usize = 80;
/// Width of a full bar.
const BAR_WIDTH: f64 = 20.0;

/// Formats rows as aligned columns under their titles. The first `numbers` columns are right-aligned.
pub(crate) fn table<const N: usize>(
    titles: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
    numbers: usize,
) -> String {
    let rows: Vec<_> = [titles.map(String::from)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: Vec<usize> = (0..N).filter_map(width).collect();
    let mut text = String::new();
    for row in &rows {
        let cells = row.iter().zip(&widths).enumerate();
        let cells = cells.map(|(at, (cell, &width))| match at < numbers {
            true => format!("{cell:>width$}"),
            false => format!("{cell:width$}"),
        });
        text.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
        text.push('\n');
    }
    text
}

/// Whether to colour standard output.
pub(crate) fn has_colour() -> bool {
    let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    io::stdout().is_terminal() && !no_color
}

/// Draws a bar for a fraction from 0 to 1.
pub(crate) fn bar(share: f64) -> String {
    const EIGHTHS: [&str; 8] = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"];
    let eighths = (share.clamp(0.0, 1.0) * BAR_WIDTH * 8.0).round() as usize;
    format!("{}{}", "█".repeat(eighths / 8), EIGHTHS[eighths % 8])
}

/// Formats a fraction from 0 to 1: `12.5 %`.
pub(crate) fn percent(share: impl Into<f64>) -> String {
    format!("{:.1} %", share.into() * 100.0)
}

/// Formats a number with thousands separators.
pub(crate) fn number(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", self::number(number / 1000), number % 1000),
    }
}

/// Makes a key or other untrusted text safe to print: replaces control characters and truncates it.
pub(crate) fn sanitise(text: &str) -> String {
    let visible = |ch: char| if ch.is_control() { '?' } else { ch };
    let mut sanitise: String = text.chars().take(CELL_LEN_MAX).map(visible).collect();
    if text.chars().nth(CELL_LEN_MAX).is_some() {
        sanitise.push('…');
    }
    sanitise
}

/// Spells out control characters other than line breaks and tabs, in a form that is valid in a JSON string too.
pub(crate) fn without_escapes(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter.is_control() && !matches!(letter, '\n' | '\t') {
            true => safe += &format!("\\u{:04x}", u32::from(letter)),
            false => safe.push(letter),
        }
    }
    safe
}

/// [`without_escapes`], except for the sequences that set a colour or brightness, or reset them.
pub(crate) fn with_colours_only(text: &str) -> String {
    let codes = (0..=2).chain(30..=37);
    codes.fold(without_escapes(text), |text, code| {
        text.replace(&format!("\\u001b[{code}m"), &format!("\x1b[{code}m"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_formatted_compactly() {
        assert_eq!([0, 999, 1000, 1_234_567].map(number), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!(sanitise("a\x1b[31m\nb"), "a?[31m?b");
        assert_eq!(sanitise(&"ä".repeat(90)), format!("{}…", "ä".repeat(80)));
    }

    #[test]
    fn text_cannot_control_the_terminal() {
        let text = "\x1b[31mä\x1b[0m\x1b]0;title\x07\u{9b}2J\r\n";
        let rest = "\\u001b]0;title\\u0007\\u009b2J\\u000d\n";
        assert_eq!(without_escapes(text), format!("\\u001b[31mä\\u001b[0m{rest}"));
        assert_eq!(with_colours_only(text), format!("\x1b[31mä\x1b[0m{rest}"));
        let json = without_escapes(&serde_json::to_string(text).unwrap());
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
    }

    #[test]
    fn columns_are_aligned() {
        let row = ["10", "7", ""].map(str::to_owned);
        assert_eq!(table(["a", "bcd", "x"], [row], 1), " a  bcd  x\n10  7\n");
        assert_eq!([0.0, 0.5, 7.0].map(|share| bar(share).chars().count()), [0, 10, 20]);
    }
}
