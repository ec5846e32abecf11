//! Limits on the size of a request, before and after authentication.

/// The maximum length of an inline request or a length line.
pub const INLINE_LEN_MAX_BYTES: usize = 64 * 1024;
/// The maximum number of arguments in a request.
pub const ARGS_MAX: usize = 1_048_576;
/// The maximum number of arguments before authentication.
pub const ARGS_UNAUTHENTICATED_MAX: usize = 10;
/// The maximum argument length before authentication.
pub const ARG_LEN_UNAUTHENTICATED_MAX_BYTES: usize = 16 * 1024;
/// The maximum length of a client name or library name, which are stored per connection.
pub const CLIENT_NAME_LEN_MAX_BYTES: usize = 1024;
/// The maximum number of names in COMMAND INFO or DOCS. Each can produce a reply a thousand times
/// its own length.
pub const COMMAND_NAMES_MAX: usize = 1024;
/// The default maximum value length.
pub const VALUE_LEN_DEFAULT_MAX_BYTES: usize = 64 * 1024 * 1024;
/// The allowance on top of the largest value, for the command name, key, options and framing.
pub(super) const REQUEST_SLACK_BYTES: usize = 1024 * 1024;
/// The maximum request length under any configuration, so that offsets fit a `Span`.
pub const REQUEST_LEN_HARD_MAX_BYTES: usize = 1 << 30;
/// The maximum nesting depth that the reply parser accepts.
pub const REPLY_DEPTH_MAX: usize = 16;

const _: () = assert!(REQUEST_LEN_HARD_MAX_BYTES < 1 << 31, "spans reserve the top offset bit");

/// The limits that the parser applies to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// The maximum number of arguments.
    pub args_max: usize,
    /// The maximum argument length in bytes.
    pub arg_len_max: usize,
    /// The maximum request length in bytes, including framing. At most
    /// [`REQUEST_LEN_HARD_MAX_BYTES`].
    pub request_len_max: usize,
    /// The maximum line length in bytes.
    pub inline_len_max: usize,
    /// Whether the client has yet to authenticate. Selects the error messages.
    pub unauthenticated: bool,
}

impl RequestLimits {
    /// The limits for a client that has authenticated, or need not.
    ///
    /// `value_len_max` is the node's maximum value length in bytes.
    #[must_use]
    pub const fn authenticated(value_len_max: usize) -> Self {
        assert!(value_len_max <= REQUEST_LEN_HARD_MAX_BYTES - REQUEST_SLACK_BYTES);
        Self {
            args_max: ARGS_MAX,
            arg_len_max: value_len_max,
            request_len_max: value_len_max + REQUEST_SLACK_BYTES,
            inline_len_max: INLINE_LEN_MAX_BYTES,
            unauthenticated: false,
        }
    }

    /// The limits before authentication: ten arguments of 16 KiB.
    #[must_use]
    pub const fn unauthenticated() -> Self {
        Self {
            args_max: ARGS_UNAUTHENTICATED_MAX,
            arg_len_max: ARG_LEN_UNAUTHENTICATED_MAX_BYTES,
            request_len_max: (ARGS_UNAUTHENTICATED_MAX + 1) * ARG_LEN_UNAUTHENTICATED_MAX_BYTES
                + INLINE_LEN_MAX_BYTES,
            inline_len_max: INLINE_LEN_MAX_BYTES,
            unauthenticated: true,
        }
    }
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self::authenticated(VALUE_LEN_DEFAULT_MAX_BYTES)
    }
}
