//! What a client sees of a failover, and how long it waits for one.

use std::io::ErrorKind;
use std::thread;
use std::time::{Duration, Instant};

use crate::connection::RequestError;

pub(super) const FAILOVER_MAX: Duration = Duration::from_secs(30);
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Errors that a failover ends.
const TRANSIENT_ERRORS: [&str; 6] =
    ["TRYAGAIN", "CLUSTERDOWN", "NOQUORUM", "ISOLATED", "LOADING", "UNCERTAIN"];

/// Whether a failover can have caused this error. A timeout does not count: the node may still run
/// the request, after its repetition.
pub(super) fn is_transient(error: &RequestError) -> bool {
    match error {
        RequestError::Rejected(text) => TRANSIENT_ERRORS.iter().any(|code| text.starts_with(code)),
        RequestError::Io { error, .. } => matches!(
            error.kind(),
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
        ),
    }
}

/// Repeats a read while a failover is in progress.
pub(super) fn retrying<T>(
    mut request: impl FnMut() -> Result<T, RequestError>,
) -> Result<T, RequestError> {
    let started = Instant::now();
    loop {
        match request() {
            Err(error @ RequestError::Rejected(_))
                if is_transient(&error) && started.elapsed() < FAILOVER_MAX =>
            {
                thread::sleep(RETRY_DELAY);
            }
            result => return result,
        }
    }
}
