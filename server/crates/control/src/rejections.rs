//! Limits how often the server log reports a rejected node, which tries again many times a second.

use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use super::handshake::HandshakeError;
use super::local::lock;

/// A rejection is logged once in this time.
const INTERVAL: Duration = Duration::from_mins(1);
/// How many different rejections are logged in that time.
const REJECTIONS_MAX: usize = 64;

/// The rejections that have been logged lately.
#[derive(Default)]
pub(crate) struct Rejections(Mutex<Vec<Rejection>>);

struct Rejection {
    host: Option<IpAddr>,
    error: HandshakeError,
    logged_at: Instant,
}

impl Rejections {
    /// Records a rejection, and returns whether it is due for the server log.
    pub(crate) fn admit(&self, host: Option<IpAddr>, error: &HandshakeError, now: Instant) -> bool {
        let mut recent = lock(&self.0);
        recent.retain(|it| now < it.logged_at + INTERVAL);
        let is_known = recent.iter().any(|it| it.host == host && it.error == *error);
        let is_due = !is_known && recent.len() < REJECTIONS_MAX;
        if is_due {
            recent.push(Rejection { host, error: error.clone(), logged_at: now });
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_is_logged_once_a_minute_for_each_host_and_cause() {
        let (rejections, began) = (Rejections::default(), Instant::now());
        let admit = |host: u8, error, after_s| {
            let host = Some(IpAddr::from([10, 0, 0, host]));
            rejections.admit(host, &error, began + Duration::from_secs(after_s))
        };
        assert!(admit(1, HandshakeError::Secret, 0));
        assert!(admit(2, HandshakeError::Secret, 0));
        assert!(admit(1, HandshakeError::ClockSkew, 0));
        assert!(!admit(1, HandshakeError::Secret, 59));
        assert!(admit(1, HandshakeError::Secret, 60));
        let logged = (0..=u8::MAX).filter(|host| admit(*host, HandshakeError::Secret, 120));
        assert_eq!(logged.count(), REJECTIONS_MAX);
    }
}
