//! The results of the checks, as a table for people or as JSON for programs.
//!
//! No line of the table is longer than `COLUMNS_MAX`, except for commands, which must be easy to
//! copy. Control characters in a host's files never reach the terminal.

use serde::Serialize;

use crate::apply::settings_to_change;
use crate::finding::{Finding, Verdict};
use crate::limits::COLUMNS_MAX;
use crate::record::{Disposition, Outcome};

/// Columns before the text that explains a row.
const INDENT: usize = 10;
const NAME_WIDTH: usize = 20;
const FOUND_WIDTH: usize = 37;

const _: () = assert!(INDENT + NAME_WIDTH + FOUND_WIDTH < COLUMNS_MAX - 20, "the last column fits");

/// The checks as a table. `colour` is for terminals; `explain` also gives reasons for checks that
/// are fine.
#[must_use]
pub fn table(findings: &[Finding], colour: bool, explain: bool) -> String {
    let mut text = String::new();
    let mut area = "";
    for finding in findings {
        if finding.area != area {
            area = finding.area;
            text.push_str(&format!("{}\n", styled(area, 1, colour)));
        }
        push_row(&mut text, finding, colour, explain);
    }
    format!("{text}\n{}", summary(findings))
}

/// The text with an ANSI style, if `colour` is set.
fn styled(text: &str, code: u8, colour: bool) -> String {
    if colour { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
}

/// The status column for a verdict, optionally in ANSI colour.
fn mark(verdict: Verdict, colour: bool) -> String {
    let (word, code) = match verdict {
        Verdict::Good => ("ok", 32),
        Verdict::Unknown => ("?", 2),
        Verdict::Advice => ("better", 33),
        Verdict::Important => ("WRONG", 31),
    };
    styled(&format!("{word:6}"), code, colour)
}

fn push_row(text: &mut String, finding: &Finding, colour: bool, explain: bool) {
    let recommended_width = COLUMNS_MAX - INDENT - NAME_WIDTH - FOUND_WIDTH;
    let found = wrap(&sanitise(&finding.found), FOUND_WIDTH - 2);
    let recommended = match finding.verdict {
        Verdict::Good if !explain => Vec::new(),
        _ => wrap(&format!("wanted: {}", finding.wanted), recommended_width),
    };
    for line in 0..found.len().max(recommended.len()) {
        let cell = |cells: &[String]| cells.get(line).cloned().unwrap_or_default();
        let (mark, name) = match line {
            0 => (mark(finding.verdict, colour), finding.check),
            _ => (" ".repeat(6), ""),
        };
        let row = format!(
            "  {mark}  {name:NAME_WIDTH$}{:FOUND_WIDTH$}{}",
            cell(&found),
            cell(&recommended)
        );
        text.push_str(row.trim_end());
        text.push('\n');
    }
    if explain || finding.verdict >= Verdict::Advice {
        push_advice(text, finding);
    }
}

fn push_advice(text: &mut String, finding: &Finding) {
    let indent = " ".repeat(INDENT);
    for line in wrap(finding.why, COLUMNS_MAX - INDENT) {
        text.push_str(&format!("{indent}{line}\n"));
    }
    if !finding.fix.is_empty() {
        text.push_str(&format!("{indent}-> {}\n", sanitise(&finding.fix)));
    }
}

fn count(findings: &[Finding], verdict: Verdict) -> usize {
    findings.iter().filter(|finding| finding.verdict == verdict).count()
}

fn summary(findings: &[Finding]) -> String {
    let [good, unknown, advice, important] =
        [Verdict::Good, Verdict::Unknown, Verdict::Advice, Verdict::Important]
            .map(|verdict| count(findings, verdict));
    let mut text =
        format!("{important} wrong, {advice} could be better, {good} ok, {unknown} unknown.\n");
    let safe = settings_to_change(findings).count();
    if safe > 0 {
        text.push_str(&format!(
            "velodrome tune apply can fix {safe} of these settings; add --dry-run to list them.\n"
        ));
    }
    text
}

/// Wraps the text to `width` columns. A longer word gets its own line.
#[must_use]
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_ascii_whitespace() {
        let last = lines.len() - 1;
        let len = lines[last].chars().count();
        if len > 0 && len + 1 + word.chars().count() > width {
            lines.push(word.to_owned());
        } else {
            let blank = if len == 0 { "" } else { " " };
            lines[last].push_str(&format!("{blank}{word}"));
        }
    }
    lines
}

/// The text without control characters.
fn sanitise(text: &str) -> String {
    text.chars().map(|letter| if letter.is_control() { '?' } else { letter }).collect()
}

/// The checks as JSON, one object.
#[must_use]
pub fn json(findings: &[Finding]) -> String {
    #[derive(Serialize)]
    struct Report<'a> {
        important: usize,
        advice: usize,
        good: usize,
        unknown: usize,
        checks: &'a [Finding],
    }
    pretty(&Report {
        important: count(findings, Verdict::Important),
        advice: count(findings, Verdict::Advice),
        good: count(findings, Verdict::Good),
        unknown: count(findings, Verdict::Unknown),
        checks: findings,
    })
}

/// What happened to the settings, as a JSON list.
#[must_use]
pub fn outcomes_json(outcomes: &[Outcome]) -> String {
    pretty(&outcomes)
}

fn pretty(value: &impl Serialize) -> String {
    let text = serde_json::to_string_pretty(value).expect("texts and numbers only");
    format!("{text}\n")
}

/// What happened to the settings, one line each.
#[must_use]
pub fn outcomes_table(outcomes: &[Outcome]) -> String {
    let width = outcomes.iter().map(|one| one.setting.len()).max().unwrap_or(0);
    let mut text = String::new();
    for Outcome { setting, from, to, done } in outcomes {
        let done = match done {
            Disposition::Set => "set".to_owned(),
            Disposition::Planned => "would be set".to_owned(),
            Disposition::Restorable => "would be restored".to_owned(),
            Disposition::Restored => "restored".to_owned(),
            Disposition::Left(why) => format!("skipped: {why}"),
            Disposition::Failed(why) => format!("FAILED: {why}"),
        };
        let from = from.as_deref().unwrap_or("-");
        text.push_str(&sanitise(&format!("{setting:width$}  {from} -> {to}  {done}")));
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wraps_at_word_boundaries() {
        assert_eq!(wrap("", 5), [""]);
        assert_eq!(wrap("one two three", 7), ["one two", "three"]);
        assert_eq!(wrap("immeasurable x", 4), ["immeasurable", "x"]);
        assert_eq!(sanitise("a\x1b[31m\nb"), "a?[31m?b");
    }
}
