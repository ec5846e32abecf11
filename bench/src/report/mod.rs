//! Benchmark records, and the documents generated from them.
//!
//! A record is a JSON file with the tables, plots and provenance of one run. Every command prints
//! its tables, and saves them as a record with `--json`. `report` regenerates each section of a
//! document that references a record:
//!
//! ```text
//! <!-- begin bench/records/redis.json -->
//! what `velodrome-bench report` wrote
//! <!-- end -->
//! ```

mod plot;
mod table;

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::Args;
use serde::{Deserialize, Serialize};

pub use plot::{Axis, Line, Plot};
pub use table::{Cell, Table};

const BEGIN: &str = "<!-- begin ";
const END: &str = "<!-- end -->";
/// The column of development targets. Records keep it; documents show only what was measured.
const GOAL_COLUMN: &str = "goal";
/// The style of the HTML page: two plots per row if the window is wide enough.
const STYLE: &str = "body { font-family: sans-serif; max-width: 1720px } \
    table { border-collapse: collapse; margin: 1em 0 2em } caption { font-weight: bold; text-align: left } \
    th, td { padding: .3em .8em; border-bottom: 1px solid #ddd; text-align: right } tr > :first-child { text-align: left } \
    svg { width: 100%; max-width: 860px; height: auto } \
    .plots { display: grid; grid-template-columns: repeat(auto-fill, minmax(min(600px, 100%), 1fr)) }";

/// The results of a run and its provenance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The command line of the run.
    pub command: String,
    pub date: String,
    /// The commit of the working tree, with a + if files were changed.
    pub commit: String,
    pub host: String,
    /// Caveats that a reader needs to interpret the results.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    pub tables: Vec<Table>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub plots: Vec<Plot>,
}

/// The output flags of every command that measures.
#[derive(Args, Clone, Debug)]
pub struct Output {
    /// Save the results to FILE as a JSON record
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Save the tables and plots to FILE as a self-contained HTML page
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct Report {
    /// Markdown document to update
    #[arg(default_value = "PERFORMANCE.md")]
    document: PathBuf,
}

impl Record {
    /// An empty record for this program, commit and host.
    pub fn new() -> Record {
        let stdout_of = |program: &str, args: &[&str]| {
            let output = Command::new(program).args(args).output();
            let output = output.map(|output| output.stdout).unwrap_or_default();
            String::from_utf8_lossy(&output).trim().to_owned()
        };
        let changes = stdout_of(
            "git",
            &["--no-optional-locks", "status", "--porcelain", "--untracked-files=no"],
        );
        let commit = stdout_of("git", &["rev-parse", "--short=7", "HEAD"]);
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let cpu = cpuinfo.lines().find(|line| line.starts_with("model name"));
        let cpu = cpu.and_then(|line| line.split_once(": ")).map_or("unknown", |(_, name)| name);
        // Not those available to this thread, which may be pinned by now.
        let cpus = cpuinfo.lines().filter(|line| line.starts_with("processor")).count();
        let quoted = |arg: String| if arg.contains(' ') { format!("'{arg}'") } else { arg };
        let args: Vec<String> = std::env::args().skip(1).map(quoted).collect();
        Record {
            command: format!("velodrome-bench {}", args.join(" ")),
            date: stdout_of("date", &["+%F"]),
            commit: commit + if changes.is_empty() { "" } else { "+" },
            host: format!("{cpu}, {cpus} CPUs, Linux {}", stdout_of("uname", &["-r"])),
            ..Record::default()
        }
    }

    fn read(path: &Path) -> Result<Record> {
        let text = fs::read_to_string(path)?;
        Ok(serde_json::from_str(&text)?)
    }

    /// The record as documents show it: without goals.
    fn for_publication(mut self) -> Record {
        self.tables.iter_mut().for_each(|table| table.remove_column(GOAL_COLUMN));
        self
    }

    /// The provenance of the results, as one line.
    fn provenance(&self) -> String {
        format!("`{}`, {}, commit {}, {}", self.command, self.date, self.commit, self.host)
    }

    fn html(&self) -> String {
        let (title, provenance) =
            (escape(&self.command), escape(&self.provenance().replace('`', "")));
        let notes: String = self.notes.iter().map(|it| format!("<li>{}", escape(it))).collect();
        let tables: String = self.tables.iter().map(Table::html).collect();
        let plots: String = self.plots.iter().filter_map(Plot::svg).collect();
        format!(
            "<!doctype html><meta charset=\"utf-8\"><title>{title}</title>\n\
             <style>{STYLE}</style>\n<p>{provenance}\n<ul>{notes}</ul>\n\
             {tables}<div class=\"plots\">{plots}</div>\n"
        )
    }

    /// Formats the tables and plots for a document. The plots are drawn next to the record at
    /// `path`.
    fn markdown(&self, path: &Path, dir: &Path) -> Result<String> {
        let mut text = format!("{}\n", self.provenance());
        for note in &self.notes {
            write!(text, "\n{note}\n")?;
        }
        for table in &self.tables {
            write!(text, "\n{table}")?;
        }
        let drawings = self.plots.iter().filter_map(|plot| Some((&plot.title, plot.svg()?)));
        for (number, (title, svg)) in drawings.enumerate() {
            let suffix = if number == 0 { String::new() } else { format!("-{}", number + 1) };
            let stem = path.file_stem().unwrap_or_default().to_string_lossy();
            let drawing = path.with_file_name(format!("{stem}{suffix}.svg"));
            write_file(&dir.join(&drawing), &svg)?;
            write!(text, "\n![{title}]({})\n", drawing.display())?;
        }
        Ok(text)
    }
}

impl Output {
    /// These flags, with `path` as the default of `--html`.
    pub fn with_default_html(&self, path: &str) -> Output {
        Output { html: self.html.clone().or_else(|| Some(path.into())), ..self.clone() }
    }

    /// Prints the tables and notes, and writes the requested files.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn write(&self, record: &Record) -> Result<()> {
        record.tables.iter().for_each(|table| println!("{table}"));
        record.notes.iter().for_each(|note| println!("{note}"));
        if let Some(path) = &self.json {
            write_file(path, &(serde_json::to_string_pretty(record)? + "\n"))?;
        }
        if let Some(path) = &self.html {
            write_file(path, &record.html())?;
            eprintln!("wrote {}", path.display());
        }
        Ok(())
    }
}

impl Report {
    /// # Errors
    /// If the document or a record that it references cannot be read.
    pub fn run(&self) -> Result<()> {
        let name = self.document.display();
        let text =
            fs::read_to_string(&self.document).with_context(|| format!("cannot read {name}"))?;
        let dir = self.document.parent().unwrap_or(Path::new(""));
        write_file(&self.document, &regenerate(&text, dir)?)
    }
}

/// Escapes text for HTML.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

/// The document with every section that references a record regenerated.
fn regenerate(text: &str, dir: &Path) -> Result<String> {
    let mut sections = text.split(BEGIN);
    let mut out = sections.next().unwrap_or_default().to_owned();
    for section in sections {
        let (path, rest) =
            section.split_once(" -->").context("`<!-- begin` is not closed by ` -->`")?;
        let (_, after) = rest.split_once(END).with_context(|| format!("{path}: no `{END}`"))?;
        let record =
            Record::read(&dir.join(path)).with_context(|| format!("cannot read {path}"))?;
        let inside = record.for_publication().markdown(Path::new(path), dir)?;
        write!(out, "{BEGIN}{path} -->\n{inside}{END}{after}")?;
    }
    Ok(out)
}

/// Writes a file, creating its parent directories.
fn write_file(path: &Path, text: &str) -> Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    dir.map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| fs::write(path, text))
        .with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> Record {
        let mut table = Table::new("T", ["load", "k/s"]);
        table.row(["a<b".into(), 12.0.into()]);
        let points = vec![(1.0, 5.0), (2.0, 6.0), (3.0, 7.0)];
        let lines = vec![Line { name: "velodrome".to_owned(), points }];
        let plots = vec![Plot::new("P", "s", "µs", lines)];
        Record { tables: vec![table], plots, ..Record::new() }
    }

    #[test]
    fn regenerates_marked_sections_and_keeps_the_rest() {
        let dir = tempfile::tempdir().unwrap();
        let output = Output { json: Some(dir.path().join("r/x.json")), html: None };
        output.write(&record()).unwrap();
        let text = "# A\n<!-- begin r/x.json -->\nold\n<!-- end -->\nB\n";
        let found = regenerate(text, dir.path()).unwrap();
        assert!(found.starts_with("# A\n<!-- begin r/x.json -->\n`velodrome-bench"), "{found}");
        assert!(found.contains("| a<b  |  12 |") && found.contains("![P](r/x.svg)"), "{found}");
        assert!(found.ends_with("<!-- end -->\nB\n") && !found.contains("old"));
        assert!(fs::read_to_string(dir.path().join("r/x.svg")).unwrap().contains("velodrome"));
        assert_eq!(regenerate(&found, dir.path()).unwrap(), found);
        for (text, expected) in [
            ("<!-- begin r/x.json -->\n", "no `<!-- end -->`"),
            ("<!-- begin r/y.json --><!-- end -->", "cannot read r/y.json"),
        ] {
            let error = regenerate(text, dir.path()).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn documents_omit_goals() {
        let dir = tempfile::tempdir().unwrap();
        let mut table = Table::new("velodrome vs redis", ["load", "goal", "max stall µs"]);
        table.row(["standalone".into(), 0.875.into(), 12.0.into()]);
        let stored = Record { tables: vec![table], ..Record::default() };
        let path = dir.path().join("x.json");
        Output { json: Some(path.clone()), html: None }.write(&stored).unwrap();

        let document = regenerate("<!-- begin x.json --><!-- end -->", dir.path()).unwrap();
        let expected = "**velodrome vs redis**\n\n\
                        | load       | max stall µs |\n\
                        |------------|-------------:|\n\
                        | standalone |           12 |\n";
        assert!(document.contains(expected), "{document}");
        assert_eq!(Record::read(&path).unwrap(), stored, "the record keeps its goals");
    }

    #[test]
    fn html_page_is_self_contained_and_escaped() {
        let page = Record { notes: vec!["c<d".to_owned()], ..record() }.html();
        assert!(page.contains("<li>c&lt;d"));
        assert!(page.contains("a&lt;b") && page.contains("<svg"));
        assert!(!page.contains("src=") && !page.contains("href="));
    }
}
