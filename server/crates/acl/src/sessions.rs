//! Sessions for browsers, which cannot send an API key with every request.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use hashbrown::HashMap;

use super::user::User;
use super::users::Users;

/// Maximum concurrent sessions. A new one evicts the least recently used.
const SESSIONS_MAX: usize = 1024;
/// Idle timeout of a session.
const IDLE_MAX: Duration = Duration::from_secs(12 * 60 * 60);

/// Browser sessions, by token.
#[derive(Default)]
pub struct Sessions(Mutex<HashMap<String, Session>>);

struct Session {
    /// The user as of the start of the session.
    user: Arc<User>,
    last_used: Instant,
}

impl Sessions {
    /// Begins a session. `token` must be random.
    pub fn begin(&self, token: String, user: Arc<User>, now: Instant) {
        let mut sessions = self.sessions();
        sessions.retain(|_, session| now.duration_since(session.last_used) < IDLE_MAX);
        if sessions.len() >= SESSIONS_MAX
            && let Some(oldest) = sessions.iter().min_by_key(|(_, session)| session.last_used)
        {
            let oldest = oldest.0.clone();
            sessions.remove(&oldest);
        }
        sessions.insert(token, Session { user, last_used: now });
    }

    /// The session's user, unless its credentials are no longer valid.
    pub fn authenticate(&self, token: &str, users: &Users, now: Instant) -> Option<Arc<User>> {
        let mut sessions = self.sessions();
        let session = sessions.get_mut(token)?;
        if now.duration_since(session.last_used) >= IDLE_MAX {
            return None;
        }
        session.last_used = now;
        users.revalidate(&session.user).cloned()
    }

    /// Ends a session.
    pub fn end(&self, token: &str) {
        self.sessions().remove(token);
    }

    fn sessions(&self) -> std::sync::MutexGuard<'_, HashMap<String, Session>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_expire_when_idle_and_are_bounded() {
        let (sessions, start) = (Sessions::default(), Instant::now());
        let mut users = Users::with_password(Some("secret"));
        let ann = users.default_user().clone();
        let after = |ms| start + Duration::from_millis(ms);
        for number in 0..=SESSIONS_MAX as u64 {
            sessions.begin(number.to_string(), ann.clone(), after(number));
        }
        let now = after(SESSIONS_MAX as u64);
        assert_eq!(sessions.authenticate("0", &users, now), None, "the oldest was evicted");
        assert_eq!(sessions.authenticate("1", &users, now), Some(ann));
        assert_eq!(sessions.authenticate("1", &users, now + IDLE_MAX), None);
        sessions.end("2");
        assert_eq!(sessions.authenticate("2", &users, now), None);
        users.set_password(Some("other"));
        assert_eq!(sessions.authenticate("3", &users, now), None, "the password has changed");
    }
}
