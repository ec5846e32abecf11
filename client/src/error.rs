use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use redis::{ErrorKind, RedisError, ServerErrorKind};

/// An arbitrary application error.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// An error from the cache or the source.
///
/// The message includes the immediate cause, and [`source`](std::error::Error::source) continues
/// with that error's own source, so an error chain prints each cause once.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Error {
    /// The client is misconfigured. The message says what to change.
    Setup(Arc<str>),
    /// The cache rejected a command, or the connection failed.
    Cache(RedisError),
    /// The cache took longer than [`Builder::timeout`](crate::Builder::timeout).
    Timeout(Duration),
    /// The circuit breaker is open after consecutive failures. The cache is retried within a
    /// second.
    #[doc(alias = "CircuitOpen")]
    Resting,
    /// The cached value cannot be deserialised into the requested type, or a new value cannot be
    /// serialised.
    Value(Arc<str>),
    /// The application's source (its loader or writer) failed.
    Source(Arc<dyn std::error::Error + Send + Sync>),
    /// The source took longer than [`Builder::load_timeout`](crate::Builder::load_timeout).
    #[doc(alias = "LoadTimeout")]
    Slow(Duration),
    /// The write-behind queue is full, because the source is failing or slower than the writers.
    Full(usize),
}

impl Error {
    pub(crate) fn value(error: impl ToString) -> Self {
        Self::Value(error.to_string().into())
    }

    pub(crate) fn source(error: impl Into<BoxError>) -> Self {
        Self::Source(error.into().into())
    }

    /// Whether the cache has replied, with an error.
    pub(crate) fn is_reply(&self) -> bool {
        matches!(self, Self::Cache(error) if is_error_reply(error))
    }

    /// Whether the cache has rejected the command itself, so that repeating it is futile.
    pub(crate) fn is_permanent(&self) -> bool {
        let Self::Cache(error) = self else { return false };
        let is_overloaded = error.detail().is_some_and(|it| it.contains("max number of clients"));
        let kinds = [ServerErrorKind::NoPerm, ServerErrorKind::ResponseError];
        kinds.map(ErrorKind::Server).contains(&error.kind()) && !is_overloaded
    }
}

/// Whether the error is an error reply from the server, as opposed to a connection failure.
pub(crate) fn is_error_reply(error: &RedisError) -> bool {
    matches!(error.kind(), ErrorKind::Server(_) | ErrorKind::Extension)
}

pub(crate) fn is_moved(error: &RedisError) -> bool {
    error.kind() == ErrorKind::Server(ServerErrorKind::Moved)
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Setup(why) => write!(f, "{why}"),
            Self::Cache(error) => write!(f, "the cache: {error}"),
            Self::Timeout(limit) => write!(f, "the cache did not respond within {limit:?}"),
            Self::Resting => {
                write!(f, "the circuit breaker is open because the cache is not responding")
            }
            Self::Value(error) => write!(f, "the value: {error}"),
            Self::Source(error) => write!(f, "the source: {error}"),
            Self::Slow(limit) => write!(f, "the source did not respond within {limit:?}"),
            Self::Full(keys) => write!(f, "the write-behind queue is full ({keys} keys)"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            // `RedisError` already displays its source's message, so skip one level.
            Self::Cache(error) => std::error::Error::source(error)?.source(),
            Self::Source(error) => error.source(),
            _ => None,
        }
    }
}

impl From<RedisError> for Error {
    fn from(error: RedisError) -> Self {
        Self::Cache(error)
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;
    use std::io;

    use super::*;

    #[derive(Debug)]
    struct Outer(io::Error);

    impl fmt::Display for Outer {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "no price")
        }
    }

    impl std::error::Error for Outer {
        fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
            Some(&self.0)
        }
    }

    fn chain(error: &Error) -> String {
        let (mut text, mut next) = (error.to_string(), error.source());
        while let Some(error) = next {
            text += &format!(": {error}");
            next = error.source();
        }
        text
    }

    #[test]
    fn a_chain_names_each_cause_once() {
        let refused = || io::Error::new(io::ErrorKind::ConnectionRefused, "refused");
        assert_eq!(chain(&Error::source(Outer(refused()))), "the source: no price: refused");
        assert_eq!(chain(&Error::from(RedisError::from(refused()))), "the cache: refused");
    }
}
