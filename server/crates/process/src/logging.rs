//! The server log, on standard output.
//!
//! It is human-readable on a terminal, and one JSON object per line otherwise. Redis also logs to
//! standard output, and container runtimes collect it. Fatal errors go to standard error. Nothing
//! on the request path logs above `debug`, and logging never blocks on the reader.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::File;
use std::io::{IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::OnceLock;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};
use velodrome_config::{LogFormat, LogLevel};

use crate::escapes::{JsonRecords, TextFields};
use crate::output::{Output, write_final_error};

/// Set once logging has started.
static STARTED: OnceLock<Logging> = OnceLock::new();

/// The server log of this process.
struct Logging {
    level: Level,
    output: Output,
}

/// A handle for changing the log level.
type Level = reload::Handle<Targets, Registry>;

/// Changes the log level, if logging has started.
pub fn set_level(level: LogLevel) {
    if let Some(logging) = STARTED.get() {
        // This fails only if the subscriber has been dropped, and then nothing is logged anyway.
        let _ = logging.level.reload(filter(level));
    }
}

/// Flushes the server log, then prints `reason`, if any, to standard error. Waits only briefly for
/// a stalled reader.
pub fn end(reason: &str) {
    STARTED.get().into_iter().for_each(|logging| logging.output.finish());
    write_final_error(reason);
}

/// Starts logging to standard output.
///
/// # Errors
/// If logging has already started, or its thread cannot be spawned.
pub fn start(format: LogFormat, level: LogLevel) -> Result<(), String> {
    let failed = |error: &dyn std::fmt::Display| format!("cannot start logging: {error}");
    let pretty = is_pretty(format, std::io::stdout().is_terminal());
    let output = Output::default();
    let (subscriber, level) = subscriber(pretty, level, output.clone());
    subscriber.try_init().map_err(|error| failed(&error))?;
    let stdout = std::io::stdout().as_fd().try_clone_to_owned();
    let (printing, mut stdout) =
        (output.clone(), File::from(stdout.map_err(|error| failed(&error))?));
    let report_dropped =
        |lines| tracing::warn!(lines, "log lines were dropped: stdout is not being read");
    let thread = std::thread::Builder::new().name("output".to_owned());
    let started = thread.spawn(move || printing.print(&mut stdout, report_dropped));
    started.map_err(|error| failed(&error))?;
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or_default());
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            text += &backtrace.to_string();
        }
        end(&text);
    }));
    let _ = STARTED.set(Logging { level, output });
    Ok(())
}

/// Whether to use the human-readable format.
fn is_pretty(format: LogFormat, terminal: bool) -> bool {
    match format {
        LogFormat::Auto => terminal,
        LogFormat::Pretty => true,
        LogFormat::Json => false,
    }
}

fn filter(level: LogLevel) -> Targets {
    let level: LevelFilter = level.name().parse().expect("the levels have the names of `tracing`");
    // These libraries log every step, or log routine events as errors. Their callers log what
    // matters.
    let library = if level >= LevelFilter::DEBUG { level } else { LevelFilter::OFF };
    let libraries = ["openraft", "foca", "glommio", "rustls"].map(|name| (name, library));
    Targets::new().with_default(level).with_targets(libraries)
}

fn subscriber<W>(
    pretty: bool,
    level: LogLevel,
    writer: W,
) -> (Box<dyn tracing::Subscriber + Send + Sync>, Level)
where
    W: Write + Clone + Send + Sync + 'static,
{
    let (level, handle) = reload::Layer::new(filter(level));
    let registry = Registry::default().with(level);
    let lines = tracing_subscriber::fmt::layer();
    let subscriber: Box<dyn tracing::Subscriber + Send + Sync> = if pretty {
        let color = std::io::stdout().is_terminal();
        let lines = lines.with_writer(move || writer.clone()).fmt_fields(TextFields);
        Box::new(registry.with(lines.with_ansi(color).with_target(false)))
    } else {
        let lines = lines.with_writer(move || JsonRecords(writer.clone()));
        Box::new(registry.with(lines.json().flatten_event(true).with_current_span(false)))
    };
    (subscriber, handle)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Sink {
        fn lines(&self) -> Vec<String> {
            let bytes = self.0.lock().unwrap().clone();
            String::from_utf8(bytes).unwrap().lines().map(String::from).collect()
        }
    }

    fn logged(pretty: bool, level: LogLevel, log: impl FnOnce(&Level)) -> Vec<String> {
        let sink = Sink::default();
        let writer = sink.clone();
        let (subscriber, level) = subscriber(pretty, level, writer);
        tracing::subscriber::with_default(subscriber, || log(&level));
        sink.lines()
    }

    #[test]
    fn json_lines_contain_the_fields() {
        let lines = logged(false, LogLevel::Info, |_| {
            tracing::info!(port = 6379, "listening");
            tracing::debug!("not shown");
        });
        assert_eq!(lines.len(), 1, "{lines:?}");
        let line: serde_json::Value = serde_json::from_str(&lines[0]).unwrap();
        assert_eq!((&line["message"], &line["level"]), (&"listening".into(), &"INFO".into()));
        assert_eq!(line["port"], 6379);
        assert!(line["timestamp"].is_string());
    }

    #[test]
    fn a_clients_text_forges_no_record_and_reaches_no_terminal() {
        let text = "ä\n2031 INFO forged\r\x1b[2J\x7f\u{9b}\u{2028}";
        for pretty in [true, false] {
            let lines = logged(pretty, LogLevel::Info, |_| {
                tracing::warn!(plain = text, shown = %text, "script: {text}");
            });
            let [line] = &lines[..] else { panic!("{lines:?}") };
            assert_eq!(line.matches(r"ä\n2031 INFO forged\r").count(), 3, "{line}");
            assert!(!line.contains("\x1b[2J") && !line.contains(['\x7f', '\u{9b}', '\u{2028}']));
            if !pretty {
                assert_eq!(serde_json::from_str::<serde_json::Value>(line).unwrap()["shown"], text);
            }
        }
    }

    #[test]
    fn the_level_changes_while_running() {
        let lines = logged(true, LogLevel::Error, |level| {
            tracing::info!("before");
            level.reload(filter(LogLevel::Debug)).unwrap();
            tracing::debug!("after");
            level.reload(filter(LogLevel::Off)).unwrap();
            tracing::error!("never");
        });
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert!(lines[0].contains("after"));
    }

    #[test]
    fn format_follows_the_terminal_unless_configured() {
        for (format, terminal, pretty) in [
            (LogFormat::Auto, true, true),
            (LogFormat::Auto, false, false),
            (LogFormat::Pretty, false, true),
            (LogFormat::Json, true, false),
        ] {
            assert_eq!(is_pretty(format, terminal), pretty);
        }
    }
}
