//! A cursor over the options of a command.

use velodrome_commands::Failure;
use velodrome_protocol::resp::{parse_f64, parse_i64};

/// The most bytes of a client's argument that an error repeats.
const QUOTED_BYTES_MAX: usize = 64;

pub(crate) struct Arguments<'a>(std::iter::Peekable<Box<dyn Iterator<Item = &'a [u8]> + 'a>>);

impl<'a> Arguments<'a> {
    pub(crate) fn new(words: impl Iterator<Item = &'a [u8]> + 'a) -> Self {
        let words: Box<dyn Iterator<Item = _>> = Box::new(words);
        Self(words.peekable())
    }

    pub(crate) fn next(&mut self) -> Option<&'a [u8]> {
        self.0.next()
    }

    /// Consumes the next argument in upper case, for a comparison with keywords.
    pub(crate) fn keyword(&mut self) -> Option<String> {
        self.next().map(|word| quoted(word).to_ascii_uppercase())
    }

    /// Consumes the next argument if it is this keyword.
    pub(crate) fn accept(&mut self, keyword: &str) -> bool {
        self.0.next_if(|word| word.eq_ignore_ascii_case(keyword.as_bytes())).is_some()
    }

    /// Consumes the value of an option.
    pub(crate) fn value(&mut self, option: &str) -> Result<&'a [u8], Failure> {
        self.next().ok_or_else(|| format!("ERR {option} needs more arguments").into())
    }

    pub(crate) fn count(&mut self, option: &str) -> Result<usize, Failure> {
        count(self.value(option)?, option)
    }

    pub(crate) fn number(&mut self, option: &str) -> Result<f64, Failure> {
        let number = parse_f64(self.value(option)?).filter(|it| it.is_finite());
        number.ok_or_else(|| format!("ERR {option} needs a number").into())
    }

    /// Consumes a count, and that many arguments.
    pub(crate) fn list(&mut self, option: &str, len_max: usize) -> Result<Vec<&'a [u8]>, Failure> {
        let len = self.count(option)?;
        if len > len_max {
            return Err(format!("ERR {option} takes at most {len_max} arguments").into());
        }
        (0..len).map(|_| self.value(option)).collect()
    }
}

/// Parses the value of an option that is an integer from 0 on.
pub(crate) fn count(word: &[u8], option: &str) -> Result<usize, Failure> {
    let count = parse_i64(word).and_then(|it| usize::try_from(it).ok());
    count.ok_or_else(|| format!("ERR {option} needs a non-negative integer").into())
}

/// The beginning of a client's argument, for an error.
pub(crate) fn quoted(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(QUOTED_BYTES_MAX)]).into_owned()
}

/// The error for a feature of Redis's search that is outside the subset, or for a misspelt one.
pub(crate) fn unsupported(command: &str, feature: &str) -> Failure {
    format!("ERR {command} does not support {feature}").into()
}
