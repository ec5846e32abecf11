//! Errors for invalid requests, with the exact texts that clients expect.

use std::borrow::Cow;

/// Why a request was rejected without being executed. The message starts with the error code and
/// contains no newlines, as `Encoder::error` expects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Too few or too many arguments.
    #[error("ERR wrong number of arguments for '{command}' command")]
    WrongArity {
        /// The command's full name, such as `client|kill`.
        command: &'static str,
    },
    /// Unknown or conflicting options.
    #[error("ERR syntax error")]
    Syntax,
    /// A number is invalid or too large.
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    /// An expiry is not positive, or overflows 64 bits.
    #[error("ERR invalid expire time in '{command}' command")]
    InvalidExpire {
        /// Name of the command.
        command: &'static str,
    },
    /// A fixed message, starting with the error code.
    #[error("{0}")]
    Static(&'static str),
    /// A message built from the request, starting with the error code.
    #[error("{0}")]
    Formatted(Box<str>),
    /// The request looks like HTTP, which suggests a cross-protocol attack through a browser. Close
    /// the connection without replying.
    #[error("ERR this is not an HTTP port")]
    CrossProtocol,
}

/// The maximum number of request bytes quoted in an error message.
const QUOTE_LEN_MAX_BYTES: usize = 128;

impl CommandError {
    /// Replaces the first `{}` in `text` with a client's argument, truncated as in Redis.
    pub(super) fn with_argument(text: &str, argument: &[u8]) -> Self {
        let text = text.replacen("{}", &quoted(argument, QUOTE_LEN_MAX_BYTES), 1);
        Self::Formatted(text.trim_matches(['\r', '\n']).into())
    }

    /// Whether this command name belongs to an HTTP request, which a malicious website could make a
    /// browser send.
    pub(super) fn is_http(word: &[u8]) -> bool {
        word.eq_ignore_ascii_case(b"post") || word.eq_ignore_ascii_case(b"host:")
    }

    /// The error for an unknown command, quoting its first arguments.
    pub(super) fn unknown_command(args: crate::resp::Args<'_>) -> Self {
        let name = args.get(0);
        if Self::is_http(name) {
            return Self::CrossProtocol;
        }
        let mut rest = String::new();
        for arg in args.slice(1).iter() {
            if rest.len() >= QUOTE_LEN_MAX_BYTES {
                break;
            }
            let arg = quoted(arg, QUOTE_LEN_MAX_BYTES - rest.len());
            rest.push('\'');
            rest.push_str(&arg);
            rest.push_str("' ");
        }
        let text = format!("ERR unknown command '{{}}', with args beginning with: {rest}");
        Self::with_argument(&text, name)
    }

    /// The error for a subcommand of `container` with arguments that it does not take.
    pub(super) fn subcommand_syntax(container: &str, subcommand: &[u8]) -> Self {
        let text = "ERR unknown subcommand or wrong number of arguments for '{}'.";
        Self::with_argument(&format!("{text} Try {container} HELP."), subcommand)
    }

    /// The error for an unknown subcommand of `container`.
    pub(super) fn unknown_subcommand(container: &str, argument: &[u8]) -> Self {
        let help = container.to_ascii_uppercase();
        Self::with_argument(&format!("ERR unknown subcommand '{{}}'. Try {help} HELP."), argument)
    }
}

impl From<CommandError> for Cow<'static, str> {
    #[cold]
    fn from(error: CommandError) -> Self {
        error.to_string().into()
    }
}

/// Truncates an argument at its first NUL byte, and to `len_max` bytes.
fn quoted(word: &[u8], len_max: usize) -> Cow<'_, str> {
    let word = word.split(|byte| *byte == 0).next().unwrap_or_default();
    String::from_utf8_lossy(&word[..word.len().min(len_max)])
}
