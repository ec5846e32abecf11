//! Why a node or a subcommand exited: a one-line message for the operator, and an exit code.

use std::fmt;

/// Not an error: the node was stopped during startup.
pub const STOPPED: u8 = 0;
/// Any failure without a more specific code.
pub const FAILED: u8 = 1;
/// Another node uses the data directory.
pub const IN_USE: u8 = 3;
/// The append-only log or the snapshot is corrupt.
pub const DAMAGED: u8 = 4;
/// The data directory cannot be read or written.
pub const UNUSABLE: u8 = 5;
/// The data on disk exceeds the configured limits.
pub const TOO_SMALL: u8 = 6;

/// Why a node or a subcommand exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The exit code.
    pub code: u8,
    /// What is wrong and what to do.
    pub text: String,
}

impl Failure {
    /// Creates a failure with this exit code and message.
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
        format!("cannot parse the response: {error}").into()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
