//! Why a node or a sub-command ended: one line for its operator, and the exit code for the program that
//! started it.

use std::fmt;

/// Nothing is wrong: somebody has stopped the node while it started.
pub const STOPPED: u8 = 0;
/// Anything that has no code of its own.
pub const FAILED: u8 = 1;
/// Another node uses the data directory.
pub const IN_USE: u8 = 3;
/// The disk has lost a part of the log.
pub const DAMAGED: u8 = 4;
/// The data directory cannot be read or written.
pub const UNUSABLE: u8 = 5;
/// The settings have no room for what the log holds.
pub const TOO_SMALL: u8 = 6;

/// Why a node or a sub-command ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The exit code.
    pub code: u8,
    /// What is wrong and what to do.
    pub text: String,
}

impl Failure {
    pub fn new(code: u8, text: String) -> Self {
        Self { code, text }
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Self {
        Self::new(FAILED, text)
    }
}

impl From<&str> for Failure {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        format!("the answer is not understood: {error}").into()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
