//! The slow log: the latest commands of a node that took longer than `slowlog-log-slower-than`.
//! The logs of large requests and large replies are the same, with a size instead of the time.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use velodrome_protocol::command::Spec;
use velodrome_protocol::resp::{Args, Encoder};

use crate::command_times::HEAVY_VALUE_BYTES;

/// Arguments kept per command.
const ARGS_MAX: usize = 32;
/// Bytes kept per argument.
const ARG_BYTES_MAX: usize = 128;

/// What a command has cost.
#[derive(Clone, Copy, Debug)]
pub struct Measured {
    /// Its execution time; 0 if it was not timed.
    pub took_ns: u64,
    /// The size of its reply; 0 if that is unknown.
    pub reply_bytes: usize,
}

/// Which commands a node wants for its command logs, latency spikes, hot keys and monitors. Nodes
/// exchange it, so its fields never change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Thresholds {
    /// The shortest execution time that may be logged.
    pub took_ns: u64,
    /// The longest request that is not logged.
    pub request_bytes: usize,
    /// The longest reply that is not logged.
    pub reply_bytes: usize,
    /// The slow log also gets the calls of scripts, because its threshold is so low that every
    /// command is timed.
    pub logs_script_calls: bool,
    /// A session of HOTKEYS wants all commands.
    pub tracks_keys: bool,
    /// So does MONITOR.
    pub is_monitored: bool,
}

impl Thresholds {
    /// The most that RESP adds to an argument: its length, and two line ends.
    const FRAMING_BYTES_MAX: usize = 16;

    /// Whether a sample of the fast commands is not enough.
    #[inline]
    pub fn time_all(&self) -> bool {
        self.logs_script_calls || self.tracks_keys || self.request_bytes < HEAVY_VALUE_BYTES
    }

    /// Whether a command may be logged, or counts among the hot keys.
    #[inline]
    pub fn are_reached(&self, measured: Measured, args: Args<'_>) -> bool {
        self.tracks_keys || self.may_log(measured, args)
    }

    /// Whether a command may belong in a command log, or among the latency spikes.
    #[inline]
    pub fn may_log(&self, measured: Measured, args: Args<'_>) -> bool {
        measured.took_ns >= self.took_ns
            || measured.reply_bytes > self.reply_bytes
            || args.total_len_max() + (args.len() + 1) * Self::FRAMING_BYTES_MAX
                > self.request_bytes
    }
}

/// A command's arguments as a log keeps them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Excerpt(Vec<Vec<u8>>);

impl Excerpt {
    /// Shortens the arguments and removes secrets.
    #[must_use]
    pub fn of(spec: &'static Spec, args: Args<'_>) -> Self {
        let kept_count = if args.len() > ARGS_MAX { ARGS_MAX - 1 } else { args.len() };
        let secret = spec.first_secret_arg(args);
        let shorten = |(index, arg): (usize, &[u8])| match arg.len() {
            _ if secret.is_some_and(|from| index >= from) => b"(redacted)".to_vec(),
            ..=ARG_BYTES_MAX => arg.to_vec(),
            len => {
                let more = format!("... ({} more bytes)", len - ARG_BYTES_MAX);
                [&arg[..ARG_BYTES_MAX], more.as_bytes()].concat()
            }
        };
        let omitted = args.len() - kept_count;
        let more = (omitted > 0).then(|| format!("... ({omitted} more arguments)").into_bytes());
        Self(args.iter().take(kept_count).enumerate().map(shorten).chain(more).collect())
    }
}

/// A slow command.
#[derive(Debug)]
pub struct SlowCommand {
    /// When it ended, as Unix time in seconds.
    pub at_s: u64,
    /// How long it took in microseconds, or its size in bytes.
    pub amount: u64,
    /// The command.
    pub excerpt: Excerpt,
    /// The client's address and name; empty if it has disconnected.
    pub client: [String; 2],
}

/// The slow commands of a node.
#[derive(Debug, Default)]
pub struct SlowLog {
    /// Newest first, each with its id.
    entries: VecDeque<(u64, SlowCommand)>,
    next_id: u64,
}

impl SlowLog {
    /// Adds a command and removes the oldest entries beyond `len_max`.
    pub fn record(&mut self, slow: SlowCommand, len_max: usize) {
        self.entries.push_front((self.next_id, slow));
        self.next_id += 1;
        self.truncate(len_max);
    }

    /// Removes the oldest entries beyond `len_max`.
    pub fn truncate(&mut self, len_max: usize) {
        self.entries.truncate(len_max);
    }

    /// How many entries there are.
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Removes all entries.
    pub fn reset(&mut self) {
        self.entries = VecDeque::new();
    }

    /// Writes up to `count_max` entries in the format of SLOWLOG GET, newest first.
    pub fn write(&self, count_max: usize, out: &mut Encoder<'_>) {
        out.array(self.entries.len().min(count_max));
        for (id, entry) in self.entries.iter().take(count_max) {
            out.array(6);
            out.integer(*id as i64);
            out.integer(entry.at_s as i64);
            out.integer(entry.amount as i64);
            out.bulks(entry.excerpt.0.iter());
            entry.client.iter().for_each(|text| out.bulk_str(text));
        }
    }
}

#[cfg(test)]
mod tests {
    use velodrome_protocol::command::find_full;
    use velodrome_protocol::resp::{Proto, Span};

    use super::*;

    fn written(log: &SlowLog) -> String {
        let mut bytes = Vec::new();
        log.write(10, &mut Encoder::new(&mut bytes, Proto::Resp2));
        String::from_utf8(bytes).unwrap()
    }

    fn record(log: &mut SlowLog, command: &str, arg: &str, count: usize) {
        let spans = vec![Span::of_request(0, arg.len()); count];
        let args = Args::new(arg.as_bytes(), &spans);
        let client = ["10.0.0.1:7", "me"].map(String::from);
        let spec = find_full(command.as_bytes()).unwrap();
        log.record(SlowCommand { at_s: 5, amount: 9, excerpt: Excerpt::of(spec, args), client }, 2);
    }

    #[test]
    fn entries_are_newest_first_and_the_oldest_are_dropped() {
        let mut log = SlowLog::default();
        (0..=3).for_each(|_| record(&mut log, "get", "get", 1));
        let entry = |id| {
            format!(
                "*6\r\n:{id}\r\n:5\r\n:9\r\n*1\r\n$3\r\nget\r\n$10\r\n10.0.0.1:7\r\n$2\r\nme\r\n"
            )
        };
        assert_eq!(written(&log), format!("*2\r\n{}{}", entry(3), entry(2)));
        log.reset();
        assert_eq!((written(&log).as_str(), log.count()), ("*0\r\n", 0));
    }

    #[test]
    fn arguments_are_truncated_and_secrets_redacted() {
        let mut log = SlowLog::default();
        record(&mut log, "mget", &"x".repeat(200), 40);
        let text = written(&log);
        assert!(text.contains("xx... (72 more bytes)\r\n"), "{text}");
        assert!(text.contains("*32\r\n") && text.contains("... (9 more arguments)"), "{text}");
        log.reset();
        record(&mut log, "config|set", "word", 4);
        assert!(written(&log).contains("*4\r\n$4\r\nword\r\n$4\r\nword\r\n$10\r\n(redacted)\r\n"));
    }
}
