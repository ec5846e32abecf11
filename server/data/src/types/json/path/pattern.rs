//! The regular expressions of `=~`. A match cannot pause, so its worst case is counted beforehand.

use regex_lite::{Regex, RegexBuilder};

use super::super::meter::Meter;
use crate::Failure;
use crate::limits::{JSON_REGEX_BYTES_MAX, JSON_REGEX_SUBJECT_BYTES_MAX};

/// The memory of a state of a compiled expression, the time to compile one, and its time for a byte.
const STATE_BYTES: usize = 32;
const COMPILE_NS: usize = 200;
const STATE_NS: usize = 10;
/// The states that every expression has.
const STATES_MIN: usize = 4;

pub(super) struct Pattern {
    text: Vec<u8>,
    /// An invalid pattern matches nothing, as in Redis.
    regex: Option<Regex>,
    states: usize,
    /// The most characters that a match reads.
    read_len_max: usize,
}

impl Pattern {
    /// One that only Redis could run is an error.
    pub(super) async fn compile(text: &[u8], meter: &mut Meter) -> Result<Self, Failure> {
        if text.len() > JSON_REGEX_BYTES_MAX {
            return Err("ERR unsupported regular expression: it is too long".into());
        }
        let mut builder = RegexBuilder::new(&String::from_utf8_lossy(text));
        let mut states = STATES_MIN + text.len();
        // Repetition multiplies the states, and only the size limit reveals their number.
        let regex = loop {
            meter.advance(states * COMPILE_NS).await?;
            let bytes_max = (2 * states * STATE_BYTES).min(JSON_REGEX_BYTES_MAX);
            match builder.size_limit(bytes_max).build().map_err(|it| it.to_string()) {
                Err(error) if error.contains("size limit") && bytes_max < JSON_REGEX_BYTES_MAX => {
                    states *= 2
                }
                Err(error) if error.contains("size limit") || error.contains("not supported") => {
                    return Err(format!("ERR unsupported regular expression: {error}").into());
                }
                built => break built.ok(),
            }
        };
        // An anchored pattern without a loop reads a character for each state at most.
        let is_finite = text.starts_with(b"^")
            && !matches!(text.get(1), Some(b'?' | b'{'))
            && !text.iter().any(|it| b"*+,|".contains(it));
        let read_len_max = if is_finite { 2 * states } else { usize::MAX };
        Ok(Self { text: text.to_vec(), regex, states, read_len_max })
    }

    pub(super) fn is(&self, text: &[u8]) -> bool {
        self.text == text
    }

    pub(super) async fn is_match(
        &self,
        subject: &[u8],
        meter: &mut Meter,
    ) -> Result<bool, Failure> {
        if subject.len() > JSON_REGEX_SUBJECT_BYTES_MAX {
            let limit = JSON_REGEX_SUBJECT_BYTES_MAX;
            return Err(format!("ERR =~ cannot search a string of more than {limit} bytes").into());
        }
        meter.advance((subject.len().min(self.read_len_max) + 1) * self.states * STATE_NS).await?;
        Ok(self.regex.as_ref().is_some_and(|it| it.is_match(&String::from_utf8_lossy(subject))))
    }
}
